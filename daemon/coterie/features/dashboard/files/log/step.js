// A step in a log: its heading and its lines. Only lines near the viewport are rendered.

import { StatusIcon, formatCount, formatDuration, html, useEffect, useLayoutEffect, useMemo, useRef, useState } from "../components.js";
import { Line } from "./line.js";
import { buildChunks, getLineWindow } from "./sections.js";

const LINE_PX = 18; // must match run.css; wrapped lines are taller, and are measured after rendering
const OVERSCAN_PX = 1200;
const RETRY_MS = 2000;
const BELOW_HEADING_PX = 100;

/**
 * `section` comes from `buildSections` and `expansion` from `useExpansion`. `display` is `{searchText, selected,
 * showTimestamps}`.
 */
export function Step({ section, log, expansion, display }) {
  const { name, status, step, to } = section;
  const isOpen = expansion.isOpen(section);
  const kind = status ?? (!log.isComplete && to === log.total ? "running" : "");
  const title = html`
    ${kind ? html`<${StatusIcon} kind=${kind} /><span class="unseen">${kind}: </span>` : html`<span class="shape"></span>`}
    <span class="job-name">${name}</span>`;
  if (!to) return html`<section class="step"><h2 class="without">${title}<span>${step.reason || status}</span></h2></section>`;
  const seconds = step ? (Date.parse(step.ended_at) - Date.parse(step.started_at)) / 1000 : 0;
  return html`<section class="step ${isOpen ? "open" : ""}">
    <h2><button type="button" aria-expanded=${isOpen} onClick=${() => expansion.toggle(section)}>
      ${title}${step ? html`<span class="duration">${formatDuration(seconds)}</span>` : null}
    </button></h2>
    ${isOpen ? html`<${Lines} section=${section} log=${log} expansion=${expansion} display=${display} />` : null}
  </section>`;
}

function Lines({ section, log, expansion, display }) {
  const { from, to, folds } = section;
  const { target, openFolds } = expansion;
  const [center, setCenter] = useState(log.isComplete && section.status !== "failure" ? from : to);
  useEffect(() => {
    if (target && target.line >= from && target.line <= to) setCenter(target.line);
  }, [target]);
  const [first, last] = getLineWindow(section, center);
  const chunks = useMemo(() => buildChunks([first, last], folds, openFolds), [first, last, folds, openFolds]);
  const renderMoreButton = (lines, direction, next) =>
    lines ? html`<button type="button" class="quiet" onClick=${() => expansion.reveal(next)}>${formatCount(lines, `${direction} line`)}</button>` : null;
  return html`<div class="lines">
    ${renderMoreButton(first - from, "earlier", first - 1)}
    ${chunks.map((chunk) => (chunk.fold
      ? html`<${Fold} key=${`fold ${chunk.fold.from}`} fold=${chunk.fold} isHeading=${chunk.fold.from === from} expansion=${expansion} />`
      : html`<${Chunk} key=${chunk.from} ...${chunk} log=${log} target=${target} display=${display} />`))}
    ${renderMoreButton(to - last, "later", last + 1)}
  </div>`;
}

function Fold({ fold, isHeading, expansion }) {
  return html`<button type="button" class="fold" aria-expanded=${expansion.openFolds.has(fold.from)} onClick=${() => expansion.toggleFold(fold)}>
    <span class="number">${fold.from}</span>
    <span class="text">${isHeading ? "Command" : fold.name}${" "}<span class="quiet-text">${formatCount(fold.to - fold.from - 1, "line")}</span></span>
  </button>`;
}

/** A chunk of lines, rendered when near the viewport and otherwise replaced by a placeholder of the same height. */
function Chunk({ log, from, to, target, display }) {
  const { searchText, selected, showTimestamps } = display;
  const element = useRef(null);
  const [isNear, height] = useNearViewport(element, (to - from + 1) * LINE_PX);
  const isTarget = target && !target.isReached && target.line >= from && target.line <= to;
  const lines = useLines(log, from, to, isNear || isTarget);
  useLayoutEffect(() => {
    if (!isTarget || !lines || target.line - from >= lines.length) return;
    target.isReached = true;
    const nearestLine = [...element.current.children].findLast((line) => Number(line.id.slice(1)) <= target.line);
    scrollToLine(nearestLine ?? element.current); // group end markers are not rendered
  });
  const isSelected = (line) => selected !== null && line >= selected[0] && line <= selected[1];
  const rendered = useMemo(
    () => lines?.map((text, index) => text !== null && html`<${Line} key=${from + index} number=${from + index} text=${text} searchText=${searchText}
      isSelected=${isSelected(from + index)} showTimestamps=${showTimestamps} />`),
    [lines, searchText, selected, showTimestamps],
  );
  return html`<div ref=${element} style=${{ height: rendered ? "auto" : `${height}px` }}>${rendered}</div>`;
}

function useLines(log, from, to, shouldLoad) {
  const [lines, setLines] = useState(null);
  useEffect(() => {
    if (!shouldLoad) {
      setLines(null);
      return undefined;
    }
    let isStale = false;
    let timer = 0;
    const load = () =>
      log.lines(from, to).then(
        (loaded) => isStale || setLines(loaded),
        () => isStale || (timer = setTimeout(load, RETRY_MS)), // the log viewer displays the error
      );
    load();
    return () => {
      isStale = true;
      clearTimeout(timer);
    };
  }, [log, from, to, shouldLoad]);
  return lines;
}

// One observer for all chunks. It reports when a chunk nears the viewport, and its height when it leaves.
const visibilityCallbacks = new WeakMap();
const observer = new IntersectionObserver(
  (entries) => {
    for (const entry of entries) visibilityCallbacks.get(entry.target)?.(entry.isIntersecting, entry.boundingClientRect.height);
  },
  { rootMargin: `${OVERSCAN_PX}px 0px` },
);

function useNearViewport(element, estimate) {
  const [[isNear, height], setVisibility] = useState([false, 0]);
  useEffect(() => {
    const observed = element.current;
    visibilityCallbacks.set(observed, (near, measured) => setVisibility([near, near ? 0 : measured]));
    observer.observe(observed);
    return () => observer.unobserve(observed);
  }, []);
  return [isNear, height || estimate];
}

function scrollToLine(line) {
  const { top, bottom } = line.getBoundingClientRect();
  if (top < BELOW_HEADING_PX || bottom > innerHeight) line.scrollIntoView({ block: "center" });
}
