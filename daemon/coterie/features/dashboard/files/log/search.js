// Log search. The daemon searches the whole log, and this component steps through the matching lines.

import { html, useEffect, useRef, useState } from "../components.js";

const DEBOUNCE_MS = 250; // delay after the last keystroke

/** `onFind(line, text)` is called with each selected match, or with a null line if nothing matches. */
export function Search({ log, onFind }) {
  const [text, setText] = useState("");
  const [results, setResults] = useState({ matches: [], more: false, index: 0, text: "" });
  const [error, setError] = useState(null);
  const [isBusy, setIsBusy] = useState(false);
  const field = useRef(null);
  useSlashShortcut(field);

  useEffect(() => {
    if (text === results.text) return undefined;
    const timer = setTimeout(() => startSearch(text), text ? DEBOUNCE_MS : 0);
    return () => clearTimeout(timer);
  }, [text]);

  const show = (next) => {
    setResults(next);
    onFind(next.matches[next.index] ?? null, next.text.toLowerCase());
  };
  const fetchMatches = async (query, after) => {
    setError(null);
    setIsBusy(true);
    try {
      return await log.search(query, after);
    } catch (caught) {
      setError(caught);
      return { matches: [], more: false };
    } finally {
      setIsBusy(false);
    }
  };
  const startSearch = async (query) => {
    const response = query ? await fetchMatches(query, 0) : { matches: [], more: false };
    if (field.current?.value === query) show({ ...response, index: 0, text: query });
  };
  const move = async (offset) => {
    if (text !== results.text) return startSearch(text);
    const { matches, more, index } = results;
    if (!matches.length) return undefined;
    if (index + offset < matches.length) return show({ ...results, index: (index + offset + matches.length) % matches.length });
    const next = more || !log.isComplete ? await fetchMatches(text, matches.at(-1)) : { matches: [], more: false };
    if (!next.matches.length) return show({ ...results, more: false, index: 0 });
    return show({ ...results, matches: [...matches, ...next.matches], more: next.more, index: matches.length });
  };

  const onKeyDown = (event) => {
    if (event.key !== "Enter") return;
    event.preventDefault();
    move(event.shiftKey ? -1 : 1);
  };
  return html`<div class="search" role="search">
    <input ref=${field} type="search" aria-label="Search this log" placeholder="Search this log" value=${text} maxlength="200"
      onInput=${(event) => setText(event.target.value)} onKeyDown=${onKeyDown} />
    <span class="found" role="status">${error ? error.message : isBusy ? "searching…" : formatResults(results)}</span>
    <button type="button" class="quiet" aria-label="Previous match" disabled=${!results.matches.length} onClick=${() => move(-1)}>↑</button>
    <button type="button" class="quiet" aria-label="Next match" disabled=${!results.matches.length} onClick=${() => move(1)}>↓</button>
  </div>`;
}

function formatResults({ matches, more, index, text }) {
  if (!text) return "";
  return matches.length ? `${index + 1} of ${matches.length.toLocaleString("en")}${more ? "+" : ""}` : "no matches";
}

/** Focus the field when "/" is pressed outside a form control. */
function useSlashShortcut(field) {
  useEffect(() => {
    const onKeyDown = (event) => {
      if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target.closest?.("input, textarea, select")) return;
      event.preventDefault();
      field.current?.focus();
    };
    addEventListener("keydown", onKeyDown);
    return () => removeEventListener("keydown", onKeyDown);
  }, []);
}
