// API client: requests to the daemon, and live updates from its change feed.

import { IS_REMOTE, LINK } from "./router.js";
import { useEffect, useMemo, useState } from "./vendor/preact.js";

const SESSION_KEY = "coterie-page"; // localStorage key; shared between tabs, but not with other ports
const TOKEN_PATTERN = /^#[\w-]{20,}$/;
const THROTTLE_MS = 1000; // minimum interval between two requests for the same path
const RETRY_MS = 2000;
const TEMPORARY_STATUSES = [429, 502, 503, 504]; // a busy server, or a proxy whose server has stopped
const DENIED_STATUSES = [401, 404];
const CACHE_ENTRIES_MAX = 30;
const SKEW_MS = 2000; // smaller clock differences are attributed to network latency

const state = { signedIn: true, connected: true };
const stateListeners = new Set();
const changeListeners = new Set();
const refreshCallbacks = new Set();
const cache = new Map();
const prefetched = new Map(); // requests started before the page that needs them has loaded
let mainResponse;
let skewMs = 0;
let feed = null;
let retryTimer = 0;

/** A failed request. `message` describes the error and `hint` suggests a fix. */
export class ApiError extends Error {
  constructor(message, hint = "", status = 0) {
    super(message);
    this.hint = hint;
    this.status = status;
  }
}

/** Exchange the URL's sign-in token from `coterie dashboard` for a session, and open the change feed. */
export async function initSession() {
  if (!IS_REMOTE && TOKEN_PATTERN.test(location.hash)) {
    const token = location.hash.slice(1);
    history.replaceState(null, "", location.pathname + location.search);
    // If the token was already used, fall back to the existing session, if any.
    await requestJson("/session", { token }).then(({ header }) => localStorage.setItem(SESSION_KEY, header), () => {});
  }
  document.addEventListener("visibilitychange", updateFeed);
  addEventListener("pagehide", closeFeed);
  addEventListener("pageshow", updateFeed);
  addEventListener("storage", ({ key }) => key === SESSION_KEY && reconnect()); // another tab signed in
  if (IS_REMOTE) await checkSession();
  else updateState({ signedIn: Boolean(localStorage.getItem(SESSION_KEY)) });
  updateFeed();
}

/** Fetch the JSON at `path`. Throws ApiError. */
export const get = (path) => requestJson(path);

/** Request a page's data while its modules are still loading. Live queries wait for the first path, so as not to delay it. */
export function prefetch(paths) {
  for (const path of paths) prefetched.set(path, get(path));
  [mainResponse] = [...prefetched.values()].map((result) => result.catch(() => {})); // the page reports the error
}

/** POST `body` to `path`, refresh all live queries immediately, and return the response. Throws ApiError. */
export async function post(path, body = {}) {
  const result = await requestJson(path, body);
  for (const refreshNow of [...refreshCallbacks]) refreshNow();
  return result;
}

/** Fetch at most `charsMax` characters of the text at `path`. Throws ApiError. */
export const getText = async (path, charsMax) => (await getTextChunk(path, charsMax)).text;

/** Like `getText`, but return `{text, bytes}`, where `bytes` is the number of bytes read. */
export async function getTextChunk(path, charsMax) {
  const response = await request(path);
  const reader = response.body.getReader();
  const decoder = new TextDecoder();
  let [text, bytes] = ["", 0];
  for (let chunk = await reader.read(); !chunk.done && text.length < charsMax; chunk = await reader.read()) {
    text += decoder.decode(chunk.value, { stream: true });
    bytes += chunk.value.length;
  }
  await reader.cancel();
  return { text: text.slice(0, charsMax), bytes };
}

/** Add the session value to `path`, for links and downloads that cannot send headers. */
export function withSession(path) {
  if (IS_REMOTE) return resolve(path);
  const value = encodeURIComponent(localStorage.getItem(SESSION_KEY) ?? "");
  return `${path}${path.includes("?") ? "&" : "?"}page=${value}`;
}

const resolve = (path) => (LINK?.base ?? "") + path;

/** Return the daemon's current time in milliseconds. */
export const now = () => Date.now() + skewMs;

/** Return a function that gives the ISO timestamp `seconds` before `data` was received. */
export function useTimeBefore(data) {
  const receivedAt = useMemo(now, [data]);
  return (seconds) => new Date(receivedAt - seconds * 1000).toISOString();
}

/**
 * Fetch `path` and keep the result, `{data, error}`, up to date. The request is repeated when `isRelevant(change)` is
 * true for a feed event, `{runs, executions, coterie}`, and `again_s` seconds after a response with that field. Nothing
 * is fetched if `path` is empty.
 */
export function useLiveQuery(path, isRelevant = (_change) => true) {
  const [result, setResult] = useState({ path, data: cache.get(path) ?? null, error: null });
  useEffect(() => {
    if (!path) return undefined;
    const query = new LiveQuery(path, setResult);
    const listener = (change) => {
      if (change === null || isRelevant(change)) query.refresh();
    };
    const refreshNow = () => query.refreshNow();
    changeListeners.add(listener);
    refreshCallbacks.add(refreshNow);
    query.refresh();
    return () => {
      changeListeners.delete(listener);
      refreshCallbacks.delete(refreshNow);
      query.close();
    };
  }, [path]);
  return result.path === path ? result : { path, data: cache.get(path) ?? null, error: null };
}

/** Return the connection state, `{signedIn, connected}`. */
export function useConnection() {
  const [connection, setConnection] = useState({ ...state });
  useEffect(() => {
    const listener = () => setConnection({ ...state });
    stateListeners.add(listener);
    listener();
    return () => stateListeners.delete(listener);
  }, []);
  return connection;
}

/** Repeated requests for one path: immediate when idle, then throttled to one per THROTTLE_MS. */
class LiveQuery {
  constructor(path, onResult) {
    this.path = path;
    this.onResult = onResult;
    this.isClosed = false;
    this.isPending = false;
    this.isBusy = false;
    this.skipThrottle = false;
    this.endPause = () => {};
    this.refreshTimer = 0;
  }

  async refresh() {
    this.isPending = true;
    if (this.isBusy) return;
    this.isBusy = true;
    while (this.isPending && !this.isClosed) {
      this.isPending = false;
      await this.fetchOnce();
      if (!this.skipThrottle) await this.pause();
      this.skipThrottle = false;
    }
    this.isBusy = false;
  }

  pause() {
    return new Promise((resolve) => {
      this.endPause = resolve;
      setTimeout(resolve, THROTTLE_MS);
    });
  }

  /** Refresh without throttling, after a user action. A response that is already in flight may be stale. */
  refreshNow() {
    this.skipThrottle = true;
    this.refresh();
    this.endPause();
  }

  async fetchOnce() {
    const { path } = this;
    const pending = prefetched.get(path);
    prefetched.delete(path);
    try {
      if (!pending) await mainResponse;
      const data = await (pending ?? get(path));
      cacheResponse(path, data);
      clearTimeout(this.refreshTimer);
      if (data.again_s != null && !this.isClosed) this.refreshTimer = setTimeout(() => document.hidden || this.refresh(), data.again_s * 1000);
      if (!this.isClosed) this.onResult({ path, data, error: null });
    } catch (error) {
      const isDenied = IS_REMOTE && DENIED_STATUSES.includes(error.status);
      if (isDenied) cache.delete(path);
      if (this.isClosed) return;
      clearTimeout(this.refreshTimer);
      if (TEMPORARY_STATUSES.includes(error.status)) this.refreshTimer = setTimeout(() => document.hidden || this.refresh(), RETRY_MS);
      this.onResult((previous) => ({ path, data: previous.path === path && !isDenied ? previous.data : null, error }));
    }
  }

  close() {
    this.isClosed = true;
    clearTimeout(this.refreshTimer);
  }
}

function cacheResponse(path, data) {
  cache.delete(path);
  cache.set(path, data);
  if (cache.size > CACHE_ENTRIES_MAX) cache.delete(cache.keys().next().value);
}

/** Adapt the daemon's advice for people who have no machine, and so cannot run commands. A reviver for JSON.parse. */
export function omitCommands(key, value) {
  if (typeof value !== "string") return value;
  if (key === "reason" || key === "why") return value.replace(/^(waiting for approval .*): coterie approve \w+$/, "$1");
  if (key !== "hint" || !/(^|`|: )coterie [a-z]/.test(value)) return value;
  return value.startsWith("see: ") ? "" : `ask a teammate who has a machine: ${value}`;
}

const parseJson = async (response) => JSON.parse(await response.text(), IS_REMOTE ? omitCommands : undefined);
const requestJson = async (path, body) => parseJson(await request(path, body));

/** Send a GET request, or a POST request if `body` is given. Throws ApiError. */
async function request(path, body) {
  const headers = { "x-coterie-page": localStorage.getItem(SESSION_KEY) ?? "" };
  if (body !== undefined) headers["content-type"] = "application/json";
  const options = body === undefined ? { headers } : { method: "POST", headers, body: JSON.stringify(body) };
  let response;
  try {
    response = await fetch(resolve(path), options);
  } catch {
    updateState({ connected: false });
    throw new ApiError("the daemon is not responding", IS_REMOTE ? "" : "run `coterie status` on its machine");
  }
  updateClockSkew(response);
  updateState({ connected: true, signedIn: response.ok || (state.signedIn && response.status !== 401) });
  if (response.ok) return response;
  const problem = await parseJson(response).catch(() => ({}));
  throw new ApiError(problem.detail ?? response.statusText, problem.hint, response.status);
}

function updateClockSkew(response) {
  const serverTime = Date.parse(response.headers.get("date") ?? "");
  const difference = serverTime - Date.now();
  if (!Number.isNaN(serverTime)) skewMs = Math.abs(difference) > SKEW_MS ? difference : 0;
}

function updateState(changes) {
  if (Object.entries(changes).every(([name, value]) => state[name] === value)) return;
  Object.assign(state, changes);
  for (const listener of [...stateListeners]) listener();
}

/** Keep the change feed open only while the tab is visible, because all tabs share six connections. */
function updateFeed() {
  if (document.hidden || !state.signedIn) {
    closeFeed();
    return;
  }
  if (feed) return;
  clearTimeout(retryTimer);
  feed = new EventSource(withSession("/v1/feed"));
  feed.addEventListener("open", () => {
    updateState({ connected: true });
    notifyChange(null); // the feed does not replay missed changes, so refresh everything
  });
  feed.addEventListener("changes", (event) => notifyChange(JSON.parse(event.data)));
  feed.addEventListener("error", () => {
    closeFeed();
    retryTimer = setTimeout(reconnect, RETRY_MS);
  });
}

/** Distinguish an unreachable daemon from an expired session or a revoked link. */
const checkSession = () => get("/session").catch(({ status }) => status === 404 && updateState({ signedIn: false }));

async function reconnect() {
  await checkSession();
  updateFeed();
}

function closeFeed() {
  clearTimeout(retryTimer);
  feed?.close();
  feed = null;
}

function notifyChange(change) {
  for (const listener of [...changeListeners]) listener(change);
}
