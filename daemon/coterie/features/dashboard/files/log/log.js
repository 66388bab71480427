// The job log viewer, with collapsible steps, search and linkable line numbers.

import { ApiError, getText, withSession } from "../api.js";
import { copyText } from "../clipboard.js";
import { LINK, navigate, useLocation } from "../router.js";
import { Button, ErrorMessage, StatusIcon, html, useEffect, useMemo, useState } from "../components.js";
import { useAutoScroll } from "./autoscroll.js";
import { useExpansion } from "./expansion.js";
import { Search } from "./search.js";
import { buildSections } from "./sections.js";
import { useLog } from "./source.js";
import { Step } from "./step.js";
import { stripJobPrefix, toPlainText } from "./text.js";

export const FINAL_STATUSES = ["success", "failure", "cancelled", "skipped"];
const COPIED_CHARS_MAX = 5_000_000;

/** `job` is a job from coterie.run/1. `steps` holds its step records, which exist once the job has finished. */
export function Log({ run, job, steps, getPeerName }) {
  // A job's `attempt` does not count one that was lost or released. A run link has no `attempts`.
  const last = job.attempts?.findLast((attempt) => attempt.superseded);
  const latest = job.attempt || last?.attempt;
  if (!latest) return html`<${NoLog} job=${job} error=${null} />`;
  const outcome = last?.status === "lost" ? "was interrupted" : "last ran";
  return html`${job.attempt ? null : html`<p class="notice">The job ${outcome} on ${getPeerName(last.peer)}, in attempt ${latest}${job.reason ? `: ${job.reason}` : "."}</p>`}
    <${JobLog} run=${run} job=${job} steps=${steps} latest=${latest} />`;
}

function JobLog({ run, job, steps, latest }) {
  const { query, hash } = useLocation();
  const attempt = Number(query.get("attempt")) || (job.attempt ? null : latest);
  const log = useLog(run, job.id, attempt);
  const sections = useMemo(() => buildSections(log.groups, log.total, steps), [log.groups, log.total, steps]);
  const expansion = useExpansion(sections, log);
  const selected = useMemo(() => parseLineRange(hash), [hash]);
  const [searchText, setSearchText] = useState("");
  const [showTimestamps, setShowTimestamps] = useState(false);
  const [isFollowing, scrollToEnd] = useAutoScroll(log.isLoaded && !log.isComplete, !selected);
  useEffect(() => {
    if (selected && log.isLoaded) expansion.reveal(selected[0]);
  }, [selected, log.isLoaded]);

  if (!log.isLoaded && !log.error) return html`<p class="quiet-text" role="status">Loading log…</p>`;
  const attempts = latest > 1 && !LINK ? html`<${Attempts} latest=${latest} attempt=${attempt ?? latest} />` : null;
  if (!log.total) return html`${attempts}<${NoLog} job=${job} error=${log.error} hasStarted />`;
  const showMatch = (line, text) => {
    setSearchText(text);
    if (line) navigate(`#L${line}`, { replace: true });
  };
  const failure = sections.findLast((section) => section.to && section.status === "failure");
  return html`<div class="log" onClick=${(event) => extendSelection(event, selected)}>
    <div class="tools">
      <${Search} log=${log} onFind=${showMatch} />
      <div class="extras">
        <label><input type="checkbox" checked=${showTimestamps} onChange=${() => setShowTimestamps(!showTimestamps)} /> Timestamps</label>
        ${failure ? html`<a href="#L${failure.to}">Jump to failure</a>` : null}
        ${attempts}
        <${Button} kind="quiet" onPress=${() => copy(buildLogPath(run, job, attempt), log.prefix, selected)}>${selected ? "Copy selected lines" : "Copy"}<//>
        <a href=${withSession(buildLogPath(run, job, attempt))} download="${job.id}.log">Download</a>
      </div>
    </div>
    <${ErrorMessage} error=${log.error} />
    ${sections.map((section) => html`<${Step} key=${section.key} section=${section} log=${log} expansion=${expansion}
      display=${{ searchText, selected, showTimestamps }} />`)}
    ${log.isComplete ? null : html`<${LiveFooter} isFollowing=${isFollowing} scrollToEnd=${scrollToEnd} />`}
  </div>`;
}

function LiveFooter({ isFollowing, scrollToEnd }) {
  return html`<p class="goes-on"><${StatusIcon} kind="running" /> Running.${" "}
    ${isFollowing ? "Following new output." : html`<button type="button" class="quiet" onClick=${scrollToEnd}>Jump to end</button>`}</p>`;
}

function NoLog({ job, error, hasStarted }) {
  if (error && error.status !== 404) return html`<${ErrorMessage} error=${error} />`;
  const isComplete = FINAL_STATUSES.includes(job.status);
  const placeholder = job.status === "running" ? "No output yet." : hasStarted ? "No output." : "The job has not started yet.";
  return html`<p class="empty">${isComplete ? `No log available: ${job.reason || error?.message || "the job produced no output"}` : placeholder}</p>`;
}

/** Selector for the logs of earlier attempts. */
function Attempts({ latest, attempt }) {
  const numbers = Array.from({ length: latest }, (_, index) => index + 1);
  return html`<label>Attempt <select onChange=${(event) => navigate(`?attempt=${event.target.value}`)}>
    ${numbers.map((number) => html`<option key=${number} value=${number} selected=${number === attempt}>${number}</option>`)}
  </select></label>`;
}

/** Parse a line range from a URL hash: `[120, 130]` for `#L120-L130`. */
function parseLineRange(hash) {
  const match = /^#L(\d+)(?:-L?(\d+))?$/.exec(hash);
  if (!match) return null;
  const bounds = [Number(match[1]), Number(match[2] ?? match[1])];
  return bounds.sort((a, b) => a - b);
}

/** Extend the selection when a line number is shift-clicked. */
function extendSelection(event, selected) {
  const number = event.target.closest?.("a.number");
  if (!number || !event.shiftKey || !selected) return;
  event.preventDefault();
  const [from, to] = parseLineRange(`#L${selected[0]}-L${number.textContent}`);
  navigate(`#L${from}-L${to}`, { replace: true });
}

const buildLogPath = (run, job, attempt) =>
  `/v1/workflows/${encodeURIComponent(run)}/logs/${encodeURIComponent(job.caller ?? job.id)}${attempt ? `?attempt=${attempt}` : ""}`;

/** Copy the log, or only the `selected` line range, to the clipboard. */
async function copy(path, prefix, selected) {
  const text = await getText(path, COPIED_CHARS_MAX + 1);
  if (text.length > COPIED_CHARS_MAX) throw new ApiError("the log is too long for the clipboard", "download it instead");
  const lines = text.split("\n");
  const selectedLines = selected ? lines.slice(selected[0] - 1, selected[1]) : lines;
  const jobLines = selectedLines.map((line) => stripJobPrefix(line, prefix)).filter((line) => line !== null);
  await copyText(jobLines.map(toPlainText).join("\n"));
}
