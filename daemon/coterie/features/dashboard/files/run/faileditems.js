// The failed items of a list, grouped by error. Only the daemon's owner can open one, because that shows its output.

import { useLiveQuery } from "../api.js";
import { ErrorMessage, StatusIcon, formatCount, formatSize, html, useState } from "../components.js";
import { IS_REMOTE } from "../router.js";

const SHOWN_OUTPUT_BYTES_MAX = 16 * 1024; // the daemon's limit
const COLORS = /\p{Cc}\[[\d;]*m/gu;

export const buildListPath = (run, map) => `/v1/lists/${run.run}/${encodeURIComponent(map.dispatcher)}`;

export const nameItem = (run, map, number) => (run.is_command ? `item ${number}` : `${map.id}[${number}]`);

export function FailedItems({ run, map }) {
  if (!map.failed) return null;
  if (!map.errors.length) return html`<${Ungrouped} run=${run} map=${map} />`;
  const others = map.failed - map.errors.reduce((sum, group) => sum + group.count, 0);
  return html`<section aria-label="Failed items">
    <h2>Failed items<span class="number">${map.failed.toLocaleString("en")}</span></h2>
    ${map.errors.map((group) => html`<article class="failed-job" key=${group.examples[0].record}>
      <h3><${StatusIcon} kind="failure" />${formatCount(group.count, "item")}${group.machines.length ? html` <span class="quiet-text subject">on ${group.machines.join(", ")}</span>` : null}</h3>
      <p class="message">${group.error}</p>
      <ul class="examples">
        ${group.examples.map((item) => html`<li key=${item.record}><${Example} run=${run} map=${map} item=${item} /></li>`)}
        <${More} count=${group.count - group.examples.length} />
      </ul>
    </article>`)}
    ${others > 0 ? html`<p class="rest">${formatCount(others, "more item")} failed with other errors</p>` : null}
  </section>`;
}

const More = ({ count }) => (count > 0 ? html`<li class="quiet-text">and ${count.toLocaleString("en")} more</li>` : null);

/** A map that runs in batches reports only its first failures. */
function Ungrouped({ run, map }) {
  return html`<ul aria-label="Failed items">
    ${map.failures.map((item) => html`<li key=${item.index}>${nameItem(run, map, item.index + Number(run.is_command))} <code>${item.input}</code>: ${item.error}</li>`)}
    <${More} count=${map.failed - map.failures.length} />
  </ul>`;
}

function Example({ run, map, item }) {
  const [isOpen, setIsOpen] = useState(false);
  const name = html`<span class="quiet-text">${nameItem(run, map, item.number)}${item.text ? ":" : ""}</span> <code>${item.text}</code>`;
  if (IS_REMOTE) return name;
  return html`<details onToggle=${(event) => setIsOpen(event.target.open)}>
    <summary>${name}</summary>
    ${isOpen ? html`<${Details} path="${buildListPath(run, map)}/failures/${item.record}" isCommand=${run.is_command} />` : null}
  </details>`;
}

function Details({ path, isCommand }) {
  const { data, error } = useLiveQuery(path, () => false);
  if (!data) return html`<${ErrorMessage} error=${error} />`;
  const cut = data.stdout_bytes > SHOWN_OUTPUT_BYTES_MAX ? `, the start of ${formatSize(data.stdout_bytes)}` : "";
  return html`<dl>
    <dt>Try ${data.tries}, on ${data.machine}</dt><dd>${data.error}</dd>
    ${isCommand
      ? html`<${Text} title="Standard error" text=${data.stderr} /><${Text} title="Standard output${cut}" text=${data.stdout} />`
      : html`<${Text} title="Traceback" text=${cut ? data.stdout : data.stdout && JSON.parse(data.stdout).traceback} />`}
  </dl>`;
}

const Text = ({ title, text }) => (text ? html`<dt>${title}</dt><dd><pre tabindex="0">${text.replace(COLORS, "")}</pre></dd>` : null);
