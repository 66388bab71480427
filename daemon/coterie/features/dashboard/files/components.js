// Shared components, hooks and formatters. `html` escapes all interpolated values, so user content is never markup.

import { html, useEffect, useMemo, useRef, useState } from "./vendor/preact.js";
import { now, useLiveQuery } from "./api.js";
import { copyText } from "./clipboard.js";
import { IS_REMOTE, LINK } from "./router.js";

export {
  html, render, createContext, useCallback, useContext, useEffect, useLayoutEffect, useMemo, useReducer, useRef, useState,
} from "./vendor/preact.js";

const RUN_CHARS = 12;
const EXECUTION_CHARS = 16;
const PEER_CHARS = 8;
const COPIED_MS = 1500;
const HOVER_MS = 1500;

// Each status has a distinct 16x16 icon, so that it can be recognized without color.
const ICONS = {
  success: html`<path d="M3.5 8.5l3 3 6-7" />`,
  failure: html`<path d="M4 4l8 8M12 4l-8 8" />`,
  cancelled: html`<path d="M4.5 4.5h7v7h-7z" />`,
  skipped: html`<path d="M4 8h8" />`,
  running: html`<circle cx="8" cy="8" r="5.5" class="track" /><path d="M8 2.5a5.5 5.5 0 0 1 5.5 5.5" class="turns" />`,
  queued: html`<circle cx="8" cy="8" r="5" />`,
  waiting: html`<circle cx="8" cy="8" r="5.5" /><path d="M8 5v3.2l2 1.3" />`,
  paused: html`<path d="M5.5 4v8M10.5 4v8" />`,
  asks: html`<path d="M5.5 6a2.5 2.5 0 1 1 3.6 2.2C8.3 8.7 8 9 8 9.8M8 12.4v.1" />`,
  warn: html`<path d="M8 2.5l6 10.5H2zM8 6.5v3M8 11.3v.1" />`,
};
const ICON_BY_STATUS = {
  completed: "success", failed: "failure", ok: "success", fail: "failure", pending: "waiting", ready: "queued",
  alive: "success", self: "success", suspect: "warn", gone: "failure", unknown: "skipped",
};

/** A status icon and label. `text` overrides the label. */
export function Status({ status, text = status }) {
  const kind = ICON_BY_STATUS[status] ?? (status in ICONS ? status : "queued");
  return html`<span class="status is-${kind}"><${StatusIcon} kind=${kind} />${text}</span>`;
}

/** The label of a result that the voters have not confirmed yet. */
export function Provisional({ when }) {
  return when ? html` <strong title="This result can still change">provisional</strong>` : null;
}

/** A status icon. It is hidden from screen readers, so always pair it with text. */
export function StatusIcon({ kind }) {
  return html`<svg class="shape is-${kind}" viewBox="0 0 16 16" aria-hidden="true">${ICONS[kind]}</svg>`;
}

/** A relative time in its largest unit, such as "3 min ago", with the full time as a tooltip. */
export function RelativeTime({ at }) {
  useTicks();
  if (!at) return null;
  const seconds = (now() - Date.parse(at)) / 1000;
  const text = seconds < 0 ? `in ${formatLargestUnit(-seconds)}` : seconds < 1 ? "now" : `${formatLargestUnit(seconds)} ago`;
  return html`<time datetime=${at} title=${new Date(at).toLocaleString()}>${text}</time>`;
}

/** The time from `from` until `to` or now, such as "3 min 20 s". */
export function Duration({ from, to = null }) {
  useTicks(!to);
  if (!from) return null;
  return html`<span class="duration">${formatDuration(((to ? Date.parse(to) : now()) - Date.parse(from)) / 1000)}</span>`;
}

/** A link to a machine, labeled with its name or else its shortened ID. */
export function Machine({ peer, name }) {
  if (!peer && !name) return null;
  if (IS_REMOTE) return name;
  return html`<a class="machine" href="/machines#${peer}">${name || shortenPeerId(peer)}</a>`;
}

export const isOnline = ({ state }) => state === "self" || state === "alive";

/** Return whether a machine is finishing its jobs without accepting new ones. */
export const isDraining = (machine) => machine.draining && isOnline(machine);

/** Return an error with a hint if another machine uses this daemon's key, or else null. */
export function getDuplicateKeyError(status) {
  if (!status?.twin) return null;
  const message = `another machine is using this machine's key: ${status.twin}; neither accepts new jobs`;
  return { message, hint: "On the cloned machine, run coterie down and then coterie peer renew" };
}

/** The job, step and line at which a run failed. `failure` comes from a row of the run list. */
export function Failure({ run, failure, hidesJob = false }) {
  if (hidesJob) return html`<div class="failure"><p class="message">${failure.message}</p></div>`;
  const { job, job_name: name, step, message, file, line, log_line: logLine } = failure;
  const position = file ? `${file}${line ? `:${line}` : ""}` : "";
  return html`<div class="failure">
    <a class="where" href=${buildJobPath(run, job, logLine)}><b>${name || job}</b>${step ? html` › ${step}` : null}</a>
    ${message ? html`<p class="message">${message}</p>` : null}
    ${position ? html`<code class="place">${position}</code>` : null}
  </div>`;
}

/** An error message with its hint. It can be dismissed if `onClose` is given. */
export function ErrorMessage({ error, onClose = null }) {
  if (!error) return null;
  return html`<div class="problem" role="alert">
    <${StatusIcon} kind="warn" /><p>${error.message}${error.hint ? html`<span class="hint">${error.hint}</span>` : null}</p>
    ${onClose ? html`<button type="button" class="quiet" onClick=${onClose}>Close</button>` : null}
  </div>`;
}

/** A table header. A null name marks the actions column. */
export const TableHead = ({ names }) => html`<thead>
  <tr>${names.map((name) => html`<th key=${name}>${name ?? html`<span class="unseen">Actions</span>`}</th>`)}</tr>
</thead>`;

/** A button that reveals the `remaining` items of a truncated list. */
export const ShowMore = ({ remaining, onPress }) =>
  remaining > 0 ? html`<button type="button" onClick=${onPress}>Show ${remaining.toLocaleString("en")} more</button>` : null;

/** Placeholder for an empty section, with an optional command to get started. */
export function EmptyState({ children, command }) {
  return html`<div class="empty"><p>${children}</p>${command && !IS_REMOTE ? html`<${Command} text=${command} />` : null}</div>`;
}

/** A shell command with a copy button. */
export function Command({ text }) {
  const [copied, setCopied] = useState(false);
  const copy = async () => {
    await copyText(text);
    setCopied(true);
    setTimeout(setCopied, COPIED_MS, false);
  };
  return html`<span class="command">
    <code>${text}</code><button type="button" class="quiet" aria-label="Copy: ${text}" onClick=${copy}>
      ${copied ? "copied" : "copy"}</button>
  </span>`;
}

/**
 * A button for an API action. `onPress` may return a promise; errors are shown next to the button. With `confirmText`,
 * a confirmation dialog is shown first, and `children` must be a verb.
 */
export function Button({ children, onPress, confirmText = "", fetchConfirmText, kind = "", disabled = false }) {
  const [fetched, setFetched] = useState(null); // `fetchConfirmText` decides on each press whether to ask
  const { busy, error, run, clearError } = useAction(async (isConfirmed) => {
    const text = fetchConfirmText && !isConfirmed && (await fetchConfirmText());
    return text ? setFetched({ text }) : onPress();
  });
  const question = confirmText || fetched?.text;
  const dialog = useRef(null);
  const dismissButton = useRef(null);
  const openDialog = () => (dialog.current.showModal(), dismissButton.current.focus());
  const onConfirm = () => (dialog.current.close(), run(true));
  useEffect(() => {
    if (fetched) openDialog();
  }, [fetched]);
  return html`<span class="button">
    <button type="button" class=${kind} disabled=${disabled} aria-disabled=${busy}
      onClick=${confirmText ? openDialog : () => run(false)}>${children}</button>
    ${question
      ? html`<dialog ref=${dialog} aria-label=${question}>
          <p>${question}</p>
          <div class="buttons">
            <button type="button" class="danger" onClick=${onConfirm}>Yes, ${String(children).toLowerCase()}</button>
            <button type="button" ref=${dismissButton} onClick=${() => dialog.current.close()}>No, go back</button>
          </div>
        </dialog>`
      : null}
    <${ErrorMessage} error=${error} onClose=${clearError} />
  </span>`;
}

/** Return `{busy, error, run, clearError}` for an async action. `run` is ignored while the action is in progress. */
export function useAction(action) {
  const [busy, setBusy] = useState(false);
  const [error, setError] = useState(null);
  const run = async (...args) => {
    if (busy) return;
    setBusy(true);
    setError(null);
    try {
      await action(...args);
    } catch (caught) {
      setError(caught);
    }
    setBusy(false);
  };
  return { busy, error, run, clearError: () => setError(null) };
}

/** Return the dashboard URL of a run, of one of its jobs, or of a line in that job's log. A run link leads to no other run. */
export function buildJobPath(run, job, line = null) {
  if (LINK && run !== LINK.run) return null;
  const path = LINK?.base ?? `/runs/${encodeURIComponent(run)}`;
  return job ? `${path}/jobs/${encodeURIComponent(job)}${line ? `#L${line}` : ""}` : path;
}

/**
 * Return a run's display status: an unfinished run is shown as waiting if it has waiting jobs but no running or queued
 * ones, and a successful run as skipped if all its jobs are. `jobs` holds the job counts by status.
 */
export const getRunStatus = ({ status, jobs }) => {
  if (status === "success" && jobs.skipped && !jobs.success && !jobs.failure) return "skipped";
  return ["queued", "running"].includes(status) && !jobs.running && jobs.waiting && !jobs.queued ? "waiting" : status;
};

/** Return a job's name without the " (...)" suffix that marks an unexpanded matrix. */
export const getJobName = (id) => id.replace(/ \(\.\.\.\)$/, "");

/** Return the name of a row's run, such as "CI #42". The number is unknown while no reachable machine has the run's plan. */
export const getRunName = ({ workflow, run_number: number }) => (number ? `${workflow} #${number}` : workflow);

export const isCommandOrMap = (row) => row.kind !== "workflow";

/** Return the subject of a row's commit, unless the row has a better name. */
export const getRunSubject = (row) => (row.title === row.workflow || isCommandOrMap(row) ? "" : row.title);

/** A label for a row whose run is not an ordinary result of its commit. */
export function RunKind({ row }) {
  const isTrial = row.is_trial && !isCommandOrMap(row);
  const kind = row.is_debug ? "debug run" : row.is_shadow ? "shadow run" : isTrial ? "trial run" : row.is_rollback ? "rollback" : "";
  return kind ? html` <span class="own-label">${kind}</span>` : null;
}

/** Shorten a run or execution ID to a prefix that identifies it. */
export const shortenRunId = (run) => run.slice(0, run.startsWith("ex-") ? EXECUTION_CHARS : RUN_CHARS);

/** Remove the host from a repository's name. */
export const shortenRepository = (name) => name.replace(/^[^/]+\/(?=.+\/)/, "");

/** Return a failure reason with the failed step's `cause`, if there is one, in place of the exit code. */
export const explainExitCode = (reason, cause) => reason.replace(/(Process completed with )?exit code \d+\.?$/, (text) => cause || text);

/** Shorten a peer ID to its suffix, because all peer IDs share a prefix. */
export const shortenPeerId = (peer) => `…${peer.slice(-PEER_CHARS)}`;

/** Return a function that tells whether the user may start and rerun the workflows of a repository, or without one, of any. */
export function useWriteAccess() {
  const { data } = useLiveQuery(IS_REMOTE ? "/session" : "/v1/status", (change) => change.coterie);
  if (!IS_REMOTE) return () => Boolean(data?.roles.includes("submit"));
  return (repository) => Boolean(data?.writable.some((name) => repository === undefined || name === repository));
}

export const useMaySubmit = (repository) => useWriteAccess()(repository);

/** Return whether the user may cancel a row's run. The row itself only says whether the machine may. */
export const mayCancel = (row, maySubmit) => Boolean(row && (IS_REMOTE ? maySubmit && !row.ended_at : row.may_cancel));

/** Return a function that maps a peer ID to a display name. Remotely, only the names that come with a `run` are known. */
export function usePeerNames(run = null) {
  const { data } = useLiveQuery(IS_REMOTE ? null : "/v1/members", (change) => change.coterie);
  const names = useMemo(() => new Map([...(data?.members ?? []), ...(data?.former ?? [])].map((member) => [member.peer, member.name])), [data]);
  return (peer) => names.get(peer) || run?.machines?.[peer] || shortenPeerId(peer);
}

/**
 * Return `[rows, onMouseMove]`. While the pointer is moving over the list, its order is frozen and new rows are held
 * back, so that a click does not hit the wrong row. `key` is the property that identifies a row.
 */
export function useStableRows(rows, key) {
  const visible = useRef(rows);
  const timer = useRef(0);
  const [isHovered, setIsHovered] = useState(false);
  const onMouseMove = () => {
    clearTimeout(timer.current);
    timer.current = setTimeout(setIsHovered, HOVER_MS, false);
    setIsHovered(true);
  };
  const latest = new Map(rows.map((row) => [row[key], row]));
  visible.current = isHovered ? visible.current.map((row) => latest.get(row[key]) ?? row) : rows;
  return [visible.current, onMouseMove];
}

/** Format a count: "1 machine", "2 machines", "1,204 machines". */
export const formatCount = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;

/** Format a duration: "0.4 s", "12 s", "3 min 20 s", "2 h 5 min", "4 d 3 h". */
export function formatDuration(seconds) {
  if (seconds < 10) return `${Math.max(seconds, 0).toFixed(1)} s`;
  const rounded = Math.round(seconds);
  for (const [unit, size, smaller, smallerSize] of [["d", 86400, "h", 3600], ["h", 3600, "min", 60], ["min", 60, "s", 1]]) {
    const remainder = Math.floor((rounded % size) / smallerSize);
    if (rounded >= size) return `${Math.floor(rounded / size)} ${unit}${remainder ? ` ${remainder} ${smaller}` : ""}`;
  }
  return `${rounded} s`;
}

/** Format a size: "12 B", "195 KB", "3.4 MB". */
export function formatSize(bytes) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(bytes, 1)) / 3));
  const number = bytes / 1000 ** power;
  return `${number.toFixed(power && number < 10 ? 1 : 0)} ${["B", "KB", "MB", "GB", "TB"][power]}`;
}

const formatLargestUnit = (seconds) => (seconds < 10 ? `${Math.round(seconds)} s` : formatDuration(seconds).split(" ", 2).join(" "));

// One timer updates all displayed times. It does nothing while the tab is hidden.
const tickers = new Set();
setInterval(() => {
  if (!document.hidden) for (const tick of [...tickers]) tick();
}, 1000);

/** Re-render the calling component every second while `enabled`. */
export function useTicks(enabled = true) {
  const [, setTick] = useState(0);
  useEffect(() => {
    if (!enabled) return undefined;
    const tick = () => setTick((number) => number + 1);
    tickers.add(tick);
    return () => tickers.delete(tick);
  }, [enabled]);
}
