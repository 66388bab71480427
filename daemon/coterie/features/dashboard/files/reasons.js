// Why workflows did not start for the recent commits of a repository.

import { useLiveQuery } from "./api.js";
import { ErrorMessage, RelativeTime, html } from "./components.js";
import { withQuery } from "./router.js";

/** @typedef {{ workflow: string, reason: string }} Reason */
/** @typedef {{ ref: string, pull_request: number, commit: string, at: string, reasons: Reason[] }} Change */

/**
 * Return a repository's recent changes that have reasons, newest first.
 * @param {string | undefined} repository The repository's full name, once it is known.
 */
export function useReasons(repository) {
  const { data, error } = useLiveQuery(repository && withQuery("/v1/reasons", { repository }));
  /** @type {{ problem: string, changes: Change[] }} */
  const { problem, changes } = data?.repositories[0] ?? { problem: "", changes: [] };
  return { problem, changes, error };
}

/**
 * A section with its own heading, or nothing if there are no reasons.
 * @param {ReturnType<typeof useReasons>} props
 */
export function NotStarted({ problem, changes, error }) {
  if (!error && !problem && !changes.length) return null;
  return html`<section aria-label="Not started">
    <h2>Not started</h2>
    <${ErrorMessage} error=${error ?? (problem ? { message: `Nothing starts: ${problem}` } : null)} />
    <ul class="items">${changes.map((change) => html`<li class="item" key="${change.ref} ${change.pull_request} ${change.commit}">
      <div class="pair">
        <span><code title=${change.commit}>${change.commit.slice(0, 7)}</code> <b>${change.ref || `#${change.pull_request}`}</b></span>
        <${RelativeTime} at=${change.at} />
      </div>
      ${change.reasons.map(({ workflow, reason }) => html`<p class="inset" key=${workflow}>
        ${workflow ? html`<code>${workflow}</code>${" "}` : null}<span class="quiet-text">${reason}</span></p>`)}
    </li>`)}</ul>
  </section>`;
}
