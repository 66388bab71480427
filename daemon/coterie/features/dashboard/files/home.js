// The home page: what needs the viewer, commands and schedules, and one row for each repository. The filter is stored in the URL.

import { useLiveQuery } from "./api.js";
import { Attention } from "./attention.js";
import { Commands, useSchedules } from "./commands.js";
import {
  EmptyState, ErrorMessage, Provisional, RelativeTime, Status, StatusIcon, TableHead, buildJobPath, formatCount, formatDuration, html,
  shortenRepository, useEffect, useRef, useState,
} from "./components.js";
import { IS_REMOTE, buildRepositoryPath, navigate, withQuery } from "./router.js";

const DETAILS_MAX = 25; // the daemon's limit for one request
const BAR_STEP = 8;
const BAR_HEIGHT = 16;
const COLUMNS = ["Repository", "Default branch", "Recent results", "Typical duration", "Pull requests", "Deployed", "Last run"];

export function Page({ query }) {
  const { data, error } = useLiveQuery("/v1/home");
  const schedules = useSchedules();
  const filter = query.get("filter") ?? "";
  if (!data) return html`<${ErrorMessage} error=${error} />`;
  const words = filter.toLowerCase().split(/\s+/);
  const namesakes = Map.groupBy(data.repositories, ({ repository }) => shortenRepository(repository));
  const rows = [...namesakes]
    .flatMap(([name, group]) => group.map((row) => ({ ...row, status: row.awaits_approval ? "waiting" : row.status, name: group.length > 1 ? row.repository : name })))
    .filter(({ name, status }) => words.every((word) => name.toLowerCase().includes(word) || (word.length > 2 && status?.startsWith(word))));
  return html`<h1 class="unseen">Home</h1>
    <${ErrorMessage} error=${error} />
    <${Attention} home=${data} schedules=${schedules} />
    <${Commands} commands=${data.commands} schedules=${schedules} isOnlyContent=${!IS_REMOTE && !data.repositories.length} />
    <div class="head">
      <h2 id="repositories">Repositories <span class="number" role="status">${filter ? `${rows.length} of ` : ""}${data.repositories.length}</span></h2>
      ${data.repositories.length ? html`<${Filter} text=${filter} first=${rows[0]} />` : null}
    </div>
    ${rows.length ? html`<${Table} rows=${rows} />` : html`<${NoRepositories} isFiltered=${data.repositories.length > 0} />`}`;
}

/** The key `/` focuses the filter, and Enter opens the first match. */
function Filter({ text, first }) {
  const field = useRef(null);
  useEffect(() => {
    const focus = (event) => {
      if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.closest("input, textarea")) return;
      event.preventDefault();
      field.current.focus();
    };
    addEventListener("keydown", focus);
    return () => removeEventListener("keydown", focus);
  }, []);
  return html`<input type="search" ref=${field} value=${text} aria-label="Filter repositories" placeholder="Filter by name or status ( / )"
    onInput=${(event) => navigate(withQuery("/", { filter: event.target.value }), { replace: true })}
    onKeyDown=${(event) => event.key === "Enter" && !event.isComposing && first && navigate(buildRepositoryPath(first.repository))} />`;
}

function NoRepositories({ isFiltered }) {
  if (isFiltered) return html`<${EmptyState}>No repository matches the filter. <a href="/">Show all</a><//>`;
  if (IS_REMOTE) return html`<${EmptyState}>You can read none of the repositories that run here.<//>`;
  return html`<${EmptyState} command="coterie repository add">
    To run a repository's workflows on every push, run this in a clone:<//>`;
}

function Table({ rows }) {
  const details = useRef(new Map()).current; // outlives the groups, which change with the filter
  const groups = Map.groupBy(rows, (_, index) => Math.floor(index / DETAILS_MAX));
  return html`<table class="repositories" aria-labelledby="repositories">
    <${TableHead} names=${COLUMNS} />
    ${[...groups].map(([number, group]) => html`<${Group} key=${number} rows=${group} isFirst=${number === 0} details=${details} />`)}
  </table>`;
}

/** Rows whose details are requested together. These are expensive, so only a group on the screen asks for them. */
function Group({ rows, details, isFirst }) {
  const body = useRef(null);
  const [isOnScreen, setIsOnScreen] = useState(false);
  const [isDrawn, setIsDrawn] = useState(isFirst); // the other groups must not delay the first screen
  useEffect(() => {
    if (!isDrawn) return setIsDrawn(true);
    const observer = new IntersectionObserver((changes) => setIsOnScreen(changes.at(-1).isIntersecting));
    observer.observe(body.current);
    return () => observer.disconnect();
  }, [isDrawn]);
  const path = `/v1/home/details?${new URLSearchParams(rows.map(({ repository }) => ["repository", repository]))}`;
  const { data, error } = useLiveQuery(isOnScreen && path, (change) => change.runs.length > 0);
  for (const detail of data?.repositories ?? []) details.set(detail.repository, detail);
  return html`<tbody ref=${body}>
    ${isDrawn && rows.map((row) => html`<${Row} key=${row.repository} row=${row} detail=${details.get(row.repository)} />`)}
    ${error ? html`<tr><td colspan=${COLUMNS.length}><${ErrorMessage} error=${error} /></td></tr>` : null}
  </tbody>`;
}

function Row({ row, detail }) {
  const { repository, problems, default_branch: branch } = row;
  const deployed = Object.entries(detail?.deployed ?? {});
  return html`<tr>
    <td><a href=${buildRepositoryPath(repository)} title=${repository}><b>${row.name}</b></a>
      ${problems.length ? html`<p class="is-warn" title=${problems.join("\n")}><${StatusIcon} kind="warn" /> ${problems[0]}</p>` : null}</td>
    <td>${row.run
      ? html`<span class="ref">${branch}</span> <a class="plain" href=${buildJobPath(row.run)}><${Status} status=${row.status} /></a><${Provisional} when=${row.is_provisional} />`
      : html`<span class="quiet-text">${branch ? `no runs on ${branch}` : "not added"}</span>`}</td>
    <td>${row.results.length ? html`<${Results} results=${row.results} />` : null}</td>
    <td>${typeof detail?.typical_s === "number" ? html`<span class="duration" title="Median of ${detail.workflow}">${formatDuration(detail.typical_s)}</span>` : null}</td>
    <td>${row.open_pull_requests || null}</td>
    <td>${deployed.length ? html`<a class="deployed" href=${withQuery("/deployments", { repository: detail.name_in_runs })}>${deployed.map(([environment, { sha, title }]) =>
      html`<span key=${environment} title=${title}>${environment} <code class="quiet-text">${sha.slice(0, 7)}</code></span>`)}</a>` : null}
      ${Object.entries(detail?.interrupted ?? {}).map(([environment, machine]) =>
        html`<p class="is-warn" key=${environment}><${StatusIcon} kind="warn" /> ${environment}: interrupted on ${machine}</p>`)}</td>
    <td>${row.last_run_ms === null ? null : html`<${RelativeTime} at=${new Date(row.last_run_ms).toISOString()} />`}</td>
  </tr>`;
}

/** A bar for each result, oldest first. Failures are taller, so that they stand out without color. */
function Results({ results }) {
  const failed = results.filter((status) => status === "failure").length;
  const draw = (status) => results.map((other, index) => other === status ? `M${(index + 0.5) * BAR_STEP} ${BAR_HEIGHT}V${status === "failure" ? 0 : BAR_HEIGHT / 2}` : "").join("");
  return html`<svg class="results" role="img" aria-label="${failed} of the last ${formatCount(results.length, "run")} failed" width=${results.length * BAR_STEP} height=${BAR_HEIGHT}>
    ${[...new Set(results)].map((status) => html`<path key=${status} class="is-${status}" d=${draw(status)} />`)}
  </svg>`;
}
