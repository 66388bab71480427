// Lists and maps: their progress, their machines and their failed items. The page shows the jobs of each as one.

import { useLiveQuery, withSession } from "../api.js";
import { Command, TableHead, buildJobPath, formatCount, html, shortenRunId } from "../components.js";
import { IS_REMOTE } from "../router.js";
import { FailedItems, buildListPath, nameItem } from "./faileditems.js";
import { History } from "./history.js";

const ACTIVITIES = { preparing: "preparing", ready: "waiting for items", absent: "has left" };

/** Return a run's jobs, with each map's own job standing for its parts. */
export function mergeMapJobs({ jobs, maps }) {
  if (!maps?.length) return jobs;
  const merged = findMergedJobs({ maps });
  return jobs.filter((job) => !merged.has(job.id)).map((job) => {
    const map = maps.find(({ id }) => id === job.id);
    if (!map) return job;
    return { ...job, status: map.status, started_at: map.started_at, needs: map.needs, reason: job.has_failed ? job.reason : map.summary };
  });
}

export function findMergedJobs({ maps = [] }) {
  return new Set(maps.flatMap((map) => map.parts.filter((part) => !map.troubled_parts.includes(part))));
}

/** Return the run's list, if it consists of nothing else. */
export const findList = ({ kind, maps }) => (kind === "list" || kind === "map" ? maps[0] : undefined);

/** The maps of a workflow that also has other jobs. */
export function Maps({ run }) {
  return (run.maps ?? []).filter((map) => map.total !== null).map((map) => html`<section key=${map.id} aria-label="Map ${map.id}">
    <h2>${map.id}</h2>
    <${List} run=${run} map=${map} />
    <details><summary>Logs of the machines</summary><${Parts} run=${run} map=${map} /></details>
  </section>`);
}

export const Parts = ({ run, map }) => html`<ul>${map.parts.map((part) => html`<li key=${part}><a href=${buildJobPath(run.run, part)}>${part}</a></li>`)}</ul>`;

export function List({ run, map }) {
  return html`<div class="list">
    <${Progress} run=${run} map=${map} />
    ${map.problem ? html`<p class="notice">${map.problem}</p>` : null}
    <div class="pool">
      ${map.machines.length ? html`<${Machines} run=${run} map=${map} />` : null}
      ${map.history.length > 1 ? html`<${History} points=${map.history} total=${map.total} />` : null}
    </div>
    <${FailedItems} run=${run} map=${map} />
  </div>`;
}

function Progress({ run, map }) {
  const share = (count) => (100 * count) / (map.total || 1);
  const canDownload = !IS_REMOTE && map.dispatcher && run.ended_at && map.done > 0;
  return html`<svg class="bar" role="img" aria-label="${map.done} done and ${map.failed} failed" viewBox="0 0 100 1" preserveAspectRatio="none">
      <rect class="is-success" width=${share(map.done)} height="1" />
      <rect class="is-failure" x=${share(map.done)} width=${share(map.failed)} height="1" />
    </svg>
    <div class="pair">
      <p>${map.summary || "looking for machines"}</p>
      ${canDownload ? html`<${Download} run=${run} map=${map} />` : null}
    </div>`;
}

function describeDownload(run, map) {
  if (map.has_outputs) return { what: "files and output", extension: "zip", query: "?files=true" };
  if (run.is_command) return { what: "standard output", extension: "txt", query: "" };
  return { what: "results", extension: "jsonl", query: "" };
}

function Download({ run, map }) {
  const name = shortenRunId(run.run);
  const { what, extension, query } = describeDownload(run, map);
  return html`<p class="download">
    <a href=${withSession(`${buildListPath(run, map)}/output${query}`)} download="${name}.${extension}">
      Download the ${what} of ${formatCount(map.done, "item")}</a>
    ${run.is_command ? html` <${Command} text="coterie output ${name}" />` : null}
  </p>`;
}

function Machines({ run, map }) {
  const isRunning = map.status === "running";
  const { data } = useLiveQuery(isRunning && !IS_REMOTE && `${buildListPath(run, map)}/current`, (change) => change.runs.includes(run.run));
  const current = new Map(Object.entries(data?.items ?? {}));
  return html`<table aria-label="Machines">
    <${TableHead} names=${["Machine", "Done", ...(map.failed ? ["Failed"] : []), "Rate", ...(isRunning ? ["Now"] : [])]} />
    <tbody>${map.machines.map((machine) => html`<tr key=${machine.name}>
      <td><b>${machine.name}</b></td>
      <td class="number" data-label="done">${machine.done.toLocaleString("en")}</td>
      ${map.failed ? html`<td class="number is-failure" data-label="failed">${machine.failed ? machine.failed.toLocaleString("en") : null}</td>` : null}
      <td class="number">${machine.rate ? formatRate(machine.rate) : null}</td>
      ${isRunning ? html`<td class="wide"><${Activity} run=${run} map=${map} machine=${machine} items=${current.get(machine.name) ?? []} /></td>` : null}
    </tr>`)}</tbody>
  </table>`;
}

function Activity({ run, map, machine, items }) {
  if (!machine.running) return html`<span class="quiet-text">${ACTIVITIES[machine.activity]}</span>`;
  if (!items.length) return `running ${formatCount(machine.running, "item")}`;
  const others = machine.running - items.length;
  return html`<p class="current">${items.map(({ number, text }) => html`<code key=${number} title="${nameItem(run, map, number)}: ${text}"><bdi>${text}</bdi></code>`)}
    ${others > 0 ? html`<span class="quiet-text">+${others}</span>` : null}</p>`;
}

const formatRate = (perSecond) => (perSecond >= 0.1 ? `${perSecond.toLocaleString("en", { minimumFractionDigits: 1, maximumFractionDigits: 1 })}/s` : `${(3600 * perSecond).toFixed(1)}/h`);
