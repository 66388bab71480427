// The execution page: input requests, the reasons for failures and waits, and the steps.

import { getTextChunk, withSession, post, useLiveQuery } from "./api.js";
import { navigate, withQuery } from "./router.js";
import { RelativeTime, Button, Duration, TableHead, ErrorMessage, Status, html, useEffect, useRef, useState } from "./components.js";
import { ExecutionStatus, ACTIVE_STATUSES, formatStepProgress } from "./executions.js";
import { Form, formatValue } from "./forms.js";

const STEPS_PER_PAGE = 200;
const OUTPUT_CHARS_MAX = 100_000;
const POLL_MS = 1000;
const TYPES_WITHOUT_OUTPUT = ["conditional", "input", "map", "output", "wait"]; // step types that produce no output
const STATES_WITH_REASON = ["failed", "pending", "running", "skipped"]; // step states for which the reason is shown

export function Page({ execution, query }) {
  const apiPath = `/v1/executions/${encodeURIComponent(execution)}`;
  const isRelevant = (change) => change.executions.includes(execution);
  const { data, error } = useLiveQuery(apiPath, isRelevant);
  const start = query.get("start");
  const { data: steps } = useLiveQuery(withQuery(`${apiPath}/steps`, { start, limit: STEPS_PER_PAGE }), isRelevant);
  const { data: explanation } = useLiveQuery(`${apiPath}/explain`, isRelevant);
  if (!data) return html`<${ErrorMessage} error=${error} />`;
  const reasons = new Map(explanation?.steps.map((step) => [step.step, step.why]));
  return html`
    <div class="head">
      <h1>${data.name}</h1><span role="status"><${ExecutionStatus} execution=${data} /></span>
      <${Actions} execution=${data} apiPath=${apiPath} />
    </div>
    <p class="about">
      <span>${formatStepProgress(data.counts)}</span>
      <span>submitted <${RelativeTime} at=${data.created_at} /></span>
      <span>${data.ended_at ? "took" : "for"} <${Duration} from=${data.started_at ?? data.created_at} to=${data.ended_at} /></span>
      <code>${data.id}</code>
    </p>
    ${data.reason ? html`<p class="message">${data.reason}</p>` : null}
    ${data.asks.map((request) => html`<section key=${request.step} class="ask">
      <h2>${request.form.title || request.step}</h2>
      ${request.deadline_at ? html`<p class="quiet-text">Response due <${RelativeTime} at=${request.deadline_at} />.</p>` : null}
      <${Form} schema=${request.form} button="Submit" onSubmit=${(value) => post(`${apiPath}/answer`, { step: request.step, value })} />
    </section>`)}
    ${steps ? html`<${Steps} steps=${steps.steps} reasons=${reasons} apiPath=${apiPath} />` : null}
    ${steps?.next || start ? html`<nav class="pages" aria-label="More steps">
      ${start ? html`<a href=${`/executions/${execution}`}>First steps</a>` : null}
      ${steps?.next ? html`<a href=${`/executions/${execution}?start=${steps.next}`}>More steps</a>` : null}</nav>` : null}
    <${Values} name="Outputs" values=${data.outputs} /><${Values} name="Inputs" values=${data.inputs} />`;
}

function Actions({ execution, apiPath }) {
  const createAction = (verb, body) => () => post(`${apiPath}/${verb}`, body);
  const rerun = async () => navigate(`/executions/${(await post(`${apiPath}/rerun`, {})).id}`);
  const isRunning = ACTIVE_STATUSES.includes(execution.status);
  const confirmText = `Cancel ${execution.name}? Running steps will be stopped.`;
  return html`<div class="buttons">
    ${execution.status === "running" ? html`<${Button} onPress=${createAction("pause", {})}>Pause<//>` : null}
    ${execution.status === "paused" ? html`<${Button} kind="main" onPress=${createAction("resume", {})}>Resume<//>` : null}
    ${isRunning ? html`<${Button} confirmText=${confirmText} onPress=${createAction("cancel", {})}>Cancel<//>` : null}
    ${["failed", "cancelled"].includes(execution.status) ? html`<${Button} kind="main" onPress=${createAction("retry", {})}>Retry<//>` : null}
    ${isRunning ? null : html`<${Button} onPress=${rerun}>Rerun<//>`}
  </div>`;
}

function Steps({ steps, reasons, apiPath }) {
  return html`<section><h2>Steps</h2><table>
    <${TableHead} names=${["Status", "Step", "Type", "Duration"]} />
    <tbody>${steps.map((step) => html`<${Step} key=${step.id} step=${step} reason=${reasons.get(step.id)}
      log=${`${apiPath}/logs/${encodeURIComponent(step.id)}`} />`)}</tbody>
  </table></section>`;
}

function Step({ step, reason: why, log }) {
  const { state, attempt, type } = step;
  return html`<tr>
    <td><${Status} status=${state} /></td>
    <td class="wide">
      <b>${step.name}</b> ${attempt > 1 ? html`<span class="quiet-text">attempt ${attempt}</span>` : null}
      ${STATES_WITH_REASON.includes(state) && why ? html`<p class=${state === "failed" ? "message" : "quiet-text"}>${stripStatePrefix(why, state)}</p>` : null}
      ${step.started_at && !TYPES_WITHOUT_OUTPUT.includes(type) ? html`<${Output} path=${`${log}?attempt=${attempt}`} isRunning=${state === "running"} />` : null}
    </td>
    <td class="when quiet-text">${type}</td>
    <td class="when"><${Duration} from=${step.started_at} to=${step.ended_at} /></td>
  </tr>`;
}

/** Remove the state prefix from a reason such as "skipped: fetch failed", since the state is already displayed. */
const stripStatePrefix = (why, state) => (why.startsWith(`${state}: `) ? why.slice(state.length + 2) : why);

/** A step's output, fetched when expanded. */
function Output({ path, isRunning }) {
  const [open, setOpen] = useState(false);
  return html`<details onToggle=${(event) => setOpen(event.target.open)}>
    <summary class="quiet-text">Output</summary>${open ? html`<${OutputText} key=${path} path=${path} isRunning=${isRunning} />` : null}
  </details>`;
}

function OutputText({ path, isRunning }) {
  const { text, error } = useOutput(path, isRunning);
  if (error) return html`<${ErrorMessage} error=${error} />`;
  if (text === undefined) return null;
  if (!text) return html`<p class="quiet-text">${isRunning ? "No output yet." : "No output."}</p>`;
  return html`<pre tabindex="0">${text}</pre>
    ${text.length === OUTPUT_CHARS_MAX ? html`<p><a href=${withSession(path)} download="output.txt">Download full output</a></p>` : null}`;
}

/** Return the start of a step's output as `{text, error}`, polling for more while the step is running. */
function useOutput(path, isRunning) {
  const [output, setOutput] = useState({});
  const received = useRef({ text: "", bytes: 0 });
  useEffect(() => {
    let timer = 0;
    let isStale = false;
    const poll = async () => {
      const { text, bytes } = received.current;
      const remaining = OUTPUT_CHARS_MAX - text.length;
      const chunk = document.hidden || !remaining ? { text: "", bytes: 0 } : await getTextChunk(`${path}&offset=${bytes}`, remaining).catch((error) => ({ error }));
      if (isStale) return;
      if (!chunk.error) received.current = { text: text + chunk.text, bytes: bytes + chunk.bytes };
      setOutput({ text: received.current.text, error: chunk.error });
      if (isRunning) timer = setTimeout(poll, POLL_MS);
    };
    poll();
    return () => {
      isStale = true;
      clearTimeout(timer);
    };
  }, [path, isRunning]);
  return output;
}

function Values({ name, values }) {
  const pairs = Object.entries(values);
  if (!pairs.length) return null;
  return html`<section><h2>${name}</h2><dl class="values">
    ${pairs.map(([key, value]) => html`<div key=${key}><dt>${key}</dt><dd><code>${formatValue(value)}</code></dd></div>`)}
  </dl></section>`;
}
