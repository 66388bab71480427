// Pure functions that build short but distinct job names.

const stripPlaceholder = (text) => text.replace(/ \((\.\.\.|approval gate)\)$/, "");

/** Return whether a job is a placeholder for a whole job, which waits for its dependencies or its approval. */
export const isUnexpanded = (job) => job.id !== job.job && stripPlaceholder(job.id) === job.job;

/** Return the job with this ID, or else the placeholder that stands for it, or a job that has replaced this placeholder. */
export function findJob(jobs, id) {
  return jobs.find((job) => job.id === id) ?? (id ? jobs.find((job) => stripPlaceholder(job.id) === stripPlaceholder(id) || `${job.job} (...)` === id) : undefined);
}

/** Return a job's full display name. */
export const getFullName = (job) => (job.name && job.name !== job.id ? job.name : isUnexpanded(job) ? job.job : job.id);

/** Return the name that the jobs of a matrix have before their values, or null if an expression names each of them. */
export function getMatrixTitle(matrixJobs) {
  const titles = new Set(matrixJobs.map((job) => {
    const [name, suffix] = [stripPlaceholder(getFullName(job)), stripPlaceholder(job.id).slice(job.job.length)];
    return /^ \(.*\)$/s.test(suffix) && name.endsWith(suffix) ? name.slice(0, -suffix.length) : null;
  }));
  return titles.size === 1 ? [...titles][0] : null;
}

/** Return a label for each job of a matrix: its own name, or else the values that not all combinations share. */
export function buildMatrixLabels(matrixJobs) {
  if (matrixJobs.some((job) => job.caller)) return new Map(matrixJobs.map((job) => [job, job.id.replace(`${job.caller} / `, "").replace(/ \(\.\.\.\)$/, "")]));
  if (getMatrixTitle(matrixJobs) === null) return new Map(matrixJobs.map((job) => [job, getFullName(job)]));
  const values = matrixJobs.map((job) => stripPlaceholder(job.id).slice(job.job.length + " (".length, -1).split(", "));
  const columns = values[0].length;
  const isTable = values.every((row) => row.length === columns);
  const varies = (column) => !isTable || values.length === 1 || values.some((row) => row[column] !== values[0][column]);
  return new Map(matrixJobs.map((job, index) => [job, values[index].filter((_, column) => varies(column)).join(", ")]));
}

/** Return short names by job ID, such as "test (3.13)" for "test (3.13, ubuntu-latest)". */
export function buildShortNames(jobs) {
  const names = new Map();
  for (const matrixJobs of Map.groupBy(jobs, (job) => job.job).values()) {
    const title = getMatrixTitle(matrixJobs);
    for (const [job, label] of buildMatrixLabels(matrixJobs)) names.set(job.id, title === null || job.caller ? getFullName(job) : `${title} (${label})`);
  }
  return names;
}
