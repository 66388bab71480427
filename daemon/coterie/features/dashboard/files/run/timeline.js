// A run's timeline: one bar per job, divided into steps, with a lighter segment for the time spent queued.

import { now } from "../api.js";
import { StatusIcon, formatCount, formatDuration, html, buildJobPath, useMemo, useTicks } from "../components.js";
import { buildShortNames } from "./jobnames.js";
import { buildChart } from "./timescale.js";

const VISIBLE_STEPS_MAX = 50;

/** `steps` holds the step records of finished jobs by job ID. */
export function Timeline({ run, steps }) {
  useTicks(!run.ended_at);
  const names = useMemo(() => buildShortNames(run.jobs), [run.jobs]);
  const chart = buildChart(run, run.ended_at ? Date.parse(run.ended_at) : now());
  if (!chart.rows.length) return html`<p class="empty">No jobs have started yet.</p>`;
  return html`<div class="timeline">
    <div class="scale" aria-hidden="true">
      ${chart.ticks.map(({ ms, sinceMs }) => html`<span key=${sinceMs} class="tick" style=${{ left: formatPercent(chart.scale(ms)) }}>
        ${formatMs(sinceMs)}</span>`)}
      ${chart.idle.map(([from, to]) => html`<span key=${from} class="idle" style=${getBarStyle(chart, from, to)}
        title="Idle for ${formatMs(to - from)}"></span>`)}
    </div>
    <ol>${chart.rows.map((row) => html`<${Row} key=${row.job.id} run=${run.run} row=${row} chart=${chart}
      name=${names.get(row.job.id)} steps=${steps.get(row.job.id) ?? []} />`)}</ol>
    ${chart.omitted ? html`<p class="quiet-text">… and ${formatCount(chart.omitted, "shorter or queued job")}</p>` : null}
    <p class="key quiet-text"><span class="wait"></span> queued <span class="run"></span> running${
      run.ended_at ? html` <b>critical path</b>` : null}</p>
  </div>`;
}

function Row({ run, row, chart, name, steps }) {
  const { job, readyMs, startedMs, endedMs, hasStarted, isCritical } = row;
  const waited = startedMs - readyMs;
  const tooltip = `${name}: ${job.status}, ${waited >= 1000 ? `waited ${formatMs(waited)}, ` : ""}ran ${formatMs(endedMs - startedMs)}`;
  return html`<li>
    <a href=${buildJobPath(run, job.id)} title=${tooltip}>
      <span class="name ${isCritical ? "last" : ""}"><${StatusIcon} kind=${job.status} /><span class="unseen">${job.status}: </span>
        <span class="job-name">${name}</span></span>
      <span class="bars">
        <span class="wait" style=${getBarStyle(chart, readyMs, startedMs)}></span>
        ${hasStarted ? html`<span class="run is-${job.status}" style=${getBarStyle(chart, startedMs, endedMs)}></span>` : null}
        ${steps.slice(0, VISIBLE_STEPS_MAX).map((step) => html`<${Step} key=${step.number} step=${step} chart=${chart} />`)}
      </span>
      <span class="duration">${hasStarted ? formatMs(endedMs - startedMs) : `queued ${formatMs(waited)}`}</span>
    </a>
  </li>`;
}

function Step({ step, chart }) {
  const [from, to] = [Date.parse(step.started_at), Date.parse(step.ended_at)];
  if (to <= from) return null;
  const style = getBarStyle(chart, from, to);
  return html`<span class="part" style=${style} title="${step.name}: ${formatMs(to - from)}"></span>`;
}

function getBarStyle(chart, from, to) {
  const left = chart.scale(from);
  return { left: formatPercent(left), width: formatPercent(chart.scale(to) - left) };
}

const formatPercent = (fraction) => `${(fraction * 100).toFixed(2)}%`;
const formatMs = (ms) => (ms === 0 ? "0" : formatDuration(ms / 1000));
