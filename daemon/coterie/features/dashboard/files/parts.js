// What the home page and a repository's pages share.

import { Provisional, RelativeTime, RunKind, StatusIcon, buildJobPath, getRunStatus, html, shortenRepository } from "./components.js";
import { buildRepositoryPath, withQuery } from "./router.js";

/** The name of a repository, and the links to its pages. */
export function RepositoryHeader({ repository, current }) {
  const getPath = (name) => (name === "Overview" ? buildRepositoryPath(repository) : withQuery(`/${name.toLowerCase()}`, { repository }));
  return html`<h1 title=${repository}>${shortenRepository(repository) || current}</h1>
    <nav class="tabs" aria-label="Repository">${["Overview", "Deployments", "Timings"].map((name) =>
      html`<a key=${name} href=${getPath(name)} aria-current=${name === current ? "page" : null}>${name}</a>`)}</nav>`;
}

/** A run as an item of a list. */
export function Run({ row, name, detail, children }) {
  const status = getRunStatus(row);
  return html`<li class="item">
    <div class="pair">
      <span><${StatusIcon} kind=${row.awaits_approval ? "asks" : status} /><span class="unseen">${status}: </span>
        <a href=${buildJobPath(row.run)}><b>${name}</b></a><${RunKind} row=${row} /> <span class="quiet-text">${detail}</span><${Provisional} when=${row.is_provisional} /></span>
      <${RelativeTime} at=${row.submitted_at} />
    </div>
    ${row.why?.startsWith("waiting for a quorum") ? html`<p class="inset quiet-text">${row.why}</p>` : null}
    ${children}
  </li>`;
}
