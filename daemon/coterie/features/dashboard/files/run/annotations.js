// Step annotations: errors, warnings and notices with their file locations.

import { StatusIcon, ShowMore, html, buildJobPath, useMemo, useState } from "../components.js";
import { buildShortNames } from "./jobnames.js";

const VISIBLE_MAX = 10;
const LEVELS = ["error", "warning", "notice"];
const ICON_BY_LEVEL = { error: "failure", warning: "warn", notice: "queued" };

/** The annotations of `jobs`, given as `[[id, steps]]`, errors first. */
export function Annotations({ run, jobs }) {
  const [showAll, setShowAll] = useState(false);
  const names = useMemo(() => buildShortNames(run.jobs), [run.jobs]);
  const annotations = jobs.flatMap(([job, steps]) => steps.flatMap((step) => getAnnotations(step).map((annotation) => ({ job, annotation }))));
  if (!annotations.length) return null;
  const rank = ({ annotation }) => LEVELS.indexOf(annotation.level);
  const visible = annotations.sort((a, b) => rank(a) - rank(b)).slice(0, showAll ? undefined : VISIBLE_MAX);
  return html`<section class="annotations" aria-labelledby="annotations">
    <h2 id="annotations">Annotations<span class="number">${annotations.length}</span></h2>
    <ul>${visible.map(({ job, annotation }, index) => html`<li key=${index}>
      <${Annotation} annotation=${annotation} />
      ${jobs.length > 1 ? html`<a class="quiet-text" href=${buildJobPath(run.run, job)}>${names.get(job) ?? job}</a>` : null}
    </li>`)}</ul>
    <${ShowMore} remaining=${annotations.length - visible.length} onPress=${() => setShowAll(true)} />
  </section>`;
}

/** Return a step's annotations, except the one that repeats its failure reason. */
const getAnnotations = (step) => step.annotations.filter((annotation) => annotation.message !== step.reason);

export function Annotation({ annotation: { level, title, message, file, line } }) {
  return html`<div class="annotation ${level}">
    <${StatusIcon} kind=${ICON_BY_LEVEL[level]} /><span class="unseen">${level}: </span>
    <div>
      ${file ? html`<code class="place">${file}${line ? `:${line}` : ""}</code> ` : null}${title ? html`<b>${title}</b> ` : null}
      <p class="text">${message}</p>
    </div>
  </div>`;
}
