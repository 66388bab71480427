// A run's failed and flaky tests, from the JUnit reports of its jobs.

import { useLiveQuery } from "../api.js";
import { ShowMore, StatusIcon, buildJobPath, formatCount, html, useState } from "../components.js";
import { LINK } from "../router.js";

const VISIBLE_TESTS_MAX = 5;
const VISIBLE_JOBS_MAX = 5;
const VISIBLE_HISTORY_MAX = 10;

/** `tests` has the results of the jobs that wrote reports, by job ID. */
export function Tests({ run, tests }) {
  const [showAll, setShowAll] = useState(false);
  const { data } = useLiveQuery(tests.size && !LINK ? `/v1/runs/${run.run}/tests` : null, (change) => change.runs.includes(run.run));
  if (!tests.size) return null;
  const histories = Map.groupBy(data?.tests ?? [], (test) => test.job);
  const notable = [...tests].filter(([id, results]) => results.failed || results.problem || histories.has(id));
  const visible = showAll ? notable : notable.slice(0, VISIBLE_JOBS_MAX);
  const sum = (key) => [...tests.values()].reduce((total, results) => total + results[key], 0).toLocaleString("en");
  return html`<section class="tests" aria-labelledby="tests">
    <h2 id="tests">Tests<span class="number">${sum("failed")} failed, ${sum("passed")} passed, ${sum("skipped")} skipped</span></h2>
    ${visible.map(([id, results]) => html`<${JobTests} key=${id} run=${run} id=${id} results=${results} histories=${histories.get(id) ?? []} />`)}
    <${ShowMore} remaining=${notable.length - visible.length} onPress=${() => setShowAll(true)} />
    ${data?.is_complete === false ? html`<p class="quiet-text">The history lacks results that no reachable machine has.</p>` : null}
  </section>`;
}

function JobTests({ run, id, results, histories }) {
  const [showAll, setShowAll] = useState(false);
  const findHistory = (test) => histories.find(({ suite, name }) => suite === test.suite && name === test.name);
  const all = [...results.failures.map((test) => ({ outcome: "failed", ...findHistory(test), ...test })), ...histories.filter((test) => test.outcome === "passed")];
  const visible = showAll ? all : all.slice(0, VISIBLE_TESTS_MAX);
  const unlisted = results.failed - results.failures.length;
  return html`<article>
    <h3><a href=${buildJobPath(run.run, id)}>${run.jobs.find((job) => job.id === id)?.name || id}</a></h3>
    ${results.problem ? html`<p class="notice">${results.problem}</p>` : null}
    <ul>${visible.map((test, index) => html`<${Test} key=${index} ...${test} />`)}</ul>
    <${ShowMore} remaining=${all.length - visible.length} onPress=${() => setShowAll(true)} />
    ${unlisted > 0 ? html`<p class="quiet-text">The log has ${formatCount(unlisted, "more failed test")}.</p>` : null}
  </article>`;
}

const getIcon = (outcome) => (outcome === "failed" ? "failure" : "success");

function Test({ suite, name, outcome, message, details, is_flaky: isFlaky, history = [] }) {
  const failures = history.filter((past) => past.outcome === "failed").length;
  return html`<li class="item">
    <p><${StatusIcon} kind=${getIcon(outcome)} /><span class="unseen">${outcome}: </span> <b>${name}</b> <span class="quiet-text">${suite}</span>
      ${isFlaky ? html` <span class="flaky" title="It has both passed and failed for the same source tree">flaky</span>` : null}</p>
    <div class="inset">
      ${message ? html`<p class="message">${message}</p>` : null}
      ${history.length > 1 ? html`<p class="history"><span class="quiet-text">Failed ${failures} of ${history.length} recent runs, newest first:</span>
        ${history.slice(0, VISIBLE_HISTORY_MAX).map((past) => html`<a key=${past.run} href=${buildJobPath(past.run)}
          aria-label="${past.outcome} at commit ${past.commit.slice(0, 7)}" title=${past.commit.slice(0, 7)}><${StatusIcon} kind=${getIcon(past.outcome)} /></a>`)}</p>` : null}
      ${details ? html`<details><summary>Details</summary><pre tabindex="0">${details}</pre></details>` : null}
    </div>
  </li>`;
}
