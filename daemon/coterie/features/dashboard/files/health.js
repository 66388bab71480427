// The health page: checks of this daemon and its coterie, with suggested fixes.

import { useLiveQuery, useTimeBefore } from "./api.js";
import { Command, Duration, ErrorMessage, Status, html, formatCount } from "./components.js";

export function Page() {
  const isRelevant = (change) => change.coterie;
  const { data: status, error } = useLiveQuery("/v1/status", isRelevant);
  const { data: report, error: checksError } = useLiveQuery("/v1/checks", isRelevant);
  if (!status || !report) return html`<${ErrorMessage} error=${error ?? checksError} />`;
  const problems = report.checks.filter((check) => check.level !== "ok");
  return html`
    <div class="head"><h1>Health</h1><span role="status">${problems.length
      ? html`<${Status} status="warn" text=${formatCount(problems.length, "problem")} />`
      : html`<${Status} status="ok" text="healthy" />`}</span></div>
    <ul class="checks">${[...problems, ...report.checks.filter((check) => check.level === "ok")].map(({ name, level, value, fix }) => html`<li key=${name + value}>
      <${Status} status=${level} text=${formatCheckName(name)} />
      <div><p>${value}</p>${fix ? html`<p class="hint">${fix}</p>` : null}</div>
    </li>`)}</ul>
    <${DaemonDetails} status=${status} />
    <section class="quiet-text">
      <p>For more checks of this machine, such as installed tools and disk space, run:</p><${Command} text="coterie doctor" />
    </section>`;
}

/** The names of checks are stable values of the API, which calls machines "members". */
const formatCheckName = (name) => name.replace("members", "machines").replace(/^./, (first) => first.toUpperCase());

function DaemonDetails({ status }) {
  const timeBefore = useTimeBefore(status);
  const details = {
    Machine: status.name,
    Version: status.version,
    Uptime: html`<${Duration} from=${timeBefore(status.uptime_s)} />`,
    Events: status.events.toLocaleString("en"),
    Data: status.data_dir,
    "Peer ID": status.peer,
    Coterie: status.coterie,
  };
  return html`<section><h2>This daemon</h2><dl class="values">
    ${Object.entries(details).map(([name, value]) => html`<div key=${name}><dt>${name}</dt><dd>${value}</dd></div>`)}
  </dl></section>`;
}
