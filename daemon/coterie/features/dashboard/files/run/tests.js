// A run's failed and flaky tests, from the JUnit reports of its jobs. The shards of a suite share one list.

import { useLiveQuery } from "../api.js";
import { Duration, ShowMore, StatusIcon, buildJobPath, formatCount, html, useState } from "../components.js";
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
  const jobs = [...tests].map(([id, results]) => ({ ...run.jobs.find((job) => job.id === id), id, results, histories: histories.get(id) ?? [] }));
  const suites = [...Map.groupBy(jobs, (job) => job.results.suite || job).values()];
  const notable = suites.filter((shards) => shards.length > 1 || shards[0].results.failed || shards[0].results.problem || shards[0].histories.length);
  const visible = showAll ? notable : notable.slice(0, VISIBLE_JOBS_MAX);
  const sum = (key) => [...tests.values()].reduce((total, results) => total + results[key], 0).toLocaleString("en");
  return html`<section class="tests" aria-labelledby="tests">
    <h2 id="tests">Tests<span class="number">${sum("failed")} failed, ${sum("passed")} passed, ${sum("skipped")} skipped</span></h2>
    ${visible.map((shards) => html`<${SuiteTests} key=${shards[0].id} run=${run} shards=${shards} />`)}
    <${ShowMore} remaining=${notable.length - visible.length} onPress=${() => setShowAll(true)} />
    ${data?.is_complete === false ? html`<p class="quiet-text">The history lacks results that no reachable machine has.</p>` : null}
  </section>`;
}

/** A job that is not split is its suite's only shard. A new test runs in every shard, but is listed once. */
function SuiteTests({ run, shards }) {
  const [showAll, setShowAll] = useState(false);
  const identify = ({ suite, name }) => JSON.stringify([suite, name]);
  const failed = shards.flatMap(({ results, histories }) =>
    results.failures.map((test) => ({ outcome: "failed", ...histories.find(({ suite, name }) => suite === test.suite && name === test.name), ...test })));
  const flaky = shards.flatMap(({ histories }) => histories.filter((test) => test.outcome === "passed"));
  const all = [...Map.groupBy([...failed, ...flaky], identify).values()].map(([first]) => first);
  const link = (job) => html`<a href=${buildJobPath(run.run, job.id)}>${job.name || job.id}</a>`;
  const visible = showAll ? all : all.slice(0, VISIBLE_TESTS_MAX);
  const unlisted = shards.reduce((total, { results }) => total + results.failed, 0) - failed.length;
  return html`<article>
    <h3>${shards.length > 1 ? `${shards[0].job ?? "Suite"}: ${formatCount(shards.length, "shard")}` : link(shards[0])}</h3>
    ${shards.length > 1 ? shards.map((job) => html`<p key=${job.id} class="shard">${link(job)} <${Duration} from=${job.started_at} to=${job.ended_at} />
      <span class="quiet-text"> for ${formatCount(job.results.passed + job.results.failed, "test")}</span></p>`) : null}
    ${shards.map(({ id, results }) => (results.problem ? html`<p key=${id} class="notice">${results.problem}</p>` : null))}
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
