// The machines page: state, capacity and connectivity of each member.

import { useLiveQuery, useTimeBefore } from "./api.js";
import {
  RelativeTime, Command, TableHead, ErrorMessage, ShowMore, Status, html, formatCount, formatDuration, isDraining, isOnline, getDuplicateKeyError, shortenPeerId, useEffect, useMemo,
  useState,
} from "./components.js";
import { Slots } from "./now.js";

const STATE_LABELS = { self: "online", alive: "online", suspect: "unresponsive", gone: "offline", unknown: "offline" };
const VISIBLE_ROWS_MAX = 100;

export function Page({ hash }) {
  const { data, error } = useLiveQuery("/v1/members", (change) => change.coterie);
  const { data: network } = useLiveQuery("/v1/network", (change) => change.coterie);
  const { data: status } = useLiveQuery("/v1/status", (change) => change.coterie);
  const { data: polled } = useLiveQuery("/v1/repositories", (change) => change.coterie);
  const [searchText, setSearchText] = useState("");
  const selected = hash.slice(1);
  useEffect(() => document.getElementById(selected)?.scrollIntoView({ block: "center" }), [selected, Boolean(data)]);
  if (!data) return html`<${ErrorMessage} error=${error} />`;
  const { members } = data;
  return html`
    <div class="head"><h1>Machines</h1><p class="quiet-text">${formatTotals(members)}</p></div>
    <${ErrorMessage} error=${getDuplicateKeyError(status)} />
    ${members.length > VISIBLE_ROWS_MAX
      ? html`<form class="filters" role="search" onSubmit=${(event) => event.preventDefault()}><label>Search
          <input type="search" value=${searchText} placeholder="name, label or ID" onInput=${(event) => setSearchText(event.target.value)} /></label></form>`
      : null}
    <${Table} key=${searchText} data=${data} searchText=${searchText.toLowerCase()} selected=${selected} pollers=${polled?.repositories.map((repository) => repository.polled_by) ?? []} relayed=${network?.report.relay?.peers ?? []} />
    ${status?.roles.includes("admin")
      ? html`<section class="quiet-text">
          <p>To add a machine, run this command and follow its output:</p><${Command} text="coterie invite" />
        </section>`
      : null}`;
}

/**
 * Machines whose name, labels or ID contain `searchText`. A matching `selected` machine is exempt from the row limit.
 */
function Table({ data, searchText, selected, pollers, relayed }) {
  const [showAll, setShowAll] = useState(false);
  const timeBefore = useTimeBefore(data);
  const { members } = data;
  const common = useMemo(() => findCommonLabels(members), [members]);
  const matches = useMemo(() => sortMembers(members).filter((member) => getSearchableText(member).includes(searchText)), [members, searchText]);
  const visible = matches.filter((member, index) => showAll || index < VISIBLE_ROWS_MAX || member.peer === selected);
  return html`<table>
      <${TableHead} names=${["Machine", "State", "Slots", "Roles", "Labels", "Version", "Connection"]} />
      <tbody>${visible.map((member) => html`<${Row} key=${member.peer} member=${member} seenAt=${timeBefore(member.seen_s)}
        common=${common} isPoller=${pollers.includes(member.name)} relayed=${relayed} isSelected=${member.peer === selected} />`)}</tbody>
    </table>
    <${ShowMore} remaining=${matches.length - visible.length} onPress=${() => setShowAll(true)} />`;
}

/** A machine that has not announced itself since the daemon started has only the labels with which it joined. */
function findCommonLabels(members) {
  const announced = members.filter((member) => member.state !== "unknown");
  return members[0].labels.filter((label) => announced.every((member) => member.labels.includes(label)));
}

/** Sort the local machine first, then online machines, then the rest, each group by name. */
function sortMembers(members) {
  const rank = (member) => (member.state === "self" ? 0 : isOnline(member) ? 1 : 2);
  return members.toSorted((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name, "en", { numeric: true }));
}

const getSearchableText = ({ name, peer, labels }) => [name, peer, ...labels].join("\n").toLowerCase();

function formatTotals(members) {
  const online = members.filter(isOnline);
  const sum = (key) => online.reduce((total, member) => total + member[key], 0);
  return `${online.length} of ${formatCount(members.length, "machine")} online, ${sum("free").toLocaleString("en")} of ${formatCount(sum("slots"), "slot")} free`;
}

function Row({ member, seenAt, common, isPoller, relayed, isSelected }) {
  const wasSeen = !isOnline(member) && member.seen_s !== null;
  return html`<tr id=${member.peer} class=${isSelected ? "chosen" : ""}>
    <td class="wide"><${Details} member=${member} /></td>
    <td><${State} member=${member} />
      ${wasSeen ? html`<div class="quiet-text">last seen <${RelativeTime} at=${seenAt} /></div>` : null}</td>
    <td>${renderSlots(member)}</td>
    <td>${listDuties(member, isPoller).join(", ")}</td>
    <td><${Labels} labels=${member.labels} common=${common} /></td>
    <td data-label="version">${member.version}</td>
    <td>${renderConnection(member, relayed)}</td>
  </tr>`;
}

function listDuties(member, isPoller) {
  const duties = { admin: member.roles.includes("admin"), server: member.roles.includes("server"), voter: member.is_voter, poller: isPoller };
  return Object.keys(duties).filter((name) => duties[name]);
}

const describeState = ({ state, seen_s: seen }) => (state === "unknown" && seen === null ? "never seen" : STATE_LABELS[state]);

const State = ({ member }) =>
  isDraining(member)
    ? html`<${Status} status="paused" text="${describeState(member)}, draining" />`
    : html`<${Status} status=${member.state} text=${describeState(member)} />`;

function renderSlots(member) {
  if (isDraining(member)) return html`<span class="quiet-text">not accepting new jobs</span>`;
  if (isOnline(member) && member.paused) return html`<span class="quiet-text">paused: ${member.paused}</span>`;
  if (isOnline(member) && member.slots) return html`<${Slots} ...${member} />`;
  return html`<span class="quiet-text">${member.slots ? formatCount(member.slots, "slot") : "does not run jobs"}</span>`;
}

const formatGib = (bytes) => Number((bytes / 2 ** 30).toFixed(1));

/** The reserved and total resources of a machine. */
function Capacity({ cpus, cpus_reserved, memory, memory_reserved, gpus, gpus_reserved, disk_free, load_percent }) {
  const models = new Set(gpus.map((gpu) => (gpu.memory ? `${gpu.model} ${formatGib(gpu.memory)} GiB` : gpu.model)));
  return html`<div>${cpus_reserved}/${cpus} CPUs, ${formatGib(memory_reserved)}/${formatGib(memory)} GiB reserved</div>
    ${gpus.length ? html`<div>${gpus_reserved}/${gpus.length} GPUs (${[...models].join(", ")})</div>` : null}
    <div class="quiet-text">${formatGib(disk_free)} GiB disk free, load ${load_percent}%</div>`;
}

/** The labels that distinguish a machine. `offline` would read as its state. */
const Labels = ({ labels, common }) =>
  labels.filter((label) => !common.includes(label) && label !== "offline").map((label) => html`<span key=${label} class="own-label">${label}</span>`);

function renderConnection(member, relayed) {
  if (member.state === "self") return null;
  if (!member.connected) return html`<span class="quiet-text">${isOnline(member) ? "indirect" : "none"}</span>`;
  if (relayed.includes(member.peer)) return "relayed";
  return html`direct ${member.reached_at ? html`<code class="quiet-text">${member.reached_at}</code>` : null}`;
}

function Details({ member }) {
  const { name, peer, roles, addresses, ahead_s: ahead } = member;
  return html`<details>
    <summary><b>${name || shortenPeerId(peer)}</b> ${member.state === "self" ? html`<span class="quiet-text">this machine</span>` : null}</summary>
    <dl>
      <dt>ID</dt><dd><code>${peer}</code></dd>
      <dt>Roles</dt><dd>${roles.join(", ") || "none"}</dd>
      <dt>Labels</dt><dd>${member.labels.join(", ") || "none"}</dd>
      ${member.capacity && roles.includes("work") ? html`<dt>Resources</dt><dd class="capacity"><${Capacity} ...${member.capacity} /></dd>` : null}
      <dt>Addresses</dt><dd>${addresses.length ? addresses.map((multiaddr) => html`<code key=${multiaddr}>${multiaddr} </code>`) : "unknown"}</dd>
      ${ahead ? html`<dt>Clock skew</dt><dd>${formatDuration(Math.abs(ahead))} ${ahead > 0 ? "ahead" : "behind"}</dd>` : null}
    </dl>
  </details>`;
}
