// Job summaries, as written to GITHUB_STEP_SUMMARY.

import { useLiveQuery } from "../api.js";
import { ErrorMessage, html, useMemo, useState } from "../components.js";
import { buildShortNames } from "./jobnames.js";
import { Markdown } from "./markdown.js";

const EXPANDED_MAX = 3; // with more summaries than this, all start collapsed

/** `steps` holds the step records of finished jobs by ID, which indicate whether any summary exists. */
export function Summaries({ run, steps }) {
  const hasSummary = [...steps.values()].some((records) => records.some((step) => step.summary === null));
  const path = hasSummary ? `/v1/workflows/${run.run}/steps?summaries=true` : null;
  const { data, error } = useLiveQuery(path, (change) => change.runs.includes(run.run));
  const names = useMemo(() => buildShortNames(run.jobs), [run.jobs]);
  const getSummaries = (job) => job.steps.map((step) => step.summary).filter((text) => text?.trim());
  const summaries = (data?.jobs ?? []).map((job) => ({ id: job.id, sources: getSummaries(job) })).filter((job) => job.sources.length);
  if (!summaries.length) return html`<${ErrorMessage} error=${error} />`;
  return html`<section aria-labelledby="summary">
    <h2 id="summary">Summary</h2>
    ${summaries.map(({ id, sources }) => html`<${Summary} key=${id} name=${names.get(id) ?? id} sources=${sources} defaultOpen=${summaries.length <= EXPANDED_MAX} />`)}
  </section>`;
}

function Summary({ name, sources, defaultOpen }) {
  const [isOpen, setIsOpen] = useState(defaultOpen);
  return html`<details class="summary" open=${isOpen} onToggle=${(event) => event.target === event.currentTarget && setIsOpen(event.target.open)}>
    <summary>${name}</summary>
    ${isOpen ? sources.map((text, index) => html`<${Markdown} key=${index} source=${text} />`) : null}
  </details>`;
}
