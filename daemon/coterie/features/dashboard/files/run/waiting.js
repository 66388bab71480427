// Explains why a run's jobs have not started, and shows pending approvals and paused jobs.

import { Command, StatusIcon, formatCount, html, buildJobPath, useMemo } from "../components.js";
import { Approval } from "../actions.js";
import { buildShortNames } from "./jobnames.js";

const VISIBLE_REASONS_MAX = 5;

/** Return the jobs that are waiting for something other than their dependencies. */
export const getBlockedJobs = (run) =>
  run.jobs.filter((job) => job.approvers.length || job.refused_by.length || (job.status === "queued" && job.reason));

/**
 * `localPeer` is the machine that serves the dashboard. On a job page, `explanation` is its coterie.explain/1 entry.
 */
export function Waiting({ run, row, jobs, explanation = null, getPeerName, localPeer }) {
  const names = useMemo(() => buildShortNames(run.jobs), [run.jobs]);
  if (!jobs.length) return null;
  const getGroupKey = (job) => (job.approvers.includes(localPeer) ? job.id : JSON.stringify([job.refused_by, job.reason, job.needs]));
  const reasons = [...Map.groupBy(jobs, getGroupKey)];
  return html`<section aria-labelledby="waiting">
    <h2 id="waiting">${jobs.some((job) => !job.approvers.length) ? "Waiting to start" : "Waiting for approval"}</h2>
    ${reasons.slice(0, VISIBLE_REASONS_MAX).map(([key, group]) => html`<${Reason} key=${key} run=${run.run} row=${row} jobs=${group}
      name=${names.get(group[0].id)} explanation=${explanation} getPeerName=${getPeerName} canApprove=${group[0].approvers.includes(localPeer)}
      isRejectOnly=${run.reject_only?.includes(group[0].id)} />`)}
    ${reasons.length > VISIBLE_REASONS_MAX ? html`<p class="quiet-text">More jobs are waiting for other reasons; see the job list.</p>` : null}
  </section>`;
}

/** The jobs that are paused at a failed step, each with the command that attaches to it. */
export function Paused({ jobs }) {
  const pauses = jobs.flatMap((job) => job.pauses ?? []);
  if (!pauses.length) return null;
  return html`<section aria-labelledby="paused">
    <h2 id="paused">Paused for debugging</h2>
    ${pauses.map((pause) => html`<div key=${pause.id}>
      <p><b>${jobs.find((job) => job.id === pause.job)?.name || pause.job}</b> is paused at the failed step <b>${pause.step}</b> until ${new Date(pause.expires_at).toLocaleTimeString()}.</p>
      <p><${Command} text=${pause.command} /></p>
    </div>`)}
  </section>`;
}

/** Who approved the run's jobs. */
export function Approvals({ run, commit }) {
  const approved = run.jobs.filter((job) => job.approval);
  if (!approved.length) return null;
  const groups = Map.groupBy(approved, (job) => [job.environments, job.approval].join("\n"));
  return html`<section aria-labelledby="approvals">
    <h2 id="approvals">Approvals</h2>
    <ul>${[...groups].map(([key, [job]]) => html`<li key=${key}>
      <b>${job.environments.join(", ")}</b>${commit ? html` at <code title=${commit}>${commit.slice(0, 7)}</code>` : null}: ${job.approval}</li>`)}</ul>
  </section>`;
}

function Reason({ run, row, jobs, name, explanation, getPeerName, canApprove, isRejectOnly }) {
  const [job] = jobs;
  const blockers = explanation?.machines ?? job.refused_by;
  const reason = canApprove && !isRejectOnly ? "" : (job.refused_by.length ? "" : explanation?.why) || job.reason; // the list below shows which machines rejected the job
  return html`<article class="reason">
    <h3><${StatusIcon} kind=${job.approvers.length ? "asks" : "waiting"} /><a href=${buildJobPath(run, job.id)} title=${job.id}>${name}</a>
      ${jobs.length > 1 ? html` <span class="quiet-text">and ${formatCount(jobs.length - 1, "more job")}</span>` : null}</h3>
    ${reason ? html`<p>${reason}</p>` : null}
    <ul class="candidates">${blockers.map(({ why, peers, count: total }) => html`<li key=${why}>
      <${StatusIcon} kind=${why ? "failure" : "success"} /><b>${peers.map(getPeerName).join(", ")}</b>
      ${total > peers.length ? `and ${(total - peers.length).toLocaleString("en")} more ` : ""}${why || "can run this job"}</li>`)}</ul>
    ${canApprove && row ? html`<${Approval} run=${run} job=${job.id} name=${name} environments=${job.environments} commit=${row.head} request=${row} isRejectOnly=${isRejectOnly} />` : null}
  </article>`;
}
