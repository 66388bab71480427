// Pure functions that parse a log line: detect its kind, turn ANSI colors into CSS classes, and strip all other control
// sequences.

const TIME = /^\d{4}-\d\d-\d\dT(\d\d:\d\d:\d\d\.\d{3})Z ?/;
const TIME_CHARS = "2026-11-21T14:31:00.123Z ".length;
// In a log shared by several jobs, a job name may precede the marker.
const MARKER = /^((?:[^|]{1,200} \| )?)##\[(error|warning|notice|debug|group|endgroup|command)\]/;
// In order: colors; window titles and hyperlinks; cursor movements; other escape sequences; and non-printing
// characters, including bidirectional overrides.
const CONTROL_SEQUENCES = new RegExp(
  [
    "\\x1b\\[([0-9;:]*)m", "\\x1b[\\]PX^_][^\\x07\\x1b]*(?:\\x07|\\x1b\\\\)?", "\\x1b\\[[0-?]*[ -/]*[@-~]?",
    "\\x1b[ -/]*[0-~]?", "[\\x00-\\x08\\x0b-\\x1f\\x7f-\\x9f\\u202a-\\u202e\\u2066-\\u2069]",
  ].join("|"),
  "g",
);
const URL_PATTERN = /https?:\/\/[^\s<>"'`\x1b]*[^\s<>"'`\x1b.,;:!?)\]}]/g;
const COLOR_NAMES = ["black", "red", "green", "yellow", "blue", "magenta", "cyan", "white"];
export const CHARS_MAX = 4000;
const HIGHLIGHTS_MAX = 50;

/** Parse a stored line into `{time, kind, parts, omittedChars}`. */
export function parseLine(stored, charsMax = CHARS_MAX) {
  const time = TIME.exec(stored);
  let text = time ? stored.slice(time[0].length) : stored;
  const marker = MARKER.exec(text);
  if (marker) text = marker[1] + text.slice(marker[0].length);
  const omittedChars = Math.max(0, text.length - charsMax);
  return { time: time?.[1] ?? "", kind: marker?.[2] ?? "", parts: splitIntoParts(applyCarriageReturns(text.slice(0, charsMax))), omittedChars };
}

/** Remove the job's `prefix` from a line of a shared log. Return null if the line belongs to another job. */
export function stripJobPrefix(stored, prefix) {
  if (!prefix) return stored;
  return stored.startsWith(prefix, TIME_CHARS) ? stored.slice(0, TIME_CHARS) + stored.slice(TIME_CHARS + prefix.length) : null;
}

/** Return a line's text without timestamp and colors. */
export const toPlainText = (stored) => parseLine(stored, Infinity).parts.map((part) => part.text).join("");

/** Keep only the text after the last carriage return, as a terminal would for a progress bar. */
const applyCarriageReturns = (text) => (text.includes("\r") ? text.replace(/\r+$/, "").split("\r").at(-1) : text);

/** Split text into `[{text, classes, href}]`. */
function splitIntoParts(text) {
  const parts = [];
  let style = {};
  let offset = 0;
  for (const command of text.matchAll(CONTROL_SEQUENCES)) {
    appendParts(parts, text.slice(offset, command.index), style);
    if (command[1] !== undefined) style = applySgr(style, command[1]);
    offset = command.index + command[0].length;
  }
  appendParts(parts, text.slice(offset), style);
  return parts;
}

function appendParts(parts, text, style) {
  const classes = Object.values(style).join(" ");
  let offset = 0;
  for (const url of text.matchAll(URL_PATTERN)) {
    if (url.index > offset) parts.push({ text: text.slice(offset, url.index), classes, href: null });
    parts.push({ text: url[0], classes, href: url[0] });
    offset = url.index + url[0].length;
  }
  if (offset < text.length) parts.push({ text: text.slice(offset), classes, href: null });
}

/** Return the style that results from an ECMA-48 SGR sequence such as `1;31`. */
function applySgr(style, command) {
  const codes = command.split(/[;:]/).map(Number);
  let next = { ...style };
  while (codes.length) {
    const code = codes.shift();
    if (code === 0) next = {};
    else if (code === 1) next.weight = "bold";
    else if (code === 2) next.weight = "dim";
    else if (code === 22) delete next.weight;
    else if (code === 3) next.slant = "italic";
    else if (code === 23) delete next.slant;
    else if (code === 4) next.line = "underlined";
    else if (code === 24) delete next.line;
    else if (code === 7) next.inverse = "inverse";
    else if (code === 27) delete next.inverse;
    else if (code === 39) delete next.ink;
    else if (code === 49) delete next.paper;
    else if (code === 38 || code === 48) setColor(next, code === 38 ? "ink" : "paper", parseExtendedColor(codes));
    else if (code >= 30 && code <= 37) setColor(next, "ink", code - 30);
    else if (code >= 40 && code <= 47) setColor(next, "paper", code - 40);
    else if (code >= 90 && code <= 97) setColor(next, "ink", code - 90);
    else if (code >= 100 && code <= 107) setColor(next, "paper", code - 100);
  }
  return next;
}

function setColor(style, property, number) {
  if (number === null) delete style[property];
  else style[property] = `${property}-${COLOR_NAMES[number]}`;
}

/** Map a 256-color or RGB value to the nearest of the eight colors that are readable in both themes. */
function parseExtendedColor(codes) {
  const kind = codes.shift();
  if (kind === 5) {
    const number = codes.shift() ?? 0;
    if (number < 16) return number % 8;
    if (number >= 232) return null;
    const cube = number - 16;
    return findNearestColor([Math.floor(cube / 36), Math.floor(cube / 6) % 6, cube % 6].map((channel) => channel / 5));
  }
  return kind === 2 ? findNearestColor(codes.splice(0, 3).map((channel) => channel / 255)) : null;
}

function findNearestColor(channels) {
  const brightest = Math.max(...channels);
  if (brightest - Math.min(...channels) < 0.15) return null; // gray: use the theme's default color
  return channels.reduce((number, channel, bit) => number + (channel > brightest * 0.6 ? 2 ** bit : 0), 0);
}

/** Return the parts, split so that case-insensitive matches of `searchText` are highlighted. */
export function highlight(parts, searchText) {
  if (!searchText) return parts;
  const lowerText = parts.map((part) => part.text).join("").toLowerCase();
  const matches = [];
  for (let offset = lowerText.indexOf(searchText); offset >= 0 && matches.length < HIGHLIGHTS_MAX; offset = lowerText.indexOf(searchText, offset + searchText.length)) {
    matches.push(offset);
  }
  if (!matches.length) return parts;
  const boundaries = matches.flatMap((offset) => [offset, offset + searchText.length]);
  const result = [];
  let start = 0;
  for (const part of parts) {
    const end = start + part.text.length;
    const offsets = [start, ...boundaries.filter((boundary) => boundary > start && boundary < end), end];
    for (let i = 1; i < offsets.length; i++) {
      const isHighlighted = matches.some((offset) => offsets[i - 1] >= offset && offsets[i - 1] < offset + searchText.length);
      result.push({ ...part, text: part.text.slice(offsets[i - 1] - start, offsets[i] - start), isHighlighted });
    }
    start = end;
  }
  return result;
}
