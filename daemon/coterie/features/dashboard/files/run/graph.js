// A run's dependency graph, with jobs as boxes ordered from left to right.

import { StatusIcon, formatDuration, html, buildJobPath, useMemo, useState } from "../components.js";
import { BOX_WIDTH, countByStatus, layoutGraph } from "./layout.js";
import { buildMatrixLabels } from "./jobnames.js";

/** `jobs` comes from coterie.run/1. */
export function Graph({ run, jobs }) {
  const [expanded, setExpanded] = useState(new Set());
  const { boxes, lines, width, height } = useMemo(() => layoutGraph(jobs, expanded), [jobs, expanded]);
  const toggle = (key) => setExpanded(expanded.symmetricDifference(new Set([key])));
  return html`<div class="graph">
    <div class="canvas" style=${{ width: px(width), height: px(height) }}>
      <svg width=${width} height=${height} aria-hidden="true">${lines.map((line) => html`<path d=${line} />`)}</svg>
      <ul aria-label="Jobs in dependency order">
        ${boxes.map((box) => html`<${Box} key=${box.key} run=${run} box=${box} onToggle=${() => toggle(box.key)} />`)}
      </ul>
    </div>
  </div>`;
}

function Box({ run, box, onToggle }) {
  const position = { left: px(box.x), top: px(box.y), width: px(BOX_WIDTH), height: px(box.height) };
  const labels = box.isMatrix ? buildMatrixLabels(box.jobs) : new Map([[box.jobs[0], box.name]]);
  return html`<li class="box" style=${position}>
    ${box.isMatrix ? html`<h3 title=${box.name}>${box.name}</h3>` : null}
    ${box.rows.map((job) => html`<${Row} key=${job.id} run=${run} job=${job} label=${labels.get(job)} />`)}
    ${box.isCollapsible
      ? html`<button type="button" class="quiet" aria-expanded=${!box.hiddenCount} onClick=${onToggle}>
          ${box.hiddenCount ? `${box.hiddenCount} more: ${formatHiddenJobs(box)}` : "Show fewer"}
        </button>`
      : null}
  </li>`;
}

function Row({ run, job, label }) {
  const elapsed = job.started_at && job.ended_at ? formatDuration((Date.parse(job.ended_at) - Date.parse(job.started_at)) / 1000) : "";
  const note = job.reused_from ? "reused" : elapsed;
  return html`<a href=${buildJobPath(run, job.id)} title=${job.id}>
    <${StatusIcon} kind=${job.status} /><span class="unseen">${job.status}: </span>
    <span class="job-name">${label}</span>${note ? html`<span class="duration">${note}</span>` : null}
  </a>`;
}

/** Summarize a box's hidden jobs, such as "230 queued, 5 success". */
function formatHiddenJobs({ jobs, rows }) {
  const visible = new Set(rows);
  return countByStatus(jobs.filter((job) => !visible.has(job))).map(([status, number]) => `${number} ${status}`).join(", ");
}

const px = (length) => `${Math.round(length)}px`;
