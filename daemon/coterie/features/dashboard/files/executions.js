// The list of this machine's executions: Python workflows and `coterie: 1` files.

import { useLiveQuery } from "./api.js";
import { withQuery } from "./router.js";
import { RelativeTime, Duration, EmptyState, TableHead, ErrorMessage, Status, html, formatCount } from "./components.js";

/** Statuses of unfinished executions. */
export const ACTIVE_STATUSES = ["pending", "running", "paused"];
const FINAL_STATUSES = ["completed", "failed", "skipped", "cancelled"];
const EXECUTIONS_MAX = 100;

export function Page({ query }) {
  const workflow = query.get("workflow");
  const path = withQuery("/v1/executions", { workflow, limit: EXECUTIONS_MAX });
  const { data, error } = useLiveQuery(path, (change) => change.executions.length > 0);
  if (!data) return html`<${ErrorMessage} error=${error} />`;
  return html`
    <div class="head"><h1>Executions</h1>${workflow ? html`<p>of ${workflow} <a href="/executions">Show all</a></p>` : null}</div>
    ${data.executions.length
      ? html`<table class="executions">
          <${TableHead} names=${["Status", "Workflow", "Steps", "Started", "Duration"]} />
          <tbody>${data.executions.map((execution) => html`<${Row} key=${execution.id} execution=${execution} />`)}</tbody>
        </table>`
      : html`<${EmptyState} command="coterie submit words.yml">
          No executions yet. Submit a Python workflow or a <code>coterie: 1</code> file:<//>`}`;
}

function Row({ execution }) {
  const href = `/executions/${execution.id}`;
  return html`<tr>
    <td><a class="plain" href=${href}><${ExecutionStatus} execution=${execution} /></a></td>
    <td class="wide"><a href=${href}><b>${execution.name}</b></a>
      ${execution.reason ? html`<p class="message">${execution.reason}</p>` : null}
      ${execution.asks.slice(0, 1).map(({ step, form }) => html`<p>${form.title || step}</p>`)}</td>
    <td class="when">${formatStepProgress(execution.counts)}</td>
    <td class="when"><${RelativeTime} at=${execution.created_at} /></td>
    <td class="when"><${Duration} from=${execution.started_at} to=${execution.ended_at} /></td>
  </tr>`;
}

/** An execution's status, overridden while it is waiting for input. */
export const ExecutionStatus = ({ execution }) =>
  execution.asks.length ? html`<${Status} status="asks" text="waiting for input" />` : html`<${Status} status=${execution.status} />`;

/** Format step progress as "9 steps" or "4 of 9 steps". */
export function formatStepProgress(counts) {
  const total = Object.values(counts).reduce((sum, number) => sum + number, 0);
  const done = FINAL_STATUSES.reduce((sum, state) => sum + (counts[state] ?? 0), 0);
  return done === total ? formatCount(total, "step") : `${done.toLocaleString("en")} of ${formatCount(total, "step")}`;
}
