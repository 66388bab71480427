// Distributed maps. The page shows the jobs of a map as one, and lists its failed items.

import { buildJobPath, html } from "../components.js";

/** Return a run's jobs, with each map's own job standing for its parts. */
export function mergeMapJobs({ jobs, maps }) {
  if (!maps?.length) return jobs;
  const merged = findMergedJobs({ maps });
  return jobs.filter((job) => !merged.has(job.id)).map((job) => {
    const map = maps.find(({ id }) => id === job.id);
    if (!map) return job;
    return { ...job, status: map.status, started_at: map.started_at, needs: map.needs, reason: job.has_failed ? job.reason : map.summary };
  });
}

export function findMergedJobs({ maps = [] }) {
  return new Set(maps.flatMap((map) => map.parts.filter((part) => !map.troubled_parts.includes(part))));
}

export function Maps({ run }) {
  const maps = (run.maps ?? []).filter((map) => map.total !== null);
  if (!maps.length) return null;
  return html`<section aria-labelledby="maps">
    <h2 id="maps">Maps</h2>
    ${maps.map((map) => html`<div key=${map.id}>
      <p><strong>${map.id}</strong> <progress aria-label=${map.id} max=${map.total} value=${map.done + map.failed} /> ${map.summary}</p>
      <${FailedItems} map=${map} />
      <details>
        <summary>Logs of the batches</summary>
        <ul>${map.parts.map((part) => html`<li key=${part}><a href=${buildJobPath(run.run, part)}>${part}</a></li>`)}</ul>
      </details>
    </div>`)}
  </section>`;
}

function FailedItems({ map }) {
  if (!map.failed) return null;
  const others = map.failed - map.failures.length;
  return html`<ul aria-label="Failed items">
    ${map.failures.map((item) => html`<li key=${item.index}>${map.id}[${item.index}] <code>${item.input}</code>: ${item.error}</li>`)}
    ${others > 0 ? html`<li>and ${others.toLocaleString("en")} more</li>` : null}
  </ul>`;
}
