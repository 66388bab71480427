// Renders Markdown written by a job. Embedded HTML is filtered through an allowlist of elements and attributes, so it
// cannot run scripts, style the page or load resources.

import { html, useEffect, useMemo, useState } from "../components.js";

const ALLOWED_ELEMENTS = new Set(
  `p br hr ul ol li dl dt dd blockquote pre code kbd samp var b strong i em u s del ins sub sup small mark q
  table thead tbody tfoot tr th td caption details summary div span`.split(/\s+/),
);
const DROPPED_ELEMENTS = new Set(["script", "style", "template", "noscript", "iframe", "object", "svg", "math", "title", "textarea", "select"]);
const FIRST_HEADING = 3; // below the page's own headings
const DEPTH_MAX = 100;
const CHARS_MAX = 200_000;
const TAG = /<([a-z][a-z0-9]*)\b((?:"[^"]*"|'[^']*'|[^"'<>])*)>/gi;
const ATTRIBUTE = /\s(?:href|src|alt|align|colspan|rowspan|open|type|checked)(?:\s*=\s*(?:"[^"]*"|'[^']*'|[^\s"']+))?(?=\s|$)/gi;

/** `source` is GitHub Flavored Markdown. */
export function Markdown({ source }) {
  const [marked, setMarked] = useState(null);
  useEffect(() => {
    import("../vendor/marked.js").then((module) => setMarked(() => module.marked));
  }, []);
  const content = useMemo(() => marked && renderChildren(parseHtml(marked.parse(source.slice(0, CHARS_MAX))), 0), [marked, source]);
  return html`<div class="markdown">
    ${content}
    ${source.length > CHARS_MAX ? html`<p class="quiet-text">Truncated: the summary is too long to display.</p>` : null}
  </div>`;
}

/** Parse HTML into an inert document that neither runs scripts nor loads images. */
function parseHtml(text) {
  // Strip event handlers and styles first, because browsers report CSP violations even in an inert document.
  const stripped = text.replace(TAG, (_, name, attributes) => `<${name}${(attributes.match(ATTRIBUTE) ?? []).join("")}>`);
  const { body } = new DOMParser().parseFromString(stripped, "text/html");
  normalizeHeadings(body);
  return body;
}

/** Renumber headings so that no level is skipped, which screen reader navigation relies on. */
function normalizeHeadings(body) {
  let level = FIRST_HEADING - 1;
  for (const heading of body.querySelectorAll("h1, h2, h3, h4, h5, h6")) {
    const requested = Number(heading.localName[1]) + FIRST_HEADING - 1;
    level = Math.min(requested, level + 1, 6);
    heading.level = level;
  }
}

function renderChildren(node, depth) {
  return depth > DEPTH_MAX ? node.textContent : [...node.childNodes].map((child) => renderNode(child, depth + 1));
}

function renderNode(node, depth) {
  if (node.nodeType === Node.TEXT_NODE) return node.data;
  if (node.nodeType !== Node.ELEMENT_NODE) return null;
  const name = node.localName;
  if (DROPPED_ELEMENTS.has(name)) return null;
  if (name === "a") return renderLink(node.getAttribute("href"), renderChildren(node, depth));
  if (name === "img") return renderLink(node.getAttribute("src"), `image: ${node.getAttribute("alt") || "untitled"}`);
  if (name === "input" && node.type === "checkbox") return node.checked ? "☑ " : "☐ ";
  if (node.level) return html`<${`h${node.level}`} class=${name}>${renderChildren(node, depth)}<//>`;
  if (!ALLOWED_ELEMENTS.has(name)) return renderChildren(node, depth);
  return html`<${name} ...${filterAttributes(node, name)}>${renderChildren(node, depth)}<//>`;
}

function filterAttributes(node, name) {
  if (name === "details") return { open: node.hasAttribute("open") };
  if (name !== "td" && name !== "th") return {};
  const align = /right|center/.exec(`${node.getAttribute("align")} ${node.getAttribute("style")}`)?.[0] ?? null;
  return { class: align, colspan: parseSpan(node, "colspan"), rowspan: parseSpan(node, "rowspan") };
}

const parseSpan = (node, name) => Number(node.getAttribute(name)) || null;

/** Render an external link. URLs other than http(s) and mailto are rendered as plain text. */
function renderLink(url, children) {
  const isAllowed = /^(https?:|mailto:)/i.test(url ?? "");
  return isAllowed ? html`<a href=${url} target="_blank" rel="noreferrer nofollow">${children}</a>` : children;
}
