// A run's failed jobs, each with the last lines of its failed step.

import { get } from "../api.js";
import { StatusIcon, ShowMore, explainExitCode, html, buildJobPath, useEffect, useMemo, useState } from "../components.js";
import { Line } from "../log/line.js";
import { stripJobPrefix, toPlainText } from "../log/text.js";
import { Annotation } from "./annotations.js";
import { buildShortNames } from "./jobnames.js";

export const VISIBLE_FAILURES_MAX = 5;
const VISIBLE_ERRORS_MAX = 10;
const TAIL_LINES = 12;
const FETCHED_LINES = 100;

/** `failed` lists the run's failed jobs. `steps` holds the step records of finished jobs by ID. */
export function Failures({ run, failed, steps }) {
  const [showAll, setShowAll] = useState(false);
  const names = useMemo(() => buildShortNames(run.jobs), [run.jobs]);
  if (!failed.length) return null;
  const visible = showAll ? failed : failed.slice(0, VISIBLE_FAILURES_MAX);
  return html`<section class="failures" aria-labelledby="failures">
    <h2 id="failures">Failures</h2>
    ${visible.map((job) => html`<${FailedJob} key=${job.id} run=${run.run} job=${job} name=${names.get(job.id)} steps=${steps.get(job.id) ?? []} />`)}
    <${ShowMore} remaining=${failed.length - visible.length} onPress=${() => setShowAll(true)} />
  </section>`;
}

/** In a job that timed out, the steps that were interrupted count as failed. They have the job's status. */
const isFailedStep = (job, conclusion) => conclusion === "failure" || conclusion === job.status;

function FailedJob({ run, job, name, steps }) {
  const step = steps.find((record) => isFailedStep(job, record.conclusion));
  const annotations = step?.conclusion === "failure" ? step.annotations : []; // the job's reason explains an interruption
  const errors = annotations.filter((annotation) => annotation.level === "error" && annotation.message !== step.reason);
  const tail = useLogTail(run, job);
  const line = tail?.find(({ text }) => text.includes("##[error]")) ?? tail?.at(-1);
  return html`<article class="failed-job">
    <h3><${StatusIcon} kind="failure" />
      <a href=${buildJobPath(run, job.id, line?.number)} title=${job.id}>${name}${step ? html` › ${step.name}` : null}</a></h3>
    ${errors.slice(0, VISIBLE_ERRORS_MAX).map((annotation, index) => html`<${Annotation} key=${index} annotation=${annotation} />`)}
    ${errors.length ? null : html`<p class="message">${explainExitCode(step?.reason || job.reason, step?.cause)}</p>`}
    ${tail?.length === 0
      ? null
      : html`<div class="log end ${tail ? "" : "awaited"}">${tail?.map(({ number, text }) => html`<${Line} key=${number}
          number=${number} text=${text} href=${buildJobPath(run, job.id, number)} />`)}</div>`}
  </article>`;
}

/** Return the last lines of the failed step as `[{number, text}]`, or null while loading. */
function useLogTail(run, job) {
  const [tail, setTail] = useState(null);
  useEffect(() => {
    let isStale = false;
    fetchLogTail(run, job).then((lines) => isStale || setTail(lines), () => isStale || setTail([])); // the job page shows the error
    return () => {
      isStale = true;
    };
  }, [run, job.id, job.attempt]);
  return tail;
}

async function fetchLogTail(run, job) {
  const path = `/v1/workflows/${run}/lines/${encodeURIComponent(job.id)}`;
  let response = await get(`${path}?from=${-FETCHED_LINES}&count=${FETCHED_LINES}`);
  const step = response.groups.find((group) => group.step !== null && isFailedStep(job, group.status));
  const { from, to } = step ?? { from: 1, to: response.total };
  if (to - TAIL_LINES < response.first && response.first > 1) {
    response = await get(`${path}?from=${Math.max(1, to - FETCHED_LINES + 1)}&count=${FETCHED_LINES}`);
  }
  const heading = response.groups.find((group) => group.step === null && group.from === from);
  const isOutput = ({ number, text }) => text !== null && number > (heading?.to ?? from - 1) && number <= to;
  const lines = response.lines.map((text, index) => ({ number: response.first + index, text: stripJobPrefix(text, response.prefix) }));
  return selectCommandLines(lines.filter(isOutput)).slice(-TAIL_LINES);
}

/** In the log of `coterie exec`, keep only what the command has written. */
function selectCommandLines(lines) {
  const find = (marker) => lines.findLastIndex(({ text }) => toPlainText(text) === marker);
  const end = find("The command has ended.");
  return end < 0 ? lines : lines.slice(find("The command's standard error follows.") + 1, end);
}
