// Pure functions that divide a log into one section per step, and each section into chunks of lines and folds.

export const CHUNK_LINES = 200;
/** Maximum number of scrollable lines in a section, because browsers limit the height of a page. */
export const WINDOW_LINES = 200_000;

/**
 * Return a log's sections as `[{key, name, from, to, status, step, folds}]`; `to` is 0 for a section without lines.
 * `groups` comes from coterie.log-lines/1. `steps` holds the step records, which exist once the job has finished.
 */
export function buildSections(groups, total, steps) {
  const headings = groups.filter((group) => group.step !== null);
  const folds = groups.filter((group) => group.step === null);
  const records = new Map(steps.map((step) => [step.number, step]));
  const first = headings[0]?.from ?? total + 1;
  const sections = [];
  const setupName = headings.length ? "Set up job" : "Output";
  if (first > 1) sections.push({ key: "start", name: setupName, from: 1, to: first - 1, status: null, step: null });
  for (const group of headings) {
    const step = records.get(group.step) ?? null;
    records.delete(group.step);
    sections.push({ key: group.step, name: group.name, from: group.from, to: group.to, status: step?.conclusion ?? group.status, step });
  }
  for (const step of records.values()) {
    sections.push({ key: step.number, name: step.name, from: 0, to: 0, status: step.conclusion, step });
  }
  sections.sort((a, b) => (a.key === "start" ? -1 : b.key === "start" ? 1 : a.key - b.key));
  return sections.map((section) => ({ ...section, folds: folds.filter((fold) => fold.from >= section.from && fold.to <= section.to) }));
}

/** Return the sections that are expanded by default: the failed ones, or the only one. */
export function getDefaultOpenSections(sections) {
  const withLines = sections.filter((section) => section.to);
  return withLines.length === 1 ? withLines : withLines.filter((section) => section.status === "failure");
}

/** Return the section that contains a line, and the folds that enclose it. */
export function locateLine(line, sections) {
  const section = sections.find(({ from, to }) => line >= from && line <= to);
  const folds = section?.folds.filter((fold) => line > fold.from && line <= fold.to) ?? [];
  return { section, folds };
}

/** Return the scrollable range `[from, to]` of a section, centered on `center` if the section is too large. */
export function getLineWindow({ from, to }, center) {
  if (to - from < WINDOW_LINES) return [from, to];
  const start = Math.max(from, Math.min(center - WINDOW_LINES / 2, to - WINDOW_LINES + 1));
  return [start, start + WINDOW_LINES - 1];
}

/**
 * Return chunks of at most CHUNK_LINES lines, `{from, to}`, interleaved with fold headings, `{fold}`. A fold's lines
 * are included if `open` contains its first line. Empty folds are omitted.
 */
export function buildChunks([from, to], folds, open) {
  const chunks = [];
  let next = from;
  const addLines = (end) => {
    while (next <= end) {
      const last = Math.min(end, Math.ceil(next / CHUNK_LINES) * CHUNK_LINES);
      chunks.push({ from: next, to: last });
      next = last + 1;
    }
  };
  for (const fold of folds) {
    if (fold.from < next || fold.from > to) continue; // inside a collapsed fold, or outside the window
    addLines(fold.from - 1);
    if (fold.to > fold.from + 1) chunks.push({ fold });
    next = open.has(fold.from) ? fold.from + 1 : fold.to + 1;
  }
  addLines(to);
  return chunks;
}
