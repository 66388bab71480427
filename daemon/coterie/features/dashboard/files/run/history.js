// A chart of the number of finished items over time.

import { formatCount, formatDuration, html } from "../components.js";

const SIZE = 100;

/** `points` are `[time in milliseconds, count]`, oldest first. */
export function History({ points, total }) {
  const [[startMs]] = points;
  const [endMs, finished] = points.at(-1);
  const line = points.map(([ms, count]) => `${(SIZE * (ms - startMs)) / (endMs - startMs || 1)},${SIZE - (SIZE * count) / (total || 1)}`).join(" ");
  const duration = formatDuration((endMs - startMs) / 1000);
  return html`<figure class="chart">
    <figcaption class="pair"><span>Finished items</span><span class="number">${finished.toLocaleString("en")} of ${(total ?? 0).toLocaleString("en")}</span></figcaption>
    <svg role="img" aria-label="${formatCount(finished, "item")} finished in ${duration}" viewBox="0 0 ${SIZE} ${SIZE}" preserveAspectRatio="none">
      <polygon points="0,${SIZE} ${line} ${SIZE},${SIZE}" />
      <polyline points=${line} />
    </svg>
    <div class="pair"><span>0 s</span><span>${duration}</span></div>
  </figure>`;
}
