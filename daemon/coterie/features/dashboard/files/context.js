// The context of a run, from its row: links to the forge, its requester and inputs, and the commits that broke its branch.

import { buildJobPath, formatCount, html } from "./components.js";

/** A link to a page of the forge, or plain content if there is no `url`. */
export const ForgeLink = ({ url, children }) => (url ? html`<a href=${url} rel="noreferrer">${children}</a>` : children);

export const Commit = ({ sha, url }) => html`<${ForgeLink} url=${url}><code title=${sha}>${sha.slice(0, 7)}</code><//>`;

/** Escape invisible characters other than line breaks, because an approver must see the exact value. */
const reveal = (text) => text.replace(/(?!\n)[\p{C}\p{Zl}\p{Zp}]/gu, (character) => `\\u{${character.codePointAt(0).toString(16)}}`);

/** Who requested a run, and with which inputs. `row` is a run's row, or that of a job that waits for approval. */
export function Request({ row: { requested_by: requester, inputs } }) {
  return html`<div class="request">
    ${requester ? html`<p>Requested by <b>${requester}</b></p>` : null}
    ${inputs ? null : html`<p class="notice">The inputs are unknown, because no reachable machine has the run's plan.</p>`}
    ${Object.keys(inputs ?? {}).length
      ? html`<dl>${Object.entries(inputs).map(([name, value]) => html`<div key=${name}><dt>${reveal(name)}</dt>
          <dd>${value ? html`<code>${reveal(value)}</code>` : html`<span class="quiet-text">empty</span>`}</dd></div>`)}</dl>`
      : null}
  </div>`;
}

/** The commits between the last successful run of a failing workflow and the first failed one. */
export function Breakage({ row: { run, branch, breakage } }) {
  const { commits, first_failure: first, is_complete: isComplete, compare_url: compareUrl } = breakage;
  const success = html`<a href=${buildJobPath(breakage.last_success)}>the last successful run</a>`;
  const since = first === run ? "this run" : html`<a href=${buildJobPath(first)}>an earlier run</a>`;
  const summary = commits.length
    ? html`${isComplete ? formatCount(commits.length, "commit") : "Known commits"} between ${success} and the first failure:`
    : html`${isComplete ? "The commit is the same as in" : "See"} ${success}.`;
  return html`<div class="breakage">
    <p>${breakage.next_success
      ? html`Failed on ${branch} from ${since} until <a href=${buildJobPath(breakage.next_success)}>a later run</a> succeeded`
      : html`Failing on ${branch} since ${since}`}. ${summary}</p>
    <ul>${commits.map(({ sha, url, title, author }) => html`<li key=${sha}>
      <${Commit} sha=${sha} url=${url} /> ${title} <span class="quiet-text">${author}</span></li>`)}</ul>
    ${isComplete && !compareUrl ? null : html`<p>${isComplete ? "" : "There may be other commits. "}${
      compareUrl ? html`<${ForgeLink} url=${compareUrl}>Compare the changes<//>` : null}</p>`}
  </div>`;
}
