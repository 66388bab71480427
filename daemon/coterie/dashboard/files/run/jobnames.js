// Pure functions that build short but distinct job names.

/** Return whether a job is a placeholder for a matrix that cannot be expanded until its dependencies finish. */
export const isUnexpanded = (job) => job.id === `${job.job} (...)`;

/** Return a label for each job of a matrix, omitting the values that all combinations share. */
export function buildMatrixLabels(matrixJobs) {
  if (matrixJobs.some((matrixJob) => matrixJob.caller)) return new Map(matrixJobs.map((matrixJob) => [matrixJob, matrixJob.id.replace(`${matrixJob.caller} / `, "")]));
  const values = matrixJobs.map((matrixJob) => (/^[^(]*\((.*)\)$/s.exec(matrixJob.id)?.[1] ?? matrixJob.id).split(", "));
  const columns = values[0].length;
  const isTable = values.every((row) => row.length === columns);
  const varies = (column) => !isTable || values.length === 1 || values.some((row) => row[column] !== values[0][column]);
  return new Map(matrixJobs.map((matrixJob, index) => [matrixJob, values[index].filter((_, column) => varies(column)).join(", ")]));
}

/** Return short names by job ID, such as "test (3.13)" for "test (3.13, ubuntu-latest)". */
export function buildShortNames(jobs) {
  const names = new Map();
  for (const [name, matrixJobs] of Map.groupBy(jobs, (job) => job.job)) {
    for (const [matrixJob, label] of buildMatrixLabels(matrixJobs)) names.set(matrixJob.id, formatName(matrixJob, name, label));
  }
  return names;
}

function formatName(matrixJob, name, label) {
  if (matrixJob.caller) return matrixJob.id;
  return matrixJob.id === name || isUnexpanded(matrixJob) ? name : `${name} (${label})`;
}
