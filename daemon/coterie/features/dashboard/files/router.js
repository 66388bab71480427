// Client-side routing: the current location, and navigation without a page reload.

import { useEffect, useState } from "./vendor/preact.js";

const FRAMES_MAX = 60; // animation frames to wait for the page to grow before giving up on restoring the scroll position

const linkMatch = /^.*\/runs\/([a-z0-9]+)\/[A-Za-z0-9]{64,}(?=$|\/jobs\/)/.exec(location.pathname);

/** Whether the page comes from the server for run links and signed-in people, which knows nothing of machines. */
export const IS_REMOTE = document.querySelector("meta[name=coterie-server]").content === "remote";
/** On a run link's page, `{base, run}`: the path below which all its pages and data are, and the run's ID. */
export const LINK = IS_REMOTE && linkMatch ? { base: linkMatch[0], run: linkMatch[1] } : null;

const listeners = new Set();

/** Return the current `{path, query, hash}`; `query` is a URLSearchParams. */
export function getLocation() {
  const path = LINK ? location.pathname.replace(LINK.base, `/runs/${LINK.run}`) : location.pathname;
  return { path, query: new URLSearchParams(location.search), hash: location.hash };
}

/** Return the current location, and re-render when it changes. */
export function useLocation() {
  const [current, setCurrent] = useState(getLocation);
  useEffect(() => {
    const listener = () => setCurrent(getLocation());
    listeners.add(listener);
    return () => listeners.delete(listener);
  }, []);
  return current;
}

/** Navigate to `to`. With `replace`, add no history entry, e.g. while a filter is being typed. */
export function navigate(to, { replace = false } = {}) {
  if (replace) {
    history.replaceState(null, "", to);
  } else {
    saveScroll();
    history.pushState(null, "", to);
    scrollTo(0, 0);
  }
  notifyListeners();
}

/** Return `path` with the non-empty `values` as its query string. */
export function withQuery(path, values) {
  const query = new URLSearchParams(Object.entries(values).filter(([, value]) => value));
  return query.size ? `${path}?${query}` : path;
}

/** Return the URL of a repository's page. */
export const buildRepositoryPath = (name) => `/repositories/${name.split("/").map(encodeURIComponent).join("/")}`;

/** Handle internal links and the browser's back and forward buttons. */
export function installRouter() {
  history.scrollRestoration = "manual"; // the browser would scroll before the page has rendered
  addEventListener("pagehide", saveScroll);
  addEventListener("popstate", () => {
    notifyListeners();
    requestAnimationFrame(() => restoreScroll());
  });
  addEventListener("click", (event) => {
    const anchor = event.target.closest?.("a[href]");
    const isPlainClick = event.button === 0 && !event.metaKey && !event.ctrlKey && !event.shiftKey && !event.altKey;
    if (!anchor || !isPlainClick || event.defaultPrevented || anchor.target || anchor.hasAttribute("download")) return;
    if (anchor.origin !== location.origin || anchor.pathname.startsWith("/v1/")) return;
    if (anchor.hash && anchor.pathname === location.pathname && anchor.search === location.search) return; // in-page anchor
    event.preventDefault();
    navigate(anchor.href);
  });
}

function saveScroll() {
  history.replaceState({ ...history.state, top: scrollY }, "");
}

/** Restore the saved scroll position as soon as the page is tall enough. Call this after a page has loaded. */
export function restoreScroll(frames = FRAMES_MAX) {
  const top = history.state?.top;
  if (!top) return;
  scrollTo(0, top);
  if (scrollY < top - 1 && frames) requestAnimationFrame(() => restoreScroll(frames - 1));
}

function notifyListeners() {
  for (const listener of [...listeners]) listener();
}
