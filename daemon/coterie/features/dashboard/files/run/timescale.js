// Pure functions that map job times to positions between 0 and 1, on a scale that compresses long idle periods.

const ROWS_MAX = 200;
const QUEUED_MAX = 10; // rows for jobs that have not started
const IDLE_FRACTION = 0.15; // idle periods longer than this fraction of the busy time are compressed
const IDLE_MS = 10_000;
const COMPRESSED_FRACTION = 0.05; // fraction of the width given to each compressed period
const TICKS_MAX = 6;
const SECOND = 1000;
const TICK_INTERVALS_MS = [0.1, 0.2, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800].map((seconds) => seconds * SECOND);
const HOUR_MS = 3600 * SECOND;

/**
 * Return a run's chart at `nowMs` as `{rows, scale, ticks, idle, omitted}`. `scale(ms)` is between 0 and 1. A row is
 * `{job, readyMs, startedMs, endedMs, hasStarted, isCritical}`; `isCritical` marks the critical path.
 */
export function buildChart(run, nowMs) {
  const allRows = buildRows(run, nowMs);
  const [started, queued] = [true, false].map((hasStarted) => allRows.filter((row) => row.hasStarted === hasStarted));
  const longest = started.toSorted((a, b) => getTotalMs(b) - getTotalMs(a)).slice(0, ROWS_MAX);
  const rows = [...longest, ...queued.slice(0, QUEUED_MAX)].sort((a, b) => a.readyMs - b.readyMs || a.startedMs - b.startedMs);
  const start = Math.min(nowMs, ...rows.map((row) => row.readyMs));
  const end = Math.max(start + 1, ...rows.map((row) => row.endedMs));
  const idle = findIdlePeriods(allRows, start, end);
  const scale = buildScale(start, end, idle);
  return { rows, scale, idle, ticks: buildTicks(start, end, idle), omitted: allRows.length - rows.length };
}

const getTotalMs = (row) => row.endedMs - row.readyMs;

function buildRows(run, nowMs) {
  const jobsByName = Map.groupBy(run.jobs, (job) => job.job);
  const getDependencies = (job) => job.needs.flatMap((need) => jobsByName.get(need) ?? run.jobs.filter((other) => other.id === need));
  const rows = new Map();
  for (const job of run.jobs) {
    if (job.kept_from || !(job.started_at || job.status === "queued")) continue;
    const last = findLastFinished(getDependencies(job).filter((other) => other.ended_at && !other.kept_from));
    // A reused job has the times of its original, which can precede the run.
    const readyMs = Date.parse(!last || last.reused_from ? run.submitted_at : last.ended_at);
    const startedMs = job.started_at ? Math.max(Date.parse(job.started_at), readyMs) : nowMs;
    const endedMs = Math.max(startedMs, job.ended_at ? Date.parse(job.ended_at) : nowMs);
    rows.set(job, { job, last, readyMs, startedMs, endedMs, hasStarted: job.started_at !== null, isCritical: false });
  }
  if (run.ended_at) {
    let row = rows.get(findLastFinished([...rows.keys()]));
    for (; row && !row.isCritical; row = rows.get(row.last)) row.isCritical = true;
  }
  return [...rows.values()];
}

const findLastFinished = (jobs) => jobs.reduce((last, job) => (last && last.ended_at >= job.ended_at ? last : job), undefined);

/** Return the periods `[[from, to]]` in which no job ran, if they are long relative to the busy time. */
function findIdlePeriods(rows, start, end) {
  const gaps = [];
  let busyUntil = start;
  for (const row of rows.toSorted((a, b) => a.startedMs - b.startedMs)) {
    if (row.startedMs > busyUntil) gaps.push([busyUntil, row.startedMs]);
    busyUntil = Math.max(busyUntil, row.endedMs);
  }
  if (busyUntil < end) gaps.push([busyUntil, end]);
  const busy = end - start - gaps.reduce((sum, [from, to]) => sum + to - from, 0);
  return busy > 0 ? gaps.filter(([from, to]) => to - from > Math.max(IDLE_MS, busy * IDLE_FRACTION)) : [];
}

function buildScale(start, end, idle) {
  const compressedWidth = Math.min(COMPRESSED_FRACTION, 0.5 / Math.max(1, idle.length));
  const busy = end - start - idle.reduce((sum, [from, to]) => sum + to - from, 0);
  return (ms) => {
    const clamped = Math.min(Math.max(ms, start), end);
    let [busyElapsed, position] = [clamped - start, 0];
    for (const [from, to] of idle) {
      const idleElapsed = Math.min(Math.max(clamped - from, 0), to - from);
      busyElapsed -= idleElapsed;
      position += (idleElapsed / (to - from)) * compressedWidth;
    }
    return position + (busyElapsed / busy) * (1 - compressedWidth * idle.length);
  };
}

/** Return ticks at round offsets from the start, as `[{ms, sinceMs}]`, skipping compressed periods. */
function buildTicks(start, end, idle) {
  const busy = end - start - idle.reduce((sum, [from, to]) => sum + to - from, 0);
  const step = TICK_INTERVALS_MS.find((interval) => busy / interval <= TICKS_MAX) ?? HOUR_MS * Math.ceil(busy / HOUR_MS / TICKS_MAX);
  const ticks = [];
  let since = 0;
  while (start + since <= end && ticks.length <= 2 * TICKS_MAX) {
    const gap = idle.find(([from, to]) => start + since > from && start + since < to);
    if (gap) since = Math.ceil((gap[1] - start) / step) * step;
    if (start + since <= end) ticks.push({ ms: start + since, sinceMs: since });
    since += step;
  }
  return ticks;
}
