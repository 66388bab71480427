// A repository's page: its default branch, open pull requests, recent runs and duration trend.

import { useLiveQuery } from "./api.js";
import { EmptyState, ErrorMessage, Failure, StatusIcon, formatDuration, getRunName, html } from "./components.js";
import { Breakage } from "./context.js";
import { RepositoryHeader, Run } from "./parts.js";
import { NotStarted, useReasons } from "./reasons.js";
import { IS_REMOTE, withQuery } from "./router.js";
import { RunList } from "./runs.js";

const RUNS_SHOWN = 20;
const BAR_WIDTH = 8;
const BAR_GAP = 2;
const CHART_HEIGHT = 28;
const BAR_HEIGHT_MIN = 2;

export function Page({ repository }) {
  const { data, error } = useLiveQuery(withQuery("/v1/repository-summaries", { repository }));
  const summary = data?.repositories[0];
  const reasons = useReasons(summary?.repository);
  const nameInRuns = summary?.recent[0]?.repository || summary?.repository || repository; // a watched clone has several names
  return html`<${RepositoryHeader} repository=${nameInRuns} current="Overview" />
    <${ErrorMessage} error=${error} />
    ${summary ? html`<${Summary} summary=${summary} changes=${reasons.changes} />
      <section><h2>Recent runs</h2><${RunList} repository=${nameInRuns} limit=${RUNS_SHOWN} /></section>
      <${NotStarted} ...${reasons} />` : null}
    ${data?.total === 0 ? html`<${EmptyState}>This repository does not exist, or is not visible to you.<//>` : null}`;
}

function Summary({ summary, changes }) {
  const { problems, latest, pull_requests: pullRequests, open_pull_requests: openCount } = summary;
  return html`
    ${summary.is_recorded ? null : html`<p class="notice">This repository has not been added, so pushes start no runs.</p>`}
    ${summary.reuse_saved_s >= 1 ? html`<p class="quiet-text">Reused results saved ${formatDuration(summary.reuse_saved_s)} of job time in the last week${
      summary.reuse_missed_s >= 1 ? `, and would have saved ${formatDuration(summary.reuse_missed_s)} more while reuse was off` : ""}.</p>`
      : summary.reuse_missed_s >= 1 && !IS_REMOTE ? html`<p class="quiet-text"><code>coterie repository add --reuse-results</code> would have saved ${formatDuration(summary.reuse_missed_s)} of job time in the last week.</p>` : null}
    ${problems.map((message) => html`<p class="notice" key=${message}>${message}</p>`)}
    <div class="columns">
      ${summary.is_recorded ? html`<article class="repository">
        <div class="head"><h2>Default branch <span class="ref">${summary.default_branch}</span></h2></div>
        ${latest.length ? null : html`<p class="quiet-text">No runs yet.</p>`}
        <ul>${latest.map((row) => html`<${Run} key=${row.run} row=${row} name=${getRunName(row)} detail=${row.breakage ? "" : row.title}>
          ${row.failure ? html`<${Failure} run=${row.run} failure=${row.failure} />` : null}
          ${row.breakage ? html`<div class="inset"><${Breakage} row=${row} /></div>` : null}
        <//>`)}</ul>
        <${Trend} workflow=${summary.trend_workflow} durations=${summary.durations} />
      </article>` : null}
      ${openCount ? html`<article class="repository">
        <div class="head"><h2>Open pull requests <span class="number">${openCount}</span></h2></div>
        <ul>${pullRequests.map(({ number, run }) =>
          html`<${PullRequest} key=${number} number=${number} run=${run} change=${changes.find((change) => change.pull_request === number)} />`)}</ul>
      </article>` : null}
    </div>`;
}

/** A pull request with its run, unless that is of an older commit than the newest `change` that has reasons. */
function PullRequest({ number, run, change }) {
  const name = `#${number} ${run?.title ?? ""}`;
  if (run && (!change || change.commit === run.head || Date.parse(change.at) < Date.parse(run.submitted_at))) {
    return html`<${Run} row=${run} name=${name} detail=${run.head.slice(0, 7)} />`;
  }
  const { workflow, reason } = change?.reasons[0] ?? { reason: "It has no runs." };
  return html`<li class="item"><${StatusIcon} kind="skipped" /> <b>${name}</b> <span class="quiet-text">${change?.commit.slice(0, 7)}</span>
    <p class="inset quiet-text">${workflow ? `${workflow}: ` : ""}${reason}</p></li>`;
}

/** A bar for the duration of each recent run, oldest first. */
function Trend({ workflow, durations }) {
  if (durations.length < 2) return null;
  const sorted = durations.map(({ seconds }) => seconds).toSorted((a, b) => a - b);
  const longest = sorted.at(-1) || 1;
  const middle = (sorted.length - 1) / 2;
  const summary = `${workflow}: median ${formatDuration((sorted[Math.floor(middle)] + sorted[Math.ceil(middle)]) / 2)}, last ${formatDuration(durations.at(-1).seconds)}`;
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
