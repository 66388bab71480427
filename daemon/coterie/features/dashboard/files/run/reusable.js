// Reusable workflows. A called job's ID starts with that of its caller, and the page shows it in the caller's place.

const SEPARATOR = " / ";

/**
 * Return a run's jobs, with each job that calls a reusable workflow replaced by the called jobs. `steps` holds the
 * records of finished jobs by ID.
 *
 * The API lists the called jobs next to their caller, unless one machine ran the whole call, as in releases before
 * 0.4.0. Such jobs are known only from their step records, and have the ID of the task that ran them as `caller`.
 */
export function expandReusableWorkflows(jobs, steps) {
  const listed = new Set(jobs.map((job) => job.id));
  const unlisted = groupByCaller([...steps.keys()].filter((id) => !listed.has(id)).map((id) => ({ id })));
  const all = jobs.flatMap((job) => [job, ...(unlisted.get(job.id) ?? []).map(({ id }) => buildCalledJob(job, id, steps.get(id)))]);
  const called = groupByCaller(all);
  const replaced = new Set(jobs.filter((job) => called.has(job.id) && isRepresentedBy(job, called.get(job.id))));
  if (!replaced.size) return all;
  const callers = Map.groupBy(replaced, (job) => job.job);
  return all.filter((job) => !replaced.has(job)).map((job) => ({ ...job, needs: resolveNeeds(job.needs, callers) }));
}

/** Map the ID of each caller to the jobs that it calls, directly or indirectly. */
function groupByCaller(jobs) {
  const groups = new Map();
  for (const job of jobs) {
    for (let end = job.id.indexOf(SEPARATOR); end >= 0; end = job.id.indexOf(SEPARATOR, end + 1)) {
      const caller = job.id.slice(0, end);
      if (!groups.has(caller)) groups.set(caller, []);
      groups.get(caller).push(job);
    }
  }
  return groups;
}

/** A caller stays visible if it has a problem that none of the called jobs has. */
function isRepresentedBy(caller, called) {
  if (caller.status !== "failure" && caller.status !== "cancelled") return !caller.refused_by?.length;
  return called.some((job) => job.status === caller.status || (caller.has_failed && job.has_failed));
}

/** A job that needs a replaced caller needs whatever that caller waited for, which includes the called jobs. */
function resolveNeeds(needs, callers) {
  const resolved = new Set(needs);
  for (const need of resolved) for (const caller of callers.get(need) ?? []) for (const inner of caller.needs) resolved.add(inner);
  return [...resolved];
}

function buildCalledJob(caller, id, records) {
  const conclusions = records.map((step) => step.conclusion);
  const status = ["failure", "cancelled", "success"].find((conclusion) => conclusions.includes(conclusion)) ?? "skipped";
  const hasFailed = status === "failure" || (caller.has_failed && status === caller.status);
  const reason = records.find((step) => step.conclusion === "failure")?.reason ?? (hasFailed ? caller.reason : "");
  const times = { started_at: records[0]?.started_at ?? caller.started_at, ended_at: records.at(-1)?.ended_at ?? caller.ended_at };
  const name = (caller.name || caller.id) + id.slice(caller.id.length);
  return { ...caller, ...times, id, name, status, reason, has_failed: hasFailed, caller: caller.id };
}
