"""Text for failed and flaky tests, deployments and timings. The commands and the MCP server share it."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from coterie.cli.render.formatting import format_age, format_count, format_duration, map_job_names, shorten_run_id
from coterie.cli.render.terminal_text import flatten_line
from coterie.client.calls.client import Client
from coterie.client.calls.connection import quote_segment
from coterie.formats.documents import (
    CommitDocument,
    DeploymentDocument,
    DeploymentsDocument,
    HistoryDocument,
    JobStepsDocument,
    PendingDeploymentDocument,
    PendingDeploymentsDocument,
    RunDocument,
    TimingsDocument,
    TrendDocument,
)

TESTS_SHOWN: Final = 10
MESSAGE_LINES_SHOWN: Final = 3


def fetch_test_histories(client: Client, run: RunDocument, jobs: Sequence[JobStepsDocument]) -> list[HistoryDocument]:
    """Return the histories of a run's failed and flaky tests. Local runs have none."""
    if "folder" not in run and any(job["tests"] for job in jobs):
        return client.test_histories(run["run"])["tests"]
    return []


def fetch_pending_deployments(client: Client, run: RunDocument) -> list[PendingDeploymentDocument]:
    """Return what the approvals that a run is waiting for would deploy."""
    if any(job.get("approvers") for job in run["jobs"]):
        document: PendingDeploymentsDocument = client.get(f"/v1/runs/{quote_segment(run['run'])}/pending-deployments")
        return document["environments"]
    return []


def format_tests(run: RunDocument, jobs: Sequence[JobStepsDocument], histories: Sequence[HistoryDocument]) -> list[str]:
    """Return the failed tests of each job with their messages, and the flaky tests that passed."""
    names = map_job_names(run)
    lines = (
        line
        for job in jobs
        for line in _format_job_tests(
            job,
            names.get(job["id"], job["id"]),
            {(test["suite"], test["name"]): test for test in histories if test["job"] == job["id"]},
        )
    )
    return list(map(flatten_line, lines))


def _format_job_tests(
    job: JobStepsDocument, name: str, histories: Mapping[tuple[str, str], HistoryDocument]
) -> Iterator[str]:
    flaky = [test for test in histories.values() if test["outcome"] == "passed"]
    if not (tests := job["tests"]) or not (tests["failed"] or tests["problem"] or flaky):
        return
    problem = f"; {tests['problem']}" if tests["problem"] else ""
    yield f"{name}: {format_count(tests['failed'], 'test')} failed, {tests['passed']:,} passed{problem}"
    for test in (shown := tests["failures"][:TESTS_SHOWN]):
        yield f"  ✗ {_name_test(test['suite'], test['name'], histories.get((test['suite'], test['name'])))}"
        yield from (f"      {line}" for line in test["message"].splitlines()[:MESSAGE_LINES_SHOWN])
    if tests["failed"] > len(shown):
        yield f"  … and {tests['failed'] - len(shown):,} more"
    yield from (f"  ✓ {_name_test(test['suite'], test['name'], test)}" for test in flaky[:TESTS_SHOWN])


def _name_test(suite: str, name: str, history: HistoryDocument | None) -> str:
    outcomes = [past["outcome"] for past in history["history"]] if history else []
    label = "flaky: " if history and history["is_flaky"] else ""
    record = f" ({label}failed {outcomes.count('failed')} of {len(outcomes)} recent runs)" if len(outcomes) > 1 else ""
    return f"{suite}{' > ' if suite else ''}{name}{record}"


def format_pending_deployments(environments: Sequence[PendingDeploymentDocument]) -> Iterator[str]:
    """Yield the commits that an approval would add to each environment, or remove from it."""
    for pending in environments:
        name, current, commits = flatten_line(pending["environment"]), pending["current"], pending["commits"]
        if newer := pending["overtaken_by"]:
            yield flatten_line(f"{name}: run {shorten_run_id(newer)} is newer and has already started deploying")
            yield "  this job will be cancelled even if it is approved; only a rerun rolls back"
            continue
        yield from _warn_about_interruption(name, pending["interrupted"])
        if current is None:
            yield f"{name} has no earlier deployment"
            continue
        count = format_count(len(commits), "commit" if pending["is_complete"] else "known commit")
        change = "rolls back" if pending["is_rollback"] else "adds"
        yield flatten_line(f"{name} is at {current['commit']['sha'][:7]}; this {change} {count}")
        yield from (f"  {_format_commit(commit)}" for commit in commits)
        if not pending["is_complete"]:
            yield flatten_line(f"  there may be other changes {pending['compare_url']}".rstrip())


def format_deployments(document: DeploymentsDocument) -> Iterator[str]:
    """Yield the deployments that are waiting, and each environment's current deployment and history."""
    if waiting := document["waiting"]:
        yield "waiting to deploy:"
    for item in waiting:
        job, source = f"{shorten_run_id(item['run'])} {item['job_name']}", f"{item['commit']['sha'][:7]} {item['ref']}"
        subject = ", ".join(filter(None, (f"{job} to {' and '.join(item['environments'])}", source.strip())))
        yield f"  {flatten_line(subject)}: {flatten_line(item['reason'])}"
    for environment in document["environments"]:
        current = environment["current"]
        state = f"{_format_commit(current['commit'])}  {current['url']}" if current else "no successful deployment"
        yield flatten_line(f"{environment['environment']}: {state}".rstrip())
        yield from _warn_about_interruption(environment["environment"], environment["interrupted"])
        older = [current] if current and current not in environment["history"] else []
        yield from (f"  {_format_deployment(item)}" for item in (*environment["history"], *older))
    if not document["environments"]:
        yield flatten_line(f"no job of {document['repository']} has deployed to an environment")


def _warn_about_interruption(environment: str, deployment: DeploymentDocument | None) -> Iterator[str]:
    if deployment is not None:
        event = f"a deployment of {deployment['commit']['sha'][:7]} was interrupted on {deployment['machine']}"
        yield flatten_line(f"warning: {event}, so {environment} may be partly changed")


def _format_deployment(deployment: DeploymentDocument) -> str:
    parts = (
        f"{shorten_run_id(deployment['run'])} {deployment['job'] or 'all jobs'}: {deployment['status']}",
        "interrupted and may be incomplete" if deployment["is_interrupted"] else "",
        f"on {deployment['machine']}" if deployment["is_interrupted"] and "machine" in deployment else "",
        format_age(deployment["ended_at"]),
        f"{deployment['commit']['sha'][:7]} {deployment['ref']}".strip(),
        "with uncommitted changes" if deployment["is_trial"] else "",
        deployment["requested_by"] and f"requested by {deployment['requested_by']}",
        deployment["approval"],
    )
    return flatten_line(", ".join(filter(None, parts)))


def _format_commit(commit: CommitDocument) -> str:
    author = f" ({commit['author']})" if commit["author"] else ""
    return flatten_line(f"{commit['sha'][:7]} {commit['title']}".strip() + author)


def list_timing_rows(document: TimingsDocument) -> list[list[str]]:
    """Return the name, queue time, run time and number of runs of each workflow, followed by its jobs."""
    return [
        _format_trend(trend, "" if trend is workflow["total"] else "  ")
        for workflow in document["workflows"]
        for trend in (workflow["total"], *workflow["jobs"])
    ]


def _format_trend(trend: TrendDocument, indent: str) -> list[str]:
    times = ((trend["queue_s"], trend["earlier_queue_s"]), (trend["run_s"], trend["earlier_run_s"]))
    cells = (format_duration(now) + ("" if was is None else f" (was {format_duration(was)})") for now, was in times)
    return [indent + flatten_line(trend["name"]), *cells, str(len(trend["samples"]))]
