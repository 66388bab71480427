// The data source of a log: fetches chunks of lines on demand, and polls for new lines while the job is running.

import { get } from "../api.js";
import { useEffect, useMemo, useState } from "../components.js";
import { CHUNK_LINES } from "./sections.js";
import { stripJobPrefix } from "./text.js";

const POLL_MS = 1000;
const RETRY_MS = 5000; // after a failed request
const CACHED_CHUNKS_MAX = 200; // the least recently used chunks are evicted
const CHARS_MAX = 50_000; // per line; the download contains the full line

/** Return a job's LogLines, and re-render when it changes. A null `attempt` selects the current attempt. */
export function useLog(run, job, attempt) {
  const [, setChanged] = useState(0);
  const log = useMemo(() => new LogLines(run, job, attempt), [run, job, attempt]);
  useEffect(() => log.follow(() => setChanged((number) => number + 1)), [log]);
  return log;
}

class LogLines {
  constructor(run, job, attempt) {
    this.path = `/v1/workflows/${encodeURIComponent(run)}/lines/${encodeURIComponent(job)}`;
    this.searchPath = `/v1/workflows/${encodeURIComponent(run)}/search/${encodeURIComponent(job)}`;
    this.attempt = attempt ? { attempt } : {};
    this.total = 0;
    this.groups = [];
    this.prefix = "";
    this.isComplete = false;
    this.isLoaded = false;
    this.error = null;
    this.cache = new Map();
  }

  /** Poll until the log is complete, calling `onChange` after each change. Return a function that stops polling. */
  follow(onChange) {
    let timer = 0;
    let isStopped = false;
    const poll = async () => {
      const changed = document.hidden ? false : await this.poll();
      if (isStopped) return;
      if (changed) onChange();
      if (!this.isComplete) timer = setTimeout(poll, this.error ? RETRY_MS : POLL_MS);
    };
    poll();
    return () => {
      isStopped = true;
      clearTimeout(timer);
    };
  }

  async poll() {
    const previousState = [this.total, this.isComplete, this.isLoaded, this.error?.message].join();
    try {
      const response = await this.fetchLines(this.total + 1, 0);
      this.isLoaded = true;
      this.error = null;
      this.total = response.total;
      this.groups = response.groups;
      this.prefix = response.prefix;
      this.isComplete = response.complete;
    } catch (error) {
      this.error = error;
    }
    return previousState !== [this.total, this.isComplete, this.isLoaded, this.error?.message].join();
  }

  /** Return the lines `from` to `to`, which must be in the same chunk. */
  async lines(from, to) {
    const first = from - ((from - 1) % CHUNK_LINES);
    let chunk = this.cache.get(first);
    if (!chunk || (await chunk).length <= to - first) {
      chunk = this.fetchChunk(first);
      chunk.catch(() => this.cache.delete(first));
    }
    this.cache.delete(first);
    this.cache.set(first, chunk);
    if (this.cache.size > CACHED_CHUNKS_MAX) this.cache.delete(this.cache.keys().next().value);
    return (await chunk).slice(from - first, to - first + 1);
  }

  /** Fetch a chunk, with null for other jobs' lines. Very long lines can make this take several requests. */
  async fetchChunk(first) {
    const lines = [];
    let response;
    do {
      response = await this.fetchLines(first + lines.length, CHUNK_LINES - lines.length);
      lines.push(...response.lines.map((line) => stripJobPrefix(line.slice(0, CHARS_MAX), response.prefix)));
    } while (response.lines.length && lines.length < CHUNK_LINES && first + lines.length <= response.total);
    return lines;
  }

  fetchLines(from, count) {
    return get(`${this.path}?${new URLSearchParams({ ...this.attempt, from, count })}`);
  }

  /** Return the numbers of the lines after `after` that contain `text`, as `{matches, more}`. */
  search(text, after) {
    return get(`${this.searchPath}?${new URLSearchParams({ ...this.attempt, text, after })}`);
  }
}
