// The home page: each repository with its default branch, open pull requests, recent runs and duration trend.

import { useLiveQuery } from "./api.js";
import { Breakage } from "./context.js";
import { IS_REMOTE, withQuery } from "./router.js";
import {
  RelativeTime, EmptyState, ErrorMessage, Failure, Provisional, Status, StatusIcon, html, buildJobPath, formatCount, formatDuration, getDuplicateKeyError, getRunStatus,
  shortenRepository,
} from "./components.js";

const BAR_WIDTH = 8;
const BAR_GAP = 2;
const CHART_HEIGHT = 28;
const BAR_HEIGHT_MIN = 2;

export function Page() {
  const { data, error } = useLiveQuery("/v1/repository-summaries");
  const { data: status } = useLiveQuery(IS_REMOTE ? null : "/v1/status", (change) => change.coterie || change.runs.length > 0);
  const { data: listing } = useLiveQuery(IS_REMOTE ? null : "/v1/repositories", (change) => change.coterie);
  if (!data) return html`<${ErrorMessage} error=${error} />`;
  const namesakes = Map.groupBy(data.repositories, ({ repository }) => shortenRepository(repository));
  const hiddenCount = data.total - data.repositories.length;
  return html`
    <h1 class="unseen">Repositories</h1>
    <${ErrorMessage} error=${getDuplicateKeyError(status)} />
    ${status?.approvals.length
      ? html`<p class="notice"><a href="/now#waiting">Your approval is needed for ${formatCount(status.approvals.length, "run")}</a></p>`
      : null}
    ${listing?.patterns.map((pattern) => html`<${Pattern} key=${pattern.pattern} pattern=${pattern} />`)}
    ${data.repositories.map((summary) => html`<${Repository} key=${summary.repository} summary=${summary}
      isAmbiguous=${namesakes.get(shortenRepository(summary.repository)).length > 1} />`)}
    ${data.total ? null : IS_REMOTE ? html`<${EmptyState}>You can read none of the repositories that run here.<//>` : html`<${EmptyState} command="coterie repository add">
      No repositories yet. For other work, see the <a href="/now">current activity</a>. To run a repository's workflows on every push, run this in a clone:<//>`}
    ${hiddenCount ? html`<p><a href="/runs">Runs of ${hiddenCount.toLocaleString("en")} more</a></p>` : null}`;
}

/** What a pattern needs from an admin, if anything. */
function Pattern({ pattern: { pattern, problems, waiting } }) {
  if (!problems.length && !waiting.length) return null;
  return html`<article class="repository">
    <div class="head"><h2><b>${pattern}</b></h2></div>
    ${problems.map((message) => html`<p class="notice" key=${message}>${message}</p>`)}
    ${waiting.map(({ repository, reason, command }) => html`<p class="notice" key=${repository}>
      <b>${shortenRepository(repository)}</b> waits for an admin (${reason}). To add it: <code>${command}</code></p>`)}
  </article>`;
}

function Repository({ summary, isAmbiguous }) {
  const { repository, problems, latest, recent, pull_requests: pullRequests, open_pull_requests: openCount } = summary;
  return html`<article class="repository">
    <div class="head">
      <h2><a href=${withQuery("/runs", { repository })} title=${repository}><b>${isAmbiguous ? repository : shortenRepository(repository)}</b></a></h2>
      ${summary.status ? html`<span><span class="ref">${summary.default_branch}</span> <${Status} status=${getRunStatus(latest[0])} /><${Provisional} when=${latest[0]?.is_provisional} /></span>` : null}
      ${summary.is_recorded ? null : html`<span class="quiet-text">pushes start no runs</span>`}
      ${recent.length ? ["Deployments", "Timings"].map((name) => html`<a key=${name} href=${withQuery(`/${name.toLowerCase()}`, { repository: recent[0].repository })}>${name}</a>`) : null}
      <${Trend} workflow=${summary.trend_workflow} durations=${summary.durations} />
    </div>
    ${summary.reuse_saved_s >= 1 ? html`<p class="quiet-text">Reused results saved ${formatDuration(summary.reuse_saved_s)} of job time in the last week${
      summary.reuse_missed_s >= 1 ? `, and would have saved ${formatDuration(summary.reuse_missed_s)} more while reuse was off` : ""}.</p>`
      : summary.reuse_missed_s >= 1 && !IS_REMOTE ? html`<p class="quiet-text"><code>coterie repository add --reuse-results</code> would have saved ${formatDuration(summary.reuse_missed_s)} of job time in the last week.</p>` : null}
    ${problems.map((message) => html`<p class="notice" key=${message}>${message}</p>`)}
    <div class="columns">
      ${summary.is_recorded ? html`<div>
        <h3>Default branch</h3>
        ${latest.length ? null : html`<p class="quiet-text">No runs yet.</p>`}
        <ul>${latest.map((row) => html`<${Run} key=${row.run} row=${row} name=${row.workflow} detail=${row.breakage ? "" : row.title}>
          ${row.failure ? html`<${Failure} run=${row.run} failure=${row.failure} />` : null}
          ${row.breakage ? html`<div class="inset"><${Breakage} row=${row} /></div>` : null}
        <//>`)}</ul>
      </div>` : null}
      ${openCount ? html`<div>
        <h3>Open pull requests (${openCount})</h3>
        <ul>${pullRequests.map(({ number, run }) => run
          ? html`<${Run} key=${number} row=${run} name="#${number} ${run.title}" detail=${run.actor} />`
          : html`<li class="item quiet-text" key=${number}><${StatusIcon} kind="skipped" /> #${number} has no runs</li>`)}</ul>
      </div>` : null}
      ${recent.length ? html`<div>
        <h3>Recent runs</h3>
        <ul>${recent.map((row) => html`<${Run} key=${row.run} row=${row} name=${row.title || row.workflow}
          detail=${[row.title && row.workflow, row.pull_request && "pull request", row.branch || row.tag || row.head_branch, row.person || row.actor].filter(Boolean).join(" · ")} />`)}</ul>
      </div>` : null}
    </div>
  </article>`;
}

function Run({ row, name, detail, children }) {
  const status = getRunStatus(row);
  return html`<li class="item">
    <div class="pair">
      <span><${StatusIcon} kind=${row.awaits_approval ? "asks" : status} /><span class="unseen">${status}: </span>
        <a href=${buildJobPath(row.run)}><b>${name}</b></a> <span class="quiet-text">${detail}</span><${Provisional} when=${row.is_provisional} /></span>
      <${RelativeTime} at=${row.submitted_at} />
    </div>
    ${row.why?.startsWith("waiting for a quorum") ? html`<p class="inset quiet-text">${row.why}</p>` : null}
    ${children}
  </li>`;
}

/** A bar for the duration of each recent run, oldest first. */
function Trend({ workflow, durations }) {
  if (durations.length < 2) return null;
  const sorted = durations.map(({ seconds }) => seconds).toSorted((a, b) => a - b);
  const longest = sorted.at(-1) || 1;
  const summary = `${workflow}: median ${formatDuration(sorted[Math.floor(sorted.length / 2)])}, last ${formatDuration(durations.at(-1).seconds)}`;
  return html`<figure class="trend">
    <figcaption class="quiet-text">${summary}</figcaption>
    <svg role="img" aria-label="Durations of the last ${durations.length} runs" width=${durations.length * (BAR_WIDTH + BAR_GAP)} height=${CHART_HEIGHT}>
      ${durations.map(({ run, status, seconds }, index) => {
        const height = Math.max(BAR_HEIGHT_MIN, (seconds / longest) * CHART_HEIGHT);
        return html`<rect key=${run} class="is-${status}" x=${index * (BAR_WIDTH + BAR_GAP)} y=${CHART_HEIGHT - height}
          width=${BAR_WIDTH} height=${height} rx="1"><title>${status} after ${formatDuration(seconds)}</title></rect>`;
      })}
    </svg>
  </figure>`;
}
