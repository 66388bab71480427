// What is deployed to each environment of a repository, and what an approval would change.

import { rerun } from "./actions.js";
import { useLiveQuery } from "./api.js";
import { Button, EmptyState, ErrorMessage, RelativeTime, Status, buildJobPath, formatCount, html, useMaySubmit } from "./components.js";
import { Commit, ForgeLink } from "./context.js";
import { RepositoryHeader } from "./parts.js";
import { withQuery } from "./router.js";

export function Page({ query }) {
  const repository = query.get("repository") ?? "";
  const { data, error } = useLiveQuery(withQuery("/v1/deployments", { repository }), (change) => change.runs.length > 0);
  const mayDeploy = useMaySubmit(repository);
  return html`<${RepositoryHeader} repository=${repository} current="Deployments" />
    <${ErrorMessage} error=${error} />
    ${data?.waiting.length ? html`<${Waiting} deployments=${data.waiting} />` : null}
    <div class="columns">${data?.environments.map((item) => html`<${Environment} key=${item.environment} ...${item} mayDeploy=${mayDeploy} />`)}</div>
    ${data?.environments.length === 0 && !data.waiting.length ? html`<${EmptyState}>No job with an <code>environment</code> has run yet.<//>` : null}`;
}

function Waiting({ deployments }) {
  return html`<article class="repository">
    <div class="head"><h2>Waiting to deploy</h2></div>
    <ul class="items">${deployments.map((item) => html`<li class="item" key="${item.run} ${item.job}">
      <span><${Status} status="waiting" text=${item.environments.join(", ")} />${" "}
        <${Commit} sha=${item.commit.sha} url=${item.commit.url} /> <a href=${buildJobPath(item.run)}><b>${item.commit.title || item.job_name}</b></a></span>
      <p class="inset quiet-text">${[item.job_name, item.ref].filter(Boolean).join(" · ")}</p>
      <p class="inset">${item.reason}</p>
    </li>`)}</ul>
  </article>`;
}

function Interruption({ deployment }) {
  if (!deployment) return null;
  return html`<p class="notice"><span><a href=${buildJobPath(deployment.run)}>A deployment of ${deployment.commit.sha.slice(0, 7)}</a>${" "}
    was interrupted on ${deployment.machine}, so the environment may be partly changed.</span></p>`;
}

function Environment({ environment, current, history, interrupted, mayDeploy }) {
  const isCurrent = ({ run, job }) => run === current?.run && job === current.job;
  const deployments = current && !history.some(isCurrent) ? [...history, current] : history;
  return html`<article class="repository">
    <div class="head"><h2>${environment}</h2>${current?.url ? html`<a href=${current.url} rel="noreferrer">${current.url}</a>` : null}</div>
    <${Interruption} deployment=${interrupted} />
    <ul class="items">${deployments.map((item) => html`<li class="item" key="${item.run} ${item.job}">
      <div class="pair">
        <span><${Status} status=${item.status} text=${isCurrent(item) ? "current" : item.status} />${" "}
          <${Commit} sha=${item.commit.sha} url=${item.commit.url} /> <a href=${buildJobPath(item.run)}><b>${item.commit.title || item.job || item.run.slice(0, 12)}</b></a></span>
        <${RelativeTime} at=${item.ended_at} />
      </div>
      <p class="inset quiet-text">${[item.job_name || item.job, item.is_interrupted && `interrupted and may be incomplete, on ${item.machine}`, item.ref, item.is_trial && "with uncommitted changes", item.requested_by && `requested by ${item.requested_by}`, item.approval].filter(Boolean).join(" · ")}</p>
      ${mayDeploy && item.status === "success" && item !== history[0] ? html`<${Button} onPress=${() => rerun(item.run, item.job ? { job: item.job } : {})}
        confirmText="Deploy ${item.commit.sha.slice(0, 7)} to ${environment} again? This reruns ${item.job ? `the job ${item.job_name || item.job}, and the jobs that depend on it` : "all jobs of the run"}.">Deploy again<//>` : null}
    </li>`)}</ul>
  </article>`;
}

/** The commits that the approvals of a run would deploy. */
export function PendingDeployments({ run }) {
  const isWaiting = run.jobs.some((job) => job.approvers.length);
  const { data } = usePendingDeployments(isWaiting && run.run);
  if (!isWaiting || !data?.environments.length) return null;
  return html`<section aria-labelledby="pending">
    <h2 id="pending">Since the last deployment</h2><${Changes} environments=${data.environments} />
  </section>`;
}

export const usePendingDeployments = (run) => useLiveQuery(run && `/v1/runs/${run}/pending-deployments`, (change) => change.runs.length > 0);

export function Changes({ environments }) {
  return environments.map(({ environment, current, interrupted, commits, is_complete: isComplete, is_rollback: isRollback, compare_url: url, overtaken_by: newer }) => newer ? html`<p key=${environment}>
      <b>${environment}</b>: <a href=${buildJobPath(newer)}>a newer run</a> has already started deploying. This job will be cancelled even if it is approved. Only a rerun rolls back.
    </p>` : html`<div class="breakage" key=${environment}>
      <p><b>${environment}</b> ${current
        ? html`is at <${Commit} sha=${current.commit.sha} url=${current.commit.url} />. This ${isRollback ? "rolls back" : "adds"} ${formatCount(commits.length, isComplete ? "commit" : "known commit")}.`
        : "has no earlier deployment."}</p>
      <${Interruption} deployment=${interrupted} />
      <ul>${commits.map((commit) => html`<li key=${commit.sha}><${Commit} ...${commit} /> ${commit.title} <span class="quiet-text">${commit.author}</span></li>`)}</ul>
      <p>${current && !isComplete ? "There may be other changes. " : ""}${url ? html`<${ForgeLink} url=${url}>Compare the changes<//>` : null}</p>
    </div>`);
}
