// Run actions shared by several pages: cancel, rerun and approve.

import { get, post } from "./api.js";
import { Request } from "./context.js";
import { navigate } from "./router.js";
import { Button, html, buildJobPath, shortenRunId, useLayoutEffect, useRef, useState } from "./components.js";

const FORK_REQUEST_FILE = "fork-approval";
const CLICK_DELAY_MS = 1000;

const buildApiPath = (run) => `/v1/workflows/${encodeURIComponent(run)}`;

/** Cancel a run's running and pending jobs. */
export const cancel = (run) => post(`${buildApiPath(run)}/cancel`);

/** Rerun a run and navigate to the result. `scope` is `{failed: true}` for unsuccessful jobs or `{job}` for one job. */
export async function rerun(run, scope = {}) {
  const newRun = await post(`${buildApiPath(run)}/rerun`, scope);
  navigate(buildJobPath(newRun.run, scope.job));
}

/** A button that reruns a run, and asks first if that may repeat or roll back a deployment. `scope` is as in rerun. */
export function RerunButton({ run, scope, kind, children }) {
  const fetchConfirmText = async () => {
    const { overtaken_by: newer, duplicate_of: counterpart } = await get(buildApiPath(run));
    if (counterpart && (!newer || newer === counterpart)) {
      return `This is a duplicate of run ${shortenRunId(counterpart)}. A rerun may repeat its jobs, including deployments. Rerun anyway?`;
    }
    return newer && `Run ${shortenRunId(newer)} is newer and has already started deploying. A rerun may roll it back. Rerun anyway?`;
  };
  return html`<${Button} kind=${kind} fetchConfirmText=${fetchConfirmText} onPress=${() => rerun(run, scope)}>${children}<//>`;
}

/** Return a ref whose element ignores the pointer just after it has appeared or moved: the click was aimed at something else. */
function useClickDelay() {
  const element = useRef(null);
  const last = useRef({ top: -Infinity, timer: 0 }).current;
  useLayoutEffect(() => {
    const { style } = element.current;
    const top = element.current.getBoundingClientRect().top + scrollY;
    if (Math.abs(top - last.top) < 1) return;
    clearTimeout(last.timer);
    style.pointerEvents = "none";
    Object.assign(last, { top, timer: setTimeout(() => style.removeProperty("pointer-events"), CLICK_DELAY_MS) });
  });
  return element;
}

/** Controls to approve or reject a job that is waiting for the user's approval. `request` is as in Request. */
export function Approval({ run, job, name, environments, commit, request, isRejectOnly }) {
  const [comment, setComment] = useState("");
  const submitDecision = (reject) => post(`${buildApiPath(run)}/approval`, { job, reject, comment });
  const isFork = request?.file === FORK_REQUEST_FILE;
  return html`<div class="decision" ref=${useClickDelay()}>
    <${Request} row=${request} />
    <p>${isRejectOnly ? "You started this run, so you cannot approve it. Reject" : "Approve"} ${commit ? html`commit <code title=${commit}>${commit.slice(0, 7)}</code> ` : null}${isFork ? "from a fork" : html`for <b>${environments.join(", ")}</b>`}?</p>
    <input type="text" aria-label="Comment on ${name}" placeholder="Comment" value=${comment}
      onInput=${(event) => setComment(event.target.value)} />
    ${isRejectOnly ? null : html`<${Button} kind="main" onPress=${() => submitDecision(false)}>Approve<//>`}
    <${Button} confirmText=${isFork ? "Reject this commit? Its workflows will not run." : `Reject ${name}? The job will fail.`} onPress=${() => submitDecision(true)}>Reject<//>
  </div>`;
}
