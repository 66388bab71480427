// The application shell: header, navigation and the route table.

import { ApiError, prefetch, initSession, useConnection, useLiveQuery } from "./api.js";
import { IS_REMOTE, LINK, getLocation, restoreScroll, installRouter, useLocation } from "./router.js";
import { RemoteHeader, RemoteSignedOut } from "./account.js";
import { Command, ErrorMessage, html, render, useEffect, useRef, useState } from "./components.js";

// Pages are loaded lazily and receive their pattern's named groups as props. A page without a name sets its own title.
const PAGES = [
  { pattern: /^\/$/, name: "Home", load: () => import("./home.js"), prefetchPaths: ["/v1/home", "/v1/home/approvals"] },
  { pattern: /^\/repositories\/(?<repository>.+)$/, name: "Repository", parentTab: "/", load: () => import("./repository.js") },
  { pattern: /^\/now$/, name: "Now", load: () => import("./now.js"), prefetchPaths: ["/v1/now"] },
  { pattern: /^\/runs$/, name: "Runs", load: () => import("./runs.js") },
  { pattern: /^\/runs\/(?<run>[^/]+)(?:\/jobs\/(?<job>.+))?$/, name: "", parentTab: "/runs", load: loadRun },
  { pattern: /^\/deployments$/, name: "Deployments", parentTab: "/", load: () => import("./deployments.js") },
  { pattern: /^\/timings$/, name: "Timings", parentTab: "/", load: () => import("./timings.js") },
  { pattern: /^\/machines$/, name: "Machines", load: () => import("./machines.js") },
  { pattern: /^\/schedules$/, name: "Schedules", load: () => import("./schedules.js") },
  { pattern: /^\/executions$/, name: "Executions", load: () => import("./executions.js") },
  { pattern: /^\/executions\/(?<execution>[^/]+)$/, name: "Execution", parentTab: "/executions", load: () => import("./execution.js") },
  { pattern: /^\/health$/, name: "Health", load: () => import("./health.js") },
];
const TABS = [
  ["/", "Home"], ["/now", "Now"], ["/runs", "Runs"], ["/machines", "Machines"],
  ["/schedules", "Schedules"], ["/executions", "Executions"], ["/health", "Health"],
];
const LOCAL_TABS = ["/now", "/machines", "/executions", "/health"]; // these are about machines
const isAvailable = (path) => !IS_REMOTE || !LOCAL_TABS.some((tab) => path.startsWith(tab));

async function loadRun() {
  const { RunPage } = await import("./run.js");
  return { Page: ({ run, job, hash }) => html`<${RunPage} key=${run} run=${run} job=${job} line=${parseLineNumber(hash)} />` };
}

/** Return the line number in a hash such as `#L120`, or null. */
function parseLineNumber(hash) {
  const match = /^#L(\d+)/.exec(hash);
  return match ? Number(match[1]) : null;
}

function matchRoute(path) {
  for (const page of PAGES) {
    const match = page.pattern.exec(path);
    if (match && isAvailable(path)) {
      const names = Object.entries(match.groups ?? {}).map(([name, text]) => [name, text && decodeParam(text)]);
      return { page, params: Object.fromEntries(names) };
    }
  }
  return { page: null, params: {} };
}

function decodeParam(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text; // malformed, probably typed by hand; the daemon will report it as not found
  }
}

function App() {
  const { path, query, hash } = useLocation();
  const { signedIn, connected } = useConnection();
  const main = useRef(null);
  const { page, params } = matchRoute(path);
  useFocusOnNewPage(main, path);
  return html`
    <a class="skip" href="#main" onClick=${(event) => (event.preventDefault(), main.current.focus())}>Skip to content</a>
    <${IS_REMOTE ? RemoteHeader : Header} path=${page?.parentTab ?? path} name=${page?.name ?? "Not found"} signedIn=${signedIn}
      tabs=${LINK || !signedIn ? [] : TABS.filter(([to]) => isAvailable(to))} />
    <main id="main" ref=${main} tabindex="-1">
      ${signedIn && !connected ? html`<${DisconnectedNotice} />` : null}
      ${!signedIn
        ? html`<${IS_REMOTE ? RemoteSignedOut : SignedOut} />`
        : page
          ? html`<${LazyPage} key=${page.pattern} page=${page} params=${{ ...params, query, hash }} />`
          : html`<h1>Page not found</h1><p>Go to the <a href="/">repositories</a>.</p>`}
    </main>`;
}

function Header({ path, name, signedIn }) {
  const { data } = useLiveQuery(signedIn ? "/v1/status" : null, (change) => change.coterie);
  const { data: registered } = useLiveQuery(signedIn ? "/v1/registrations" : null, (change) => change.coterie);
  const { data: engine } = useLiveQuery(signedIn ? "/v1/executions?limit=1" : null, (change) => change.executions.length > 0);
  const isEmpty = { "/schedules": !registered?.registrations.length, "/executions": !engine?.executions.length };
  useEffect(() => {
    if (name) document.title = `${name} · ${data?.coterie_name || "Coterie"}`;
  }, [name, data?.coterie_name]);
  return html`<header>
    <nav aria-label="Pages">
      ${TABS.filter(([to]) => to === path || !isEmpty[to]).map(([to, name]) => html`<a key=${to} href=${to} aria-current=${to === path ? "page" : null}>${name}</a>`)}
    </nav>
    <p class="coterie"><b>${data?.coterie_name}</b> <span class="quiet-text">${data ? `viewed from ${data.name}` : ""}</span></p>
  </header>`;
}

const DisconnectedNotice = () =>
  html`<p class="notice" role="status">
    The daemon is not responding. Retrying automatically${IS_REMOTE ? "" : html`; if it was restarted, run <code>coterie dashboard</code>`}.
  </p>`;

function LazyPage({ page, params }) {
  const [loaded, setLoaded] = useState({});
  useEffect(() => {
    page.load().then(setLoaded, (error) => {
      console.error(error);
      setLoaded({ error: new ApiError("cannot load this page", "reload it; the daemon may have been upgraded") });
    });
  }, [page]);
  useEffect(() => {
    if (loaded.Page) restoreScroll();
  }, [loaded]);
  if (loaded.error) return html`<${ErrorMessage} error=${loaded.error} />`;
  return loaded.Page ? html`<${loaded.Page} ...${params} />` : null;
}

function SignedOut() {
  return html`<section class="signed-out">
    <h1>Sign in</h1>
    <p>To sign in, run this command on the daemon's machine and open the URL that it prints:</p>
    <${Command} text="coterie dashboard" />
  </section>`;
}

/** Move keyboard and screen reader focus to the main content after navigation, but not on the initial load. */
function useFocusOnNewPage(main, path) {
  const previousPath = useRef(path);
  useEffect(() => {
    if (previousPath.current === path) return;
    previousPath.current = path;
    main.current.focus({ preventScroll: true });
  }, [path]);
}

installRouter();
await initSession();
prefetch(matchRoute(getLocation().path).page?.prefetchPaths ?? []);
render(html`<${App} />`, document.getElementById("app"));
