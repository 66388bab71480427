// Reusable workflows. The API reports a calling job as one job; only its log and step records identify the called jobs.

/**
 * Return a run's jobs, replacing each job that calls a reusable workflow with the called jobs that have step records.
 * `steps` holds the records of finished jobs by ID. Each called job has a `caller` ID.
 */
export function expandReusableWorkflows(jobs, steps) {
  const ids = [...steps.keys()].filter((id) => id.includes(" / "));
  if (!ids.length) return jobs;
  return jobs.flatMap((job) => {
    const called = ids.filter((id) => id.startsWith(`${job.id} / `)).map((id) => buildCalledJob(job, id, steps.get(id)));
    const explainsStatus = job.status === "success" || called.some((calledJob) => calledJob.status === job.status);
    return called.length && explainsStatus ? called : [job, ...called];
  });
}

function buildCalledJob(caller, id, records) {
  const conclusions = records.map((step) => step.conclusion);
  const status = ["failure", "cancelled", "success"].find((conclusion) => conclusions.includes(conclusion)) ?? "skipped";
  const hasFailed = status === "failure" || (caller.has_failed && status === caller.status);
  const reason = records.find((step) => step.conclusion === "failure")?.reason ?? (hasFailed ? caller.reason : "");
  const times = { started_at: records[0]?.started_at ?? caller.started_at, ended_at: records.at(-1)?.ended_at ?? caller.ended_at };
  return { ...caller, ...times, id, status, reason, has_failed: hasFailed, caller: caller.id };
}
