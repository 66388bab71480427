// The home page's lists, commands and schedules, which need no repository.

import { useLiveQuery } from "./api.js";
import { EmptyState, RelativeTime, StatusIcon, buildJobPath, getRunName, html } from "./components.js";
import { Run } from "./parts.js";
import { IS_REMOTE } from "./router.js";
import { getNextTime, getTitle } from "./schedules.js";

const SCHEDULES_SHOWN = 8;

export const getLastStatus = (schedule) => schedule.last_conclusion ?? schedule.last_status;

/** Return the registered workflows and commands that have a schedule. */
export function useSchedules() {
  const { data } = useLiveQuery(!IS_REMOTE && "/v1/registrations", (change) => change.coterie || change.runs.length > 0);
  return (data?.registrations ?? []).filter((registration) => registration.schedules.length > 0);
}

export function Commands({ commands, schedules, isOnlyContent }) {
  if (!commands.length && !schedules.length) {
    return isOnlyContent ? html`<${EmptyState} command="seq 10 | coterie exec --each - -- echo {}">Nothing has run yet. To run a command for each line of a list:<//>` : null;
  }
  const describe = (row) => html`<${Run} key=${row.run} row=${row} name=${getRunName(row)}>
    ${row.items ? html`<p class="inset quiet-text">${row.items}</p>` : null}
    ${row.failure || row.why ? html`<p class="inset ${row.failure ? "message" : "quiet-text"}">${row.failure?.message ?? row.why}</p>` : null}<//>`;
  return html`<div class="now commands">
    <${Column} title="Running" items=${commands.filter((row) => !row.ended_at).map(describe)} />
    <${Column} title="Recent commands" items=${commands.filter((row) => row.ended_at).map(describe)} rest="/runs" />
    <${Column} title="Schedules" items=${schedules.slice(0, SCHEDULES_SHOWN).map((item) => html`<${Schedule} key=${item.name} schedule=${item} />`)} rest="/schedules" />
  </div>`;
}

function Column({ title, items, rest = "" }) {
  if (!items.length) return null;
  return html`<section aria-label=${title}>
    <h2>${title}</h2>
    <ul class="items">${items}</ul>
    ${rest ? html`<p class="rest"><a href=${rest}>Show all</a></p>` : null}
  </section>`;
}

export function Schedule({ schedule, cause = "" }) {
  const status = getLastStatus(schedule) ?? "waiting";
  const next = getNextTime(schedule);
  return html`<li class="item"><div class="pair">
    <span><${StatusIcon} kind=${status} /><span class="unseen">${status}: </span>
      <a href=${schedule.last_run ? buildJobPath(schedule.last_run) : "/schedules"}><b>${getTitle(schedule)}</b></a>${" "}
      <span class="quiet-text">${schedule.last_run ? html`last run <${RelativeTime} at=${schedule.last_at} />` : "no run yet"}</span></span>
    ${next ? html`<span class="quiet-text">next <${RelativeTime} at=${next} /></span>` : null}
  </div>${cause ? html`<p class="inset message">${cause}</p>` : null}</li>`;
}
