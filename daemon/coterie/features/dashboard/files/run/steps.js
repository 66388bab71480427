// Fetches the step records of a run's jobs.

import { get } from "../api.js";
import { useEffect, useRef, useState } from "../components.js";

const SMALL_RUN_JOBS_MAX = 50; // above this many finished jobs, steps are refetched less often
const INITIAL_STATE = { steps: new Map(), tests: new Map(), isLoaded: false };

/**
 * Return `{steps, tests, isLoaded}`, which hold the records of finished jobs by job ID. They are refetched as more
 * jobs finish, and immediately when `jobId` does.
 */
export function useSteps(path, run, jobId) {
  const [state, setState] = useState(INITIAL_STATE);
  const finished = run?.jobs.filter((job) => job.ended_at) ?? [];
  const currentJob = finished.find((job) => job.id === jobId);
  const refetchKeys = [finished.filter((job) => job.has_failed).length, run?.ended_at, currentJob?.ended_at, currentJob?.attempt];
  if (finished.length <= SMALL_RUN_JOBS_MAX) refetchKeys.push(finished.length);
  const latestRequestId = useRef(0);
  useEffect(() => {
    if (!run) return;
    const requestId = ++latestRequestId.current;
    const request = finished.length ? get(`${path}/steps`) : Promise.resolve({ jobs: [] });
    request.then(
      ({ jobs }) => requestId === latestRequestId.current && setState({
        steps: new Map(jobs.map((job) => [job.id, job.steps])),
        tests: new Map(jobs.filter((job) => job.tests).map((job) => [job.id, job.tests])),
        isLoaded: true,
      }),
      () => setState((previous) => ({ ...previous, isLoaded: true })), // the page works without steps, and the run's own request reports an unreachable daemon
    );
  }, [path, !run, refetchKeys.join()]);
  return state;
}
