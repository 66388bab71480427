// What needs the viewer: outages, approvals, failing schedules, failing pull requests and broken default branches.

import { Approval } from "./actions.js";
import { useLiveQuery } from "./api.js";
import {
  ErrorMessage, Failure, RelativeTime, RunKind, ShowMore, StatusIcon, buildJobPath, getDuplicateKeyError, getJobName, html, shortenRepository, useRef, useState,
} from "./components.js";
import { Schedule, getLastStatus } from "./commands.js";
import { Changes, usePendingDeployments } from "./deployments.js";
import { Run } from "./parts.js";
import { IS_REMOTE } from "./router.js";

const SHOWN_AT_FIRST = matchMedia("(width < 48rem)").matches ? 2 : 3;

export function Attention({ home, schedules }) {
  const { data, error } = useLiveQuery("/v1/home/approvals");
  const rows = (data?.approvals ?? []).map((item) => ({ ...item, key: `${item.run.run} ${item.job}` }));
  const order = useRef([]); // a new approval goes last, so that it displaces none that the viewer is reading
  const byKey = new Map(rows.map((row) => [row.key, row]));
  order.current = [...new Set([...order.current, ...byKey.keys()])].filter((key) => byKey.has(key));
  const approvals = order.current.map((key) => byKey.get(key));
  const pullRequest = (row) => html`<${Failed} key=${row.run} row=${row} name="#${row.pull_request} ${row.title}"
    detail=${[shortenRepository(row.repository), IS_REMOTE ? "" : row.actor].filter(Boolean).join(" · ")} />`;
  const branch = (row) => html`<${Failed} key=${row.run} row=${row} name=${shortenRepository(row.repository)} detail=${row.title || row.workflow} />`;
  const failing = schedules.filter((schedule) => getLastStatus(schedule) === "failure");
  const findCause = (schedule) => home.commands.find((row) => row.run === schedule.last_run)?.failure?.message;
  return html`<div class="attention">
    ${IS_REMOTE ? null : html`<${Outages} />`}
    <${ErrorMessage} error=${error} />
    <${List} kind="asks" title="Waiting for your approval" total=${approvals.length}
      items=${approvals.map((item) => html`<${Request} key=${item.key} item=${item} />`)} />
    <div class="columns">
      <${List} title="Failing schedules" total=${failing.length} items=${failing.map((item) => html`<${Schedule} key=${item.name} schedule=${item} cause=${findCause(item)} />`)} />
      <${List} title=${IS_REMOTE ? "Your failing pull requests" : "Failing pull requests"} total=${home.failing_pull_requests_total}
        items=${home.failing_pull_requests.map(pullRequest)} rest="/runs?status=failure&event=pull_request" />
      <${List} title="Broken default branches" total=${home.broken_branches_total} items=${home.broken_branches.map(branch)} rest="/?filter=failure" />
    </div>
  </div>`;
}

/** A short list that expands. If the daemon has truncated `items`, the page `rest` has all of them. */
function List({ kind = "", title, total, items, rest = "" }) {
  const [isExpanded, setIsExpanded] = useState(false);
  if (!items.length) return null;
  const shown = isExpanded ? items : items.slice(0, SHOWN_AT_FIRST);
  return html`<article class="needs ${kind}" aria-label=${title}>
    <h2>${title} <span class="number">${total}</span></h2>
    <ul class="items">${shown}</ul>
    <p class="more"><${ShowMore} remaining=${items.length - shown.length} onPress=${() => setIsExpanded(true)} />
      ${isExpanded && total > items.length ? html`<a href=${rest}>Show all</a>` : null}</p>
  </article>`;
}

const Failed = ({ row, name, detail }) => html`<${Run} row=${row} name=${name} detail=${detail}>
  ${row.failure ? html`<${Failure} run=${row.run} failure=${row.failure} />` : null}<//>`;

function Request({ item: { run: row, job, name, environments } }) {
  const { data, error } = usePendingDeployments(row.run);
  const own = new Set(environments.map((environment) => environment.toLowerCase()));
  const jobName = getJobName(name || job);
  return html`<li class="item approval">
    <div>
      <div class="pair">
        <span><${StatusIcon} kind="asks" /><a href=${buildJobPath(row.run)}><b>${row.title || row.workflow}</b></a><${RunKind} row=${row} />${" "}
          <span class="quiet-text">${[shortenRepository(row.repository), row.pull_request ? `#${row.pull_request}` : row.branch || row.tag, jobName].filter(Boolean).join(" · ")}</span></span>
        <${RelativeTime} at=${row.submitted_at} />
      </div>
      <div class="inset"><${ErrorMessage} error=${error} /><${Changes} environments=${data?.environments.filter(({ environment }) => own.has(environment)) ?? []} /></div>
    </div>
    <${Approval} run=${row.run} job=${job} name=${jobName} environments=${environments} commit=${row.head} request=${row} />
  </li>`;
}

/** What keeps the coterie from working. Only an admin can repair it. */
function Outages() {
  const isRelevant = (change) => change.coterie;
  const { data: status } = useLiveQuery("/v1/status", isRelevant);
  const isAdmin = status?.roles.includes("admin");
  const { data: report } = useLiveQuery(isAdmin && "/v1/checks", isRelevant);
  const { data: listing } = useLiveQuery(isAdmin && "/v1/repositories", isRelevant);
  const isOutage = ({ name, level, value }) => {
    if (name === "voters") return status.missing_voters.length > 0;
    const isAboutPattern = name === "repositories" && listing?.patterns.some(({ pattern }) => value.startsWith(pattern));
    return name === "availability" || isAboutPattern || (level === "fail" && !["isolation", "same key"].includes(name));
  };
  return html`<${ErrorMessage} error=${getDuplicateKeyError(status)} />
    ${report?.checks.filter(isOutage).map(({ value, fix }) => html`<${ErrorMessage} key=${value} error=${{ message: value, hint: fix }} />`)}
    ${listing?.patterns.map(({ waiting }) => html`
      ${waiting.map(({ repository, reason, command }) => html`<p class="notice" key=${repository}><span>
        <b>${shortenRepository(repository)}</b> waits for an admin (${reason}). To add it: <code>${command}</code></span></p>`)}`)}`;
}
