// The job page: a job's log, with a sidebar that lists the run's other jobs.

import { useLiveQuery } from "../api.js";
import { IS_REMOTE } from "../router.js";
import { Duration, Machine, StatusIcon, Status, html, buildJobPath, formatDuration, getRunName, useStableRows, useEffect, useMaySubmit, useMemo, useRef } from "../components.js";
import { PendingDeployments } from "../deployments.js";
import { Annotations } from "./annotations.js";
import { buildShortNames, getFullName } from "./jobnames.js";
import { sortByUrgency } from "./layout.js";
import { Paused, Waiting } from "./waiting.js";
import { FINAL_STATUSES, Log } from "../log/log.js";
import { RerunButton } from "../actions.js";

const NO_STEPS = [];

export function JobPage({ run, row, job, getPeerName, steps, localPeer }) {
  const records = steps.get(job.id) ?? NO_STEPS;
  return html`
    <p class="way"><a href=${buildJobPath(run.run)}>← ${getRunName(row ?? run)}</a> <span class="quiet-text">${[row?.title, row?.repository].filter(Boolean).join(" · ")}</span></p>
    <div class="head">
      <h1 title=${job.id}>${getFullName(job)}</h1>
      <span role="status"><${Status} status=${job.status} /></span>
      ${job.started_at
        ? html`<span class="quiet-text">
            <${Duration} from=${job.started_at} to=${job.ended_at} />${job.peer ? html` on <${Machine} peer=${job.peer} name=${getPeerName(job.peer)} />` : null}
          </span>`
        : null}
      ${job.reused_from ? html`<span class="quiet-text">reused from <a href=${buildJobPath(job.reused_from, job.id)}>an identical job</a></span>` : null}
      <${Usage} records=${records} />
      <${RerunJob} run=${run} row=${row} job=${job} />
    </div>
    <div class="job-page ${run.jobs.length > 1 ? "" : "alone"}">
      ${run.jobs.length > 1 ? html`<${JobSidebar} run=${run} job=${job} />` : null}
      <div class="content">
        ${FINAL_STATUSES.includes(job.status) || job.status === "running" ? null : html`<${WaitExplanation} run=${run} row=${row} job=${job} getPeerName=${getPeerName} localPeer=${localPeer} />`}
        ${job.approvers.length ? html`<${PendingDeployments} run=${run} />` : null}
        <${Paused} jobs=${[job]} />
        <${Annotations} run=${run} jobs=${[[job.id, records]]} />
        <${Log} key=${job.id} run=${run.run} job=${job} steps=${records} getPeerName=${getPeerName} />
      </div>
    </div>`;
}

/** The job's peak memory and CPU time, if they were measured. */
function Usage({ records }) {
  const peakBytes = records.reduce((peak, step) => Math.max(peak, step.peak_memory ?? 0), 0);
  if (!peakBytes) return null;
  const cpuSeconds = records.reduce((total, step) => total + (step.cpu_s ?? 0), 0);
  return html`<span class="quiet-text">peak memory ${Math.round(peakBytes / 2 ** 20).toLocaleString("en")} MiB, CPU time ${formatDuration(cpuSeconds)}</span>`;
}

/** Why the job has not started, and what blocks it on each machine. */
function WaitExplanation({ run, row, job, getPeerName, localPeer }) {
  const { data } = useLiveQuery(IS_REMOTE ? null : `/v1/workflows/${run.run}/explain`, (change) => change.coterie || change.runs.includes(run.run));
  const explanation = data?.jobs.find((entry) => entry.job === job.id);
  return html`<${Waiting} run=${run} row=${row} jobs=${[job]} explanation=${explanation} getPeerName=${getPeerName} localPeer=${localPeer} />`;
}

/** A button that reruns a finished job in a new run. */
function RerunJob({ run, row, job }) {
  const maySubmit = useMaySubmit(row?.repository ?? "");
  if (!maySubmit || !run.can_rerun || !run.ended_at || run.placement !== "job") return null;
  return html`<div class="buttons"><${RerunButton} run=${run.run} scope=${{ job: job.caller ?? job.id }}>Rerun this job<//></div>`;
}

/** Navigation between the logs of the run's jobs. */
function JobSidebar({ run, job }) {
  const sorted = useMemo(() => sortByUrgency(run.jobs), [run.jobs]);
  const [jobs, onMouseMove] = useStableRows(sorted, "id");
  const names = useMemo(() => buildShortNames(run.jobs), [run.jobs]);
  const list = useRef(null);
  useEffect(() => {
    const current = list.current.querySelector("[aria-current]");
    if (current) list.current.scrollTop = current.offsetTop - list.current.clientHeight / 2;
  }, [job.id]);
  return html`<nav class="others" aria-label="Jobs of this run">
    <ul ref=${list} onMouseMove=${onMouseMove}>
      ${jobs.map(({ id, status }) => html`<li key=${id}>
        <a href=${buildJobPath(run.run, id)} aria-current=${id === job.id ? "page" : null} title=${id}>
          <${StatusIcon} kind=${status} /><span class="unseen">${status}: </span><span class="job-name">${names.get(id)}</span></a>
      </li>`)}
    </ul>
  </nav>`;
}
