// Section 11: the tasks submitted for a plan.

const PENDING_MAX = 100
const NOTHING = { needs: [], labels: [], if: false, coe: false, fail_fast: false, max_parallel: 0, deferred: false, group: null }

/** The tasks of a run, according to its `placement`. */
export function tasksOf (plan, placement) {
  const jobs = plan.jobs.map((job) => ({ ...plan.bodies[job.body], ...job }))
  if (placement === 'run') return [wholeRun(plan, jobs)]
  const asksFirst = (job) => job.if !== null && job.concurrency !== null && !job.deferred
  const asked = new Set(jobs.filter(asksFirst).map((job) => job.job))
  const tasks = jobs.map((job) => asked.has(job.job) ? makePlaceholder(job) : taskOf(job))
  return [...new Map(tasks.map((task) => [task.id, task])).values()]
}

function taskOf (job) {
  const { id, labels, deferred, strategy: [failFast, , cells, parallel] } = job
  const own = { id, labels, deferred, if: job.if !== null, fail_fast: failFast && cells > 1, max_parallel: parallel }
  return { ...makePlaceholder(job), ...own, group: groupOf(job) }
}

function makePlaceholder ({ job, needs_jobs: needs, continue_on_error: coe }) {
  return { id: `${job} (...)`, job, ...NOTHING, needs, if: true, coe: coe === true, deferred: true }
}

function wholeRun (plan, jobs) {
  const labels = [...new Set(jobs.flatMap((job) => job.labels))]
  const own = groupOf(plan)?.name
  const name = jobs.map((job) => groupOf(job)?.name).find((each) => each !== undefined && each !== own)
  return { id: 'run', job: 'run', ...NOTHING, labels, group: name === undefined ? null : { name, cancel: false, pending: PENDING_MAX } }
}

function groupOf ({ concurrency }) {
  if (concurrency === null) return null
  const [name, cancel, pending] = concurrency
  return { name: name.toLowerCase(), cancel, pending }
}
