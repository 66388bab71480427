// The trends of queue time and run time of a repository's workflows and jobs.

import { useLiveQuery } from "./api.js";
import { EmptyState, ErrorMessage, TableHead, formatDuration, html } from "./components.js";
import { RepositoryHeader } from "./parts.js";
import { withQuery } from "./router.js";

const BAR_WIDTH = 6;
const BAR_GAP = 2;
const CHART_HEIGHT = 24;

export function Page({ query }) {
  const repository = query.get("repository") ?? "";
  const { data, error } = useLiveQuery(withQuery("/v1/timings", { repository }), () => false);
  return html`<${RepositoryHeader} repository=${repository} current="Timings" />
    <${ErrorMessage} error=${error} />
    <p class="quiet-text">Medians of the newer and the earlier half of the recent runs, without waits for approval. Each bar is a run, with its queue time on top.</p>
    ${data?.workflows.map(({ total, jobs }) => html`<section class="timings" key=${total.name}>
      <h2>${total.name}</h2>
      <table><${TableHead} names=${["Job", "Queue time", "Run time", "Recent runs"]} />
        <tbody><${Row} ...${total} name=${html`<b>Whole workflow</b>`} />${jobs.map((job) => html`<${Row} key=${job.name} ...${job} />`)}</tbody></table>
    </section>`)}
    ${data?.workflows.length === 0 ? html`<${EmptyState}>No run has finished yet.<//>` : null}`;
}

const Time = ({ now, earlier }) => html`${formatDuration(now)}${earlier === null ? null : html` <span class="quiet-text">was ${formatDuration(earlier)}</span>`}`;

function Row({ name, samples, ...trend }) {
  const scale = CHART_HEIGHT / (Math.max(...samples.map((sample) => sample.queue_s + sample.run_s)) || 1);
  return html`<tr>
    <td class="wide">${name}</td>
    <td data-label="queue"><${Time} now=${trend.queue_s} earlier=${trend.earlier_queue_s} /></td>
    <td data-label="run"><${Time} now=${trend.run_s} earlier=${trend.earlier_run_s} /></td>
    <td><svg role="img" aria-label="Times of the last ${samples.length} runs" width=${samples.length * (BAR_WIDTH + BAR_GAP)} height=${CHART_HEIGHT}>
      ${samples.map(({ run, queue_s: queued, run_s: ran }, index) => html`<g key=${run} transform="translate(${index * (BAR_WIDTH + BAR_GAP)})">
        <title>queued ${formatDuration(queued)}, ran ${formatDuration(ran)}</title>
        <rect class="is-warn" y=${CHART_HEIGHT - (ran + queued) * scale} width=${BAR_WIDTH} height=${queued * scale} />
        <rect class="is-running" y=${CHART_HEIGHT - ran * scale} width=${BAR_WIDTH} height=${ran * scale} />
      </g>`)}</svg></td>
  </tr>`;
}
