// A run's jobs as a table, most urgent first.

import { Duration, TableHead, Machine, ShowMore, Status, explainExitCode, html, buildJobPath, useStableRows, useMemo, useState } from "../components.js";
import { LINK } from "../router.js";
import { buildShortNames } from "./jobnames.js";
import { sortByUrgency } from "./layout.js";

const VISIBLE_ROWS_MAX = 100;

/** `steps` holds the step records by job ID. `getPeerName` maps a peer ID to a display name. */
export function JobTable({ run, steps, getPeerName }) {
  const [showAll, setShowAll] = useState(false);
  const sorted = useMemo(() => sortByUrgency(run.jobs), [run.jobs]);
  const [jobs, onMouseMove] = useStableRows(sorted, "id");
  const labels = useMemo(() => buildShortNames(run.jobs), [run.jobs]);
  const visible = showAll ? jobs : jobs.slice(0, VISIBLE_ROWS_MAX);
  return html`<table onMouseMove=${onMouseMove}>
      <${TableHead} names=${["Status", "Job", ...(LINK ? [] : ["Machine"]), "Duration"]} />
      <tbody>${visible.map((job) => html`<${Row} key=${job.id} run=${run.run} job=${job} steps=${steps.get(job.id)} label=${labels.get(job.id)} getPeerName=${getPeerName} />`)}</tbody>
    </table>
    <${ShowMore} remaining=${jobs.length - visible.length} onPress=${() => setShowAll(true)} />`;
}

function Row({ run, job, steps, label, getPeerName }) {
  const note = getJobNote(job, steps);
  return html`<tr>
    <td><${Status} status=${job.status} /></td>
    <td class="wide"><a href=${buildJobPath(run, job.id)} title=${job.id}>${label}</a>${note ? html`<p class="quiet-text">${note}</p>` : null}</td>
    ${LINK ? null : html`<td class="when">${job.peer ? html`<${Machine} peer=${job.peer} name=${getPeerName(job.peer)} />` : null}</td>`}
    <td class="when">${job.started_at ? html`<${Duration} from=${job.started_at} to=${job.ended_at} />` : null}</td>
  </tr>`;
}

function getJobNote(job, steps) {
  if (job.reused_from) return html`reused from <a href=${buildJobPath(job.reused_from, job.id)}>an identical job</a>`;
  if (job.kept_from) return "kept from the original run";
  if (job.status === "running") return job.reason || job.step;
  if (job.status === "failure") {
    const step = steps?.find((candidate) => candidate.conclusion === "failure"); // the job's reason may name a step that waited for it
    return step?.reason ? `step '${step.name}': ${explainExitCode(step.reason, step.cause)}` : job.reason;
  }
  return job.status === "success" ? job.approval : job.reason || job.approval;
}
