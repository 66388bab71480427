// The run page: failures and wait reasons first, then jobs, summaries and artifacts.

import { withSession, useLiveQuery } from "./api.js";
import { IS_REMOTE, LINK, useLocation, withQuery } from "./router.js";
import {
  RelativeTime, Button, Command, Duration, ErrorMessage, Provisional, RunKind, Status, formatCount, html, buildJobPath, getRunName, getRunSubject, getRunStatus, shortenRunId, formatSize, mayCancel, useEffect, useMaySubmit, useMemo, usePeerNames,
} from "./components.js";
import { Breakage, Commit, ForgeLink, Request } from "./context.js";
import { PendingDeployments } from "./deployments.js";
import { Annotations } from "./run/annotations.js";
import { expandReusableWorkflows } from "./run/reusable.js";
import { VISIBLE_FAILURES_MAX, Failures } from "./run/failures.js";
import { Graph } from "./run/graph.js";
import { findJob, getFullName } from "./run/jobnames.js";
import { JobTable } from "./run/jobtable.js";
import { JobPage } from "./run/job.js";
import { countByStatus } from "./run/layout.js";
import { List, Maps, Parts, findList, findMergedJobs, mergeMapJobs } from "./run/maps.js";
import { useSteps } from "./run/steps.js";
import { Summaries } from "./run/summaries.js";
import { Tests } from "./run/tests.js";
import { Timeline } from "./run/timeline.js";
import { Approvals, Paused, Waiting, getBlockedJobs } from "./run/waiting.js";
import { RerunButton, cancel } from "./actions.js";

const SIGNED_IN_APPROVER = "you"; // stands for the signed-in person among the approvers of a job
const OUTPUT_ARTIFACT = "command.files";
const NARROW = matchMedia("(width < 48rem)");

/** `run` is a run ID or a prefix of one. If `job` is given, that job's log is shown. */
export function RunPage({ run: id, job: jobId }) {
  const path = `/v1/workflows/${encodeURIComponent(id)}`;
  const isRelevant = (change) => change.runs.some((run) => run.startsWith(id));
  const { data, error } = useLiveQuery(IS_REMOTE ? path : `${path}?watching=true`, isRelevant);
  const { data: row } = useLiveQuery(`/v1/runs/${encodeURIComponent(id)}`, isRelevant);
  const { data: status } = useLiveQuery(IS_REMOTE ? null : "/v1/status", (change) => change.coterie);
  const getPeerName = usePeerNames(data);
  const { steps, tests, isLoaded } = useSteps(path, data, jobId);
  const run = useMemo(() => data && { ...data, jobs: expandReusableWorkflows(mergeMapJobs(data), steps) }, [data, steps]);
  const job = run?.jobs.find((candidate) => candidate.id === jobId) ?? (data && findJob(data.jobs, jobId)); // only `data` has callers
  useTitle(run, row, job ? getFullName(job) : jobId);
  if (!run) return error ? html`<h1>Run ${shortenRunId(id)}</h1><${ErrorMessage} error=${error} />` : null;
  const pageProps = { run, row, getPeerName, steps, localPeer: IS_REMOTE ? SIGNED_IN_APPROVER : status?.peer };
  const mayExist = !run.ended_at || run.jobs.some((other) => other.job === jobId); // a job that is yet to be planned, or a matrix
  if (jobId && !job && !mayExist) return isLoaded ? html`<${JobNotFound} run=${run} job=${jobId} />` : null;
  return html`<div class="run-page">
    ${job ? html`<${JobPage} ...${pageProps} job=${job} />` : html`<${hasInternalJobs(run) ? CommandOverview : Overview} ...${pageProps} tests=${tests} />`}
    ${error ? html`<${ErrorMessage} error=${error} />` : null}
  </div>`;
}

/** Whether the run is a list or one command, whose user has never written its jobs. */
const hasInternalJobs = (run) => run.kind === "command" || Boolean(findList(run));

function CommandOverview({ run, row, getPeerName, steps, localPeer }) {
  const map = findList(run);
  const isWorking = map?.machines.some(({ activity }) => activity !== "absent");
  const hasStarted = map ? map.total !== null : true;
  return html`
    <${RunHeader} run=${run} row=${row} getPeerName=${getPeerName} />
    ${map ? html`<${List} run=${run} map=${map} />` : html`<${CommandLinks} run=${run} getPeerName=${getPeerName} />`}
    ${map && hasStarted ? null : html`<${Failures} run=${run} failed=${run.jobs.filter((job) => job.has_failed)} steps=${steps} />`}
    ${run.ended_at || isWorking ? null : html`<${Waiting} run=${run} row=${row} jobs=${getBlockedJobs(run)} getPeerName=${getPeerName} localPeer=${localPeer} />`}
    <section><details open=${useLocation().query.has("view")}>
      <summary>Internal jobs and artifacts</summary>
      <${Jobs} run=${run} steps=${steps} getPeerName=${getPeerName} />
      ${map ? html`<${Parts} run=${run} map=${map} />` : null}
      <${Artifacts} run=${run} />
    </details></section>`;
}

function CommandLinks({ run, getPeerName }) {
  const [job] = run.jobs;
  if (!job.started_at) return null;
  return html`<p>${job.peer ? html`${job.ended_at ? "Ran" : "Running"} on <b>${getPeerName(job.peer)}</b>. ` : null}<a href=${buildJobPath(run.run, job.id)}>Show its log</a></p>
    ${IS_REMOTE ? null : html`<${CommandDownload} run=${run} />`}`;
}

/** An output that needs several artifacts is only complete once `coterie output` has joined them. */
function CommandDownload({ run }) {
  const name = shortenRunId(run.run);
  const artifacts = useArtifacts(run).map((artifact) => artifact.name);
  const isWhole = artifacts.includes(OUTPUT_ARTIFACT) && !artifacts.includes(`${OUTPUT_ARTIFACT}.part-1`);
  return html`<p class="download rest">
    ${isWhole ? html`<a href=${buildArtifactUrl(run, OUTPUT_ARTIFACT)} download="${name}.zip">Download its output</a> ` : null}
    <${Command} text="coterie output ${name}" />
  </p>`;
}

function Overview({ run, row, getPeerName, steps, tests, localPeer }) {
  const failed = run.jobs.filter((job) => job.has_failed);
  const reportedIds = new Set([...failed.slice(0, VISIBLE_FAILURES_MAX).map((job) => job.id), ...findMergedJobs(run)]);
  const isAsking = run.jobs.some((job) => job.approvers.includes(localPeer)); // the approval then shows the inputs
  return html`
    <${RunHeader} run=${run} row=${row} getPeerName=${getPeerName} />
    <${Paused} jobs=${run.jobs} />
    <${Maps} run=${run} />
    <${Tests} run=${run} tests=${tests} />
    <${Failures} run=${run} failed=${failed} steps=${steps} />
    ${row?.breakage ? html`<section aria-labelledby="breakage"><h2 id="breakage">What changed</h2><${Breakage} row=${row} /></section>` : null}
    ${Object.keys(row?.inputs ?? {}).length && !isAsking ? html`<section aria-labelledby="inputs"><h2 id="inputs">Inputs</h2><${Request} row=${row} /></section>` : null}
    <${PendingDeployments} run=${run} />
    ${run.ended_at ? null : html`<${Waiting} run=${run} row=${row} jobs=${getBlockedJobs(run)} getPeerName=${getPeerName} localPeer=${localPeer} />`}
    <${Approvals} run=${run} commit=${row?.head} />
    <${Annotations} run=${run} jobs=${[...steps].filter(([id]) => !reportedIds.has(id))} />
    <${Jobs} run=${run} steps=${steps} getPeerName=${getPeerName} />
    <${Summaries} run=${run} steps=${steps} />
    <${Artifacts} run=${run} />`;
}

function RunHeader({ run, row, getPeerName }) {
  const ref = row?.branch || row?.tag;
  const subject = row && getRunSubject(row);
  const starter = run.person?.login || (!run.rerun_of && row?.actor) || row?.requested_by;
  const source = {
    Repository: row?.repository && html`<${RunFilter} repository=${row.repository} />`,
    Workflow: html`<${RunFilter} workflow=${run.workflow} />`,
    Event: run.is_trial && !run.is_debug && !run.is_shadow ? `${run.event} with uncommitted changes` : run.event,
    [row?.branch ? "Branch" : "Tag"]: ref && html`<${RunFilter} ...${{ [row.branch ? "branch" : "tag"]: ref }} />`,
    "Pull request": (row?.pull_request || row?.pull_request_url)
      && html`<${ForgeLink} url=${row.pull_request_url}>${row.pull_request ? `#${row.pull_request}` : ""} ${row.head_branch}<//>`,
    Commit: row?.commit && html`<${Commit} sha=${row.head || row.commit} url=${row.commit_url} />`,
  };
  const facts = {
    ...(hasInternalJobs(run) ? {} : source),
    Started: html`<${RelativeTime} at=${run.submitted_at} />${starter ? ` by ${starter}` : ""}`,
    Duration: html`<${Duration} from=${run.submitted_at} to=${run.ended_at} />`,
    Cancelled: run.cancelled_by
      && html`<span title=${run.cancel_reason}><${RelativeTime} at=${run.cancelled_at} /> by ${run.cancelled_by_person?.login ?? getPeerName(run.cancelled_by)}</span>`,
    Attempt: run.rerun_of && html`${run.run_attempt}, rerun of <a href=${buildJobPath(run.rerun_of)}><code>${shortenRunId(run.rerun_of)}</code></a>`,
    "Run ID": html`<code title=${run.run}>${shortenRunId(run.run)}</code>`,
  };
  return html`
    <div class="head">
      <h1>${getRunName(row ?? run)}${subject ? html` <span class="subject">${subject}</span>` : null}</h1>
      <${RunKind} row=${{ ...run, items: row?.items, is_rollback: row?.is_rollback }} />
      <span role="status"><${Status} status=${getRunStatus({ status: run.status, jobs: Object.fromEntries(countByStatus(run.jobs)) })} /><${Provisional} when=${run.finality === "provisional"} /></span>
      <${Actions} run=${run} row=${row} />
    </div>
    <dl class="facts">${Object.entries(facts).map(([name, value]) => (value ? html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>` : null))}</dl>
    ${run.duplicate_of
      ? html`<p>This run is a duplicate. The run that counts for the same event is <a href=${buildJobPath(run.duplicate_of)}><code>${shortenRunId(run.duplicate_of)}</code></a>.</p>`
      : null}
    ${[row?.obsolete_reason, run.finality_note, ...run.warnings].filter(Boolean).map((note) => html`<p key=${note} class=${note.startsWith("waiting for a quorum") ? "" : "quiet-text"}>${note}</p>`)}`;
}

/** The value of the only prop, as a link to the runs that have the same value. */
function RunFilter(filter) {
  const [value] = Object.values(filter);
  return LINK ? value : html`<a href=${withQuery("/runs", filter)}>${value}</a>`;
}

/** The actions that the user may take in the run's current state. */
function Actions({ run, row }) {
  const maySubmit = useMaySubmit(row?.repository ?? "");
  if (!(run.ended_at ? maySubmit && run.can_rerun : mayCancel(row, maySubmit))) return null;
  if (!run.ended_at) {
    return html`<div class="buttons">
      <${Button} kind="danger" confirmText="Cancel this run? Running jobs will be stopped." onPress=${() => cancel(run.run)}>Cancel<//>
    </div>`;
  }
  const canRerunFailed = run.status !== "success" && run.placement === "job" && (run.maps?.length > 0 || run.jobs.some((job) => job.status === "success"));
  return html`<div class="buttons">
    ${canRerunFailed ? html`<${RerunButton} kind="main" run=${run.run} scope=${{ failed: true }}>Rerun failed<//>` : null}
    <${RerunButton} run=${run.run}>${canRerunFailed ? "Rerun all" : "Rerun"}<//>
  </div>`;
}

const VIEWS = { graph: "Graph", timeline: "Timeline", list: "List" };

function Jobs({ run, steps, getPeerName }) {
  const { query } = useLocation();
  const defaultView = run.jobs.length === 1 || NARROW.matches ? "list" : "graph";
  const view = query.get("view") in VIEWS ? query.get("view") : defaultView;
  return html`<section aria-labelledby="jobs">
    <div class="title">
      <h2 id="jobs">Jobs<span class="number">${run.jobs.length.toLocaleString("en")}</span></h2>
      <div class="views">
        ${Object.entries(VIEWS).map(([name, label]) => html`<a key=${name} href=${withQuery(buildJobPath(run.run), { view: name })}
          aria-current=${name === view ? "true" : null}>${label}</a>`)}
      </div>
    </div>
    ${view === "graph" ? html`<${Graph} run=${run.run} jobs=${run.jobs} />` : null}
    ${view === "timeline" ? html`<${Timeline} run=${run} steps=${steps} />` : null}
    ${view === "list" ? html`<${JobTable} run=${run} steps=${steps} getPeerName=${getPeerName} />` : null}
  </section>`;
}

function useArtifacts(run) {
  const { data } = useLiveQuery(LINK ? null : `/v1/workflows/${run.run}/artifacts?build=false`, (change) => change.runs.includes(run.run));
  return data?.artifacts ?? [];
}

const buildArtifactUrl = (run, name) => withSession(`/v1/workflows/${run.run}/artifacts/${encodeURIComponent(name)}`);

function Artifacts({ run }) {
  const artifacts = useArtifacts(run);
  if (!artifacts.length) return null;
  return html`<section aria-labelledby="artifacts">
    <h2 id="artifacts">Artifacts<span class="number">${artifacts.length}</span></h2>
    <ul class="artifacts">
      ${artifacts.map(({ name, size_bytes: bytes }) => html`<li key=${name}>
        <a href=${buildArtifactUrl(run, name)} download="${name}.zip">${name}</a>
        <span class="quiet-text">${formatSize(bytes)}</span>
      </li>`)}
    </ul>
  </section>`;
}

function JobNotFound({ run, job }) {
  return html`<h1>Job ${job} not found</h1>
    <p>This run has ${formatCount(run.jobs.length, "job")}: <a href=${buildJobPath(run.run)}>view all</a>.</p>`;
}

function useTitle(run, row, job) {
  const title = run ? `${job ? `${job} · ` : ""}${run.status}: ${getRunName(row ?? run)}` : "Run";
  useEffect(() => {
    document.title = `${title} · Coterie`;
  }, [title]);
}
