// The current activity: running, failed and waiting work.

import { useLiveQuery } from "./api.js";
import { ACTIVE_STATUSES, formatStepProgress } from "./executions.js";
import {
  RelativeTime, Command, Duration, EmptyState, Failure, Machine, ErrorMessage, StatusIcon, html, formatCount, isCommandOrMap, isDraining, isOnline, getJobName, getRunName, buildJobPath, getDuplicateKeyError, shortenRepository, useMaySubmit, useStableRows,
} from "./components.js";
import { Approval, RerunButton } from "./actions.js";

const BLOCKS_MAX = 16; // above this, slots are shown only as a number
const EXECUTIONS_MAX = 50;
const VISIBLE_ITEMS_MAX = matchMedia("(width < 48rem)").matches ? 6 : 100; // per list; small on phones so that all three lists fit

export function Page() {
  const { data, error } = useLiveQuery("/v1/now");
  const { data: engine } = useLiveQuery(`/v1/executions?limit=${EXECUTIONS_MAX}`, (change) => change.executions.length > 0);
  const { data: status } = useLiveQuery("/v1/status", (change) => change.coterie);
  if (!data) return html`<${ErrorMessage} error=${error} />`;
  const executions = engine?.executions.filter((execution) => ACTIVE_STATUSES.includes(execution.status)) ?? [];
  const failedExecutions = getLatestFailures(engine?.executions ?? []);
  const awaitingInput = executions.filter((execution) => execution.asks.length);
  const runningExecutions = executions.filter((execution) => !execution.asks.length);
  const { running, failed, waiting } = data.totals;
  const counts = { running: running + runningExecutions.length, failed: failed + failedExecutions.length, waiting: waiting + awaitingInput.length };
  return html`
    <h1 class="unseen">Now</h1>
    <${ErrorMessage} error=${getDuplicateKeyError(status)} />
    ${status?.is_excerpt ? html`<p class="quiet-text">Older runs are still syncing to this machine.</p>` : null}
    <p class="sums">
      ${Object.entries(counts).map(([name, number]) => html`<a key=${name} href="#${name}">${number} ${name}</a>`)}
    </p>
    <div class="now">
      <${Column} name="Running" number=${counts.running}><${Running} now=${data} executions=${runningExecutions} counts=${counts} /><//>
      <${Column} name="Failed" number=${counts.failed}><${Failed} rows=${data.failed} total=${failed} executions=${failedExecutions} /><//>
      <${Column} name="Waiting" number=${counts.waiting}><${Waiting} rows=${data.waiting} total=${waiting} awaitingInput=${awaitingInput} /><//>
    </div>`;
}

/** Return the latest finished execution of each workflow if it failed, newest first. */
function getLatestFailures(executions) {
  const finished = executions.filter((execution) => execution.status === "failed" || execution.status === "completed");
  return [...Map.groupBy(finished, (execution) => execution.workflow).values()].map(([last]) => last).filter((last) => last.status === "failed");
}

function Column({ name, number, children }) {
  const id = name.toLowerCase();
  return html`<section aria-labelledby=${id}>
    <h2 id=${id}>${name}<span class="number">${number.toLocaleString("en")}</span></h2>
    ${children}
  </section>`;
}

/** A running, failed or waiting item. `to` is its link target, and `subtitle` gives its context. */
function Item({ kind, to, name, subtitle, time, children }) {
  return html`<li class="item">
    <div class="pair">
      <span><${StatusIcon} kind=${kind} /> <a href=${to}><b>${name}</b></a> <span class="quiet-text">${subtitle}</span></span>
      ${time}
    </div>
    ${children}
  </li>`;
}

/** Busy machines with their jobs, followed by one line each for idle, draining, paused and offline machines. */
function Running({ now, executions, counts }) {
  const { machines, running, totals } = now;
  const visible = running.slice(0, VISIBLE_ITEMS_MAX);
  const jobs = Map.groupBy(visible, (row) => row.peer);
  const idle = machines.filter((machine) => !running.some((row) => row.peer === machine.peer));
  return html`
    ${counts.running ? null : html`<${NothingRunning} isNew=${!counts.failed && !counts.waiting} />`}
    <ul class="machines">
      ${machines.filter((machine) => jobs.has(machine.peer)).map((machine) => html`<li key=${machine.peer}>
        <div class="pair"><${Machine} ...${machine} /><${Slots} ...${machine} /></div>
        <ul>${jobs.get(machine.peer).map((row) => html`<${RunningJob} key=${`${row.run}/${row.job}`} row=${row} />`)}</ul>
      </li>`)}
    </ul>
    <${MoreLink} visible=${visible.length} total=${totals.running} to="/runs?status=running" />
    <ul>${executions.map((execution) => html`<${Execution} key=${execution.id} execution=${execution} />`)}</ul>
    <${Idle} label="idle" kind="queued" machines=${idle.filter((machine) => isOnline(machine) && !machine.draining && !machine.paused)} total=${totals.free} />
    <${Idle} label="draining" kind="paused" machines=${idle.filter(isDraining)} total=${totals.draining} />
    <${Idle} label="paused" kind="paused" machines=${idle.filter((machine) => isOnline(machine) && !machine.draining && machine.paused)} total=${totals.paused} />
    <${Idle} label="offline" kind="warn" machines=${idle.filter((machine) => !isOnline(machine))} total=${totals.away} />`;
}

const NothingRunning = ({ isNew }) =>
  isNew
    ? html`<${EmptyState} command="seq 10 | coterie exec --each - -- echo {}">Nothing is running. To run a command for each line of a list:<//>`
    : html`<${EmptyState}>Nothing is running.<//>`;

/** Return the link and the names of a job's item. The jobs of a command or a list go by the name of their run. */
function describeJob(row, others = 0) {
  const repository = shortenRepository(row.repository);
  if (row.is_internal) return { to: buildJobPath(row.run), name: row.workflow, subtitle: repository };
  const name = getJobName(row.name || row.job);
  return {
    to: buildJobPath(row.run, others ? null : row.job),
    name: others ? `${name} and ${formatCount(others, "other")}` : name,
    subtitle: joinNames(row.workflow, repository),
  };
}

const RunningJob = ({ row }) => html`<${Item} kind=${row.pauses.length ? "paused" : "running"} ...${describeJob(row)}
  time=${html`<${Duration} from=${row.started_at} />`}>
  ${row.step && !row.is_internal ? html`<p class="quiet-text inset">${row.step}</p>` : null}
  ${row.pauses.map((pause) => html`<p key=${pause.id} class="inset">Paused: <${Command} text=${pause.command} /></p>`)}
<//>`;

/** An execution on this machine's workflow engine. */
const Execution = ({ execution }) => html`<${Item} kind=${execution.status === "paused" ? "paused" : "running"}
  to="/executions/${execution.id}" name=${execution.name} subtitle=${formatStepProgress(execution.counts)}
  time=${html`<${Duration} from=${execution.started_at} />`}>
  ${execution.running.length ? html`<p class="quiet-text inset">${execution.running.join(", ")}</p>` : null}
<//>`;

/** A machine's free slots, as blocks and as text. A draining machine has none. */
export function Slots({ slots, free, draining, state }) {
  if (isDraining({ draining, state })) return html`<span class="slots">draining</span>`;
  const blocks = slots <= BLOCKS_MAX ? Array.from({ length: slots }, (_, index) => index < slots - free) : [];
  return html`<span class="slots">
    <span aria-hidden="true">${blocks.map((busy, index) => html`<i key=${index} class=${busy ? "busy" : ""} />`)}</span>
    ${free} of ${slots} free
  </span>`;
}

/** A one-line list of machines that are not running jobs. */
function Idle({ label, kind, machines, total }) {
  if (!machines.length) return null;
  const hiddenCount = total - machines.length;
  return html`<p class="rest"><${StatusIcon} kind=${kind} /> <span class="quiet-text">${label}: </span>
    ${machines.map((machine, index) => html`${index ? ", " : ""}<${Machine} key=${machine.peer} ...${machine} />`)}
    ${hiddenCount > 0 ? html`, <a href="/machines">${hiddenCount.toLocaleString("en")} more</a>` : null}</p>`;
}

function Failed({ rows, total, executions }) {
  const [visible, onMouseMove] = useStableRows(rows.slice(0, VISIBLE_ITEMS_MAX), "run");
  const maySubmit = useMaySubmit();
  if (!visible.length && !executions.length) return html`<${EmptyState}>No recent failures.<//>`;
  return html`<ul class="items" onMouseMove=${onMouseMove}>
      ${visible.map((row) => html`<${Item} key=${row.run} kind="failure" to=${buildJobPath(row.run)} name=${getRunName(row)}
        subtitle=${joinNames(shortenRepository(row.repository), row.branch || row.tag || row.head_branch)} time=${html`<${RelativeTime} at=${row.ended_at} />`}>
        ${row.failure ? html`<${Failure} run=${row.run} failure=${row.failure} hidesJob=${isCommandOrMap(row)} />` : null}
        ${row.ended_at && maySubmit ? html`<${RerunButton} kind="quiet" run=${row.run} scope=${{ failed: true }}>Rerun failed<//>` : null}
      <//>`)}
      ${executions.map((execution) => html`<${Item} key=${execution.id} kind="failure" to="/executions/${execution.id}" name=${execution.name}
        time=${html`<${RelativeTime} at=${execution.ended_at} />`}><p class="message inset">${execution.reason}</p><//>`)}
    </ul>
    <${MoreLink} visible=${visible.length} total=${total} to="/runs?status=failure" />`;
}

function Waiting({ rows, total, awaitingInput }) {
  if (!rows.length && !awaitingInput.length) return html`<${EmptyState}>Nothing is waiting.<//>`;
  const groups = Map.groupBy(rows, (row) => [row.run, row.asks ? row.job : row.why].join("\n"));
  const visible = [...groups].slice(0, VISIBLE_ITEMS_MAX);
  const number = visible.reduce((sum, [, jobs]) => sum + jobs.length, 0);
  return html`<ul class="items">
      ${awaitingInput.map((execution) => html`<${InputRequest} key=${execution.id} execution=${execution} />`)}
      ${visible.map(([key, [first, ...others]]) => html`<${WaitingJob} key=${key} row=${first} others=${others.length} />`)}
    </ul>
    <${MoreLink} visible=${number} total=${total} to="/runs?status=queued" />`;
}

function InputRequest({ execution }) {
  const to = `/executions/${execution.id}`;
  const [{ step, form }] = execution.asks;
  return html`<${Item} kind="asks" to=${to} name=${step} subtitle=${execution.name} time=${html`<${Duration} from=${execution.started_at} />`}>
    <p class="inset"><a href=${to}>Waiting for input: ${form.title || step}</a></p>
  <//>`;
}

/** A waiting job. `others` is the number of jobs in its run that wait for the same reason. */
const WaitingJob = ({ row, others }) => html`<${Item} kind=${row.asks ? "asks" : "waiting"} ...${describeJob(row, others)}
  time=${html`<${Duration} from=${row.submitted_at} />`}>
  <p class="inset">${row.asks ? "Waiting for approval from this machine." : row.why || "about to start"}</p>
  ${row.asks ? html`<div class="inset"><${Approval} run=${row.run} job=${row.job} name=${getJobName(row.name || row.job)} environments=${row.environments} commit=${row.commit} request=${row} /></div>` : null}
<//>`;

const joinNames = (...names) => names.filter(Boolean).join(" · ");

const MoreLink = ({ visible, total, to }) =>
  total > visible ? html`<p><a href=${to}>${(total - visible).toLocaleString("en")} more</a></p>` : null;
