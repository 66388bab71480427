// The run list, newest first. Filters are stored in the URL.

import { useLiveQuery } from "./api.js";
import { IS_REMOTE, navigate, withQuery } from "./router.js";
import {
  RelativeTime, Button, Duration, EmptyState, Failure, TableHead, ErrorMessage, Provisional, RunKind, Status, formatCount, html,
  buildJobPath, getRunName, getRunSubject, getRunStatus, isCommandOrMap, mayCancel, shortenRepository, useWriteAccess, useStableRows, useEffect, useRef, useState,
} from "./components.js";
import { RerunButton, cancel } from "./actions.js";

const STATUSES = ["running", "queued", "failure", "success", "cancelled", "skipped"];
const ACTIVE_STATUSES = ["queued", "waiting", "running"];
const DEBOUNCE_MS = 300;
const FILTERS = ["repository", "status", "workflow", "branch", "tag", "text", "ref", "event", "actor", "commit", "since_ms", "until_ms"];

export function Page({ query }) {
  const filters = Object.fromEntries(FILTERS.map((name) => [name, query.get(name) ?? ""]));
  const mayWrite = useWriteAccess();
  return html`
    <div class="head"><h1>Runs</h1>${mayWrite() ? html`<p class="buttons"><a href="/schedules">Run a workflow</a></p>` : null}</div>
    <${RunList} ...${filters} before=${query.get("before")} hasFilters />`;
}

/**
 * A page of runs, with one row for all attempts of each. The other props are FILTERS, such as `repository`. Older runs
 * are on the Runs page.
 */
export function RunList({ before = null, limit = null, hasFilters = false, ...filters }) {
  const result = useLiveQuery(withQuery("/v1/runs", { ...filters, before, limit, latest_attempts: true }));
  const { path, data } = useLastLoaded(result);
  const filtered = hasFilters && FILTERS.some((name) => filters[name]);
  const mayWrite = useWriteAccess();
  return html`
    ${hasFilters ? html`<${Filters} filters=${filters} names=${data ?? {}} />` : null}
    <${ErrorMessage} error=${result.error} />
    ${data?.rows.length ? html`<${Table} key=${path} rows=${data.rows} stale=${!result.data} mayWrite=${mayWrite} showsRepository=${hasFilters || !filters.repository} />` : null}
    ${data && !data.rows.length ? html`<${NoRuns} filtered=${filtered} />` : null}
    <nav class="pages" aria-label="Older and newer runs">
      ${before ? html`<a href=${withQuery("/runs", filters)}>Newest</a>` : null}
      ${data?.next ? html`<a href=${withQuery("/runs", { ...filters, before: data.next })}>Older</a>` : null}
    </nav>`;
}

/** Return the latest result that had data, so that rows stay visible while new ones load. */
function useLastLoaded(result) {
  const last = useRef(result);
  if (result.data) last.current = result;
  return last.current;
}

function Filters({ filters, names }) {
  const change = (name) => (event) => navigate(withQuery("/runs", { ...filters, [name]: event.target.value }));
  return html`<form class="filters" role="search" onSubmit=${(event) => event.preventDefault()}>
    <${Search} text=${filters.text} onText=${(text) => navigate(withQuery("/runs", { ...filters, text }), { replace: true })} />
    <${FilterSelect} name="Repository" value=${filters.repository} options=${names.repositories} onChange=${change("repository")} />
    <${FilterSelect} name="Status" value=${filters.status} options=${STATUSES} onChange=${change("status")} />
    <${FilterSelect} name="Workflow" value=${filters.workflow} options=${names.workflows} onChange=${change("workflow")} />
    <${FilterSelect} name="Branch" value=${filters.branch} options=${names.branches} onChange=${change("branch")} />
    <${FilterSelect} name="Tag" value=${filters.tag} options=${names.tags} onChange=${change("tag")} />
    ${FILTERS.some((name) => filters[name]) ? html`<a class="clear" href="/runs">Clear</a>` : null}
  </form>`;
}

function FilterSelect({ name, value, options = [], onChange }) {
  const choices = value && !options.includes(value) ? [value, ...options] : options;
  if (!choices.length) return null;
  return html`<label>${name}
    <select value=${value} onChange=${onChange}>
      <option value="">any</option>
      ${choices.map((option) => html`<option key=${option} value=${option}>${option}</option>`)}
    </select>
  </label>`;
}

/** A search field with debounced input. */
function Search({ text, onText }) {
  const [typed, setTyped] = useState(text);
  useEffect(() => setTyped(text), [text]);
  useEffect(() => {
    if (typed === text) return undefined;
    const timer = setTimeout(onText, DEBOUNCE_MS, typed);
    return () => clearTimeout(timer);
  }, [typed]);
  return html`<label>Search
    <input type="search" value=${typed} placeholder="workflow, branch or ID" onInput=${(event) => setTyped(event.target.value)} />
  </label>`;
}

function NoRuns({ filtered }) {
  if (filtered) return html`<${EmptyState}>No runs match the filters. <a href="/runs">Show all</a><//>`;
  return html`<${EmptyState} command="coterie submit .github/workflows/ci.yml">No runs yet.${IS_REMOTE ? "" : " Submit a workflow:"}<//>`;
}

function Table({ rows, stale, mayWrite, showsRepository }) {
  const [visible, onMouseMove] = useStableRows(rows, "run");
  return html`<table class="runs" aria-busy=${stale} onMouseMove=${onMouseMove}>
    <${TableHead} names=${["Status", "Run", "Trigger", "Started", "Duration", null]} />
    <tbody>${visible.map((row) => html`<${Row} key=${row.run} row=${row} maySubmit=${mayWrite(row.repository)} showsRepository=${showsRepository} />`)}</tbody>
  </table>`;
}

function Row({ row, maySubmit, showsRepository }) {
  return html`<tr>
    <td><a class="plain" href=${buildJobPath(row.run)}><${Status} status=${getRunStatus(row)} /></a><${Provisional} when=${row.is_provisional} /></td>
    <td class="wide">
      <a href=${buildJobPath(row.run)}><b>${getRunName(row)}</b></a><${RunKind} row=${row} /> ${getRunSubject(row)}
      ${row.failure ? html`<${Failure} run=${row.run} failure=${row.failure} hidesJob=${isCommandOrMap(row)} />` : null}
      ${row.cancelled_by && row.status === "success" ? html`<p class="quiet-text">cancelled too late by ${row.cancelled_by} <${RelativeTime} at=${row.cancelled_at} /></p>` : null}
      ${row.obsolete_reason ? html`<p class="quiet-text">${row.obsolete_reason}</p>` : null}
      ${row.why ? html`<p class="quiet-text">${row.why}</p>` : null}
      ${row.items ? html`<p class="quiet-text">${row.items}</p>` : null}
      ${ACTIVE_STATUSES.includes(row.status) && !isCommandOrMap(row) ? html`<p class="quiet-text">${formatProgress(row.shown_jobs ?? row.jobs)}</p>` : null}
    </td>
    <td class="origin"><${Trigger} row=${row} showsRepository=${showsRepository} /></td>
    <td class="when" data-label="started"><${RelativeTime} at=${row.submitted_at} /></td>
    <td class="when" data-label=${row.ended_at ? "took" : "for"}><${Duration} from=${row.submitted_at} to=${row.ended_at} /></td>
    <td class="does">${row.awaits_approval ? html`<a href=${buildJobPath(row.run)}><b>Review</b></a> ` : null}<${Actions} row=${row} maySubmit=${maySubmit} /></td>
  </tr>`;
}

function Trigger({ row, showsRepository }) {
  const ref = row.branch || row.tag || (row.pull_request ? `${row.head_branch} #${row.pull_request}` : "");
  return html`${row.repository && showsRepository ? html`<div title=${row.repository}>${shortenRepository(row.repository)}</div>` : null}
    ${ref ? html`<span class="ref">${ref}</span> ` : null}
    ${row.commit ? html`<code class="quiet-text">${(row.head || row.commit).slice(0, 7)}</code> ` : null}
    <span class="quiet-text">${row.run_attempt > 1 ? `attempt ${row.run_attempt} by ${row.requested_by}` : `${isCommandOrMap(row) ? "started" : row.event} by ${row.person || row.actor || row.submitter}`}</span>`;
}

/** Format job progress, such as "2 of 5 jobs done, 1 running". */
function formatProgress(jobs) {
  const total = Object.values(jobs).reduce((sum, number) => sum + number, 0);
  const unfinished = ACTIVE_STATUSES.reduce((sum, status) => sum + (jobs[status] ?? 0), 0);
  return `${total - unfinished} of ${formatCount(total, "job")} done${jobs.running ? `, ${jobs.running} running` : ""}`;
}

function Actions({ row, maySubmit }) {
  if (mayCancel(row, maySubmit)) {
    const confirmText = `Cancel ${getRunName(row)}? Running jobs will be stopped.`;
    return html`<${Button} kind="quiet" confirmText=${confirmText} onPress=${() => cancel(row.run)}>Cancel<//>`;
  }
  if (!maySubmit || !row.ended_at || row.status === "success") return null;
  const name = row.status === "failure" ? "Rerun failed" : "Rerun";
  return html`<${RerunButton} kind="quiet" run=${row.run} scope=${{ failed: true }}>${name}<//>`;
}
