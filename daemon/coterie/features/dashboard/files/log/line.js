// A single log line.

import { formatCount, html, useState } from "../components.js";
import { highlight, parseLine } from "./text.js";

const LABELED_KINDS = ["error", "warning", "notice"];

/** `text` is the raw stored line, `searchText` is highlighted in it, and `href` is the line's permalink. */
export function Line({ number, text, searchText = "", isSelected = false, showTimestamps = false, href = `#L${number}` }) {
  const [showAll, setShowAll] = useState(false);
  const { time, kind, parts, omittedChars } = parseLine(text, showAll ? Infinity : undefined);
  if (kind === "endgroup") return null;
  return html`<div class="log-line ${kind} ${isSelected ? "chosen" : ""}" id=${`L${number}`}>
    <a class="number" href=${href} tabindex="-1" aria-label="Line ${number}">${number}</a>
    ${showTimestamps ? html`<span class="time">${time}</span>` : null}
    <span class="text">${LABELED_KINDS.includes(kind) ? html`<b>${kind}: </b>` : null}${highlight(parts, searchText).map(renderPart)}${
      omittedChars ? html`<button type="button" onClick=${() => setShowAll(true)}>… ${formatCount(omittedChars, "more character")}</button>` : null}</span>
  </div>`;
}

function renderPart({ text, classes, href, isHighlighted }) {
  const content = isHighlighted ? html`<mark>${text}</mark>` : text;
  if (href) return html`<a class=${classes} href=${href} target="_blank" rel="noreferrer nofollow">${content}</a>`;
  return classes ? html`<span class=${classes}>${content}</span>` : content;
}
