"""Tests for flaky tests, deployments and timings, on histories that are written directly into the clock."""

from dataclasses import asdict, replace
from pathlib import Path

import pytest

from coterie.cli.render.insights import format_deployments
from coterie.cluster.overview.insights.flaky_tests import RUNS_COMPARED_MAX
from coterie.cluster.overview.insights.timings import JobTimes, build_sample
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.secrets.views import EnvironmentView
from coterie.node.store.blobs.file_blobs import FileBlobs
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Rerun, RunFacts, RunId, Status, Submit
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.authority.approval import Gate
from coterie_protocols.scheduling.finality.run_decisions import NOT_RETRIED
from coterie_protocols.scheduling.tasks.step_records import (
    FailedTest,
    JobSteps,
    JobTests,
    compute_test_id,
    encode_steps,
)
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import EventBuilder, cancel, claim, done, expand, key, release, run_of, spec, submit
from support.service_harness import ServiceHarness

PLAN = plan_workflow("ci.yml", "on: push\njobs: {t: {runs-on: x, steps: [{run: make}]}}", event="push")
FACTS = RunFacts("a/b", "refs/heads/main", workflow="ci.yml")
DEPLOY = replace(spec("t"), environment="live")
GATE = replace(spec("t (...)"), job="t", deferred=True, labels=Gate(("live",), (key(2).peer_id,)).to_labels())


class History:
    """The runs of a branch whose commits are named by consecutive digits."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.events = directory, EventBuilder()
        self.events.join(2)
        self.blobs = FileBlobs(directory / "blobs", 10_000_000)
        self.ops: dict[RunId, Submit] = {}
        self.now_ms = 10_000

    def submit(self, commit: int, tree: str = "", **changes: object) -> RunId:
        head: Json = {"id": str(commit) * 40, "message": f"Add {commit}", "tree_id": tree}
        payload = {"before": str(commit - 1) * 40, "commits": [head], "head_commit": head}
        plan = self.blobs.put(encode_submission(Submission(PLAN, "push", payload, {}, RunMetadata(sha=head["id"]))))
        op = replace(submit(), **{"plan": plan, "facts": FACTS, "event": "push", **changes})
        self.now_ms += 100_000
        self.ops[run := run_of(self.events.write(1, op, time_ms=self.now_ms))] = op
        return run

    def finish(self, run: RunId, status: Status, records: JobSteps | None, queue_s: int = 1, run_s: int = 2) -> RunId:
        task = records.id if records else "t"
        steps = records and self.blobs.put(encode_steps([replace(records, outputs={"unique": run})]))
        result = done(run, self.events.write(2, claim(run, task)), status, task=task)
        started_ms = self.now_ms + 1000 * queue_s
        self.events.write(2, replace(result, steps=steps, started_ms=started_ms, ended_ms=started_ms + 1000 * run_s))
        return run

    def test(self, commit: int, passes: bool, job: str = "t", **changes: object) -> RunId:
        failed = JobTests(0, 1, 0, (FailedTest("s", "n", "", ""),))
        tests = JobTests(1, 0, 0, passed_ids=compute_test_id("s", "n")) if passes else failed
        run = self.submit(commit, **{"tasks": (spec(job),), **changes})
        return self.finish(run, "success" if passes else "failure", JobSteps(job, (), tests=tests))

    def deploy(self, commit: int, status: Status = "success", is_deployment: bool = True, **changes: object) -> RunId:
        records = JobSteps("t", (), environment_url=f"https://v{commit}.test", is_deployment=is_deployment)
        return self.finish(self.submit(commit, tasks=(DEPLOY,), **changes), status, records)

    @property
    def overview(self) -> OverviewService:
        return OverviewService(ServiceHarness(self.directory, self.events, slots=0).service)

    async def judge(self, run: RunId) -> list[tuple[str, bool, str]]:
        tests = (await self.overview.find_test_histories(run)).tests
        return [(test.outcome, test.is_flaky, "".join(past.outcome[0] for past in test.history)) for test in tests]


@pytest.fixture
def history(tmp_path: Path) -> History:
    return History(tmp_path)


async def test_a_test_is_flaky_if_a_rerun_passes(history: History) -> None:
    green = history.test(1, True)
    failed = history.test(2, False)
    assert await history.judge(failed) == [("failed", False, "fp")]
    rerun = history.test(2, True, rerun=Rerun(failed, 2))
    assert await history.judge(failed) == [("failed", True, "pfp")]
    assert await history.judge(rerun) == [("passed", True, "pfp")]
    assert await history.judge(history.test(3, False)) == [("failed", True, "fpfp")]
    assert await history.judge(green) == []


async def test_another_commit_with_the_same_tree_counts(history: History) -> None:
    history.test(1, True, tree="same")
    assert await history.judge(history.test(2, False, tree="same")) == [("failed", True, "fp")]


@pytest.mark.parametrize(
    "changes",
    [
        {"job": "t (other)"},
        {"inputs": {"mode": "fast"}},
        {"event": "pull_request_target"},
        {"facts": replace(FACTS, untrusted="fork")},
        {"facts": replace(FACTS, is_trial=True)},
        {"facts": replace(FACTS, repository="other/a/b")},
        {"facts": replace(FACTS, workflow="other.yml")},
    ],
)
async def test_forks_and_other_unlike_runs_do_not_mark_a_test(history: History, changes: dict[str, object]) -> None:
    history.test(1, True, **changes)
    expected = "fp" if "inputs" in changes else "f"
    assert await history.judge(history.test(1, False)) == [("failed", False, expected)]


async def test_forks_cannot_displace_the_evidence(history: History) -> None:
    history.test(1, True)
    for _ in range(RUNS_COMPARED_MAX + 1):
        history.test(2, True, facts=replace(FACTS, untrusted="fork"))
    assert await history.judge(history.test(1, False)) == [("failed", True, "fp")]


async def test_the_current_deployment_is_the_last_success(history: History) -> None:
    first, second, failed = history.deploy(1), history.deploy(2), history.deploy(3, "failure")
    history.finish(history.submit(4, tasks=(DEPLOY,)), "skipped", None)
    history.finish(history.submit(5, tasks=(DEPLOY,)), "failure", None)  # denied by the environment's rules
    history.deploy(6, is_deployment=False)
    history.deploy(7, facts=replace(FACTS, repository="other/a/b"))
    [live] = (await history.overview.list_deployments("A/b")).environments
    assert [item.run for item in live.history] == [failed, second, first]
    assert (live.current.run, live.current.url, live.current.commit.title) == (second, "https://v2.test", "Add 2")
    rollback = history.deploy(1, rerun=Rerun(first, 2, job="t"))
    [live] = (await history.overview.list_deployments("a/b")).environments
    assert (live.current.run, live.current.commit.title) == (rollback, "Add 1")
    assert (await history.overview.list_deployments("b")).environments == ()


async def test_a_wrong_system_time_does_not_change_the_current_deployment(history: History) -> None:
    history.finish(history.submit(1, tasks=(DEPLOY,)), "success", JobSteps("t", ()), queue_s=3 * 3600)
    second = history.deploy(2)
    [live] = (await history.overview.list_deployments("a/b")).environments
    assert live.current.run == second


async def test_grants_order_late_results(history: History, monkeypatch: pytest.MonkeyPatch) -> None:
    newer, late, unprotected = history.deploy(2), history.deploy(1), history.deploy(3)
    monkeypatch.setattr(RunQueries, "get_grant_position", lambda _, run, __: {late: 1, newer: 2}.get(run.id))
    [live] = (await history.overview.list_deployments("a/b")).environments
    assert [item.run for item in live.history] == [unprotected, newer, late]


async def test_a_fork_cannot_claim_a_deployment(history: History) -> None:
    own = history.deploy(1)
    history.deploy(2, facts=replace(FACTS, untrusted="fork"))
    [live] = (await history.overview.list_deployments("a/b")).environments
    assert [item.run for item in live.history] == [own]


async def test_a_deployment_whose_machine_was_lost_is_listed_as_interrupted(history: History) -> None:
    def start(commit: int, **changes: object) -> tuple[RunId, Event]:
        run = history.submit(commit, tasks=(DEPLOY, spec("other")), **changes)
        return run, history.events.write(2, claim(run), time_ms=history.now_ms)

    def abandon(run: RunId, claimed: Event) -> RunId:
        result = replace(done(run, claimed, "failure"), ended_ms=0, reason=f"the daemon was killed; {NOT_RETRIED}")
        history.events.write(2, result, time_ms=history.now_ms)
        return run

    good, killed = history.deploy(1), abandon(*start(2))
    abandon(*start(2, rerun=Rerun(killed, 2, job="other")))  # it only keeps that result
    vanished, _ = start(3)
    unstarted, claimed = start(4)
    history.events.write(2, replace(release(unstarted, claimed), unstarted=True))
    history.events.write(1, cancel(vanished), cancel(unstarted))
    start(5)  # still running
    view = await history.overview.list_deployments("a/b")
    [live] = view.environments
    listed = [(item.run, item.status, item.is_interrupted) for item in live.history]
    assert listed == [(vanished, "cancelled", True), (killed, "failure", True), (good, "success", False)]
    assert live.current.run == good
    assert live.interrupted.run == vanished
    _, warning, *lines = format_deployments(asdict(view))
    assert live.interrupted.machine
    assert f"was interrupted on {live.interrupted.machine}" in warning
    assert ["may be incomplete" in line for line in lines] == [True, True, False]
    [detail] = (await history.overview.list_details([], ["a/b"])).repositories
    assert detail.interrupted == {"live": live.interrupted.machine}


async def test_jobs_that_run_together_are_deployments_too(tmp_path: Path) -> None:
    text = """
on: push
jobs:
  build: {runs-on: ubuntu-latest, environment: {name: keys, deployment: false}, steps: [{run: 'true'}]}
  ship: {runs-on: ubuntu-latest, environment: {name: Live, url: 'https://shop.test/'}, steps: [{run: 'true'}]}
  never: {if: false, runs-on: ubuntu-latest, environment: skipped, steps: [{run: 'true'}]}
  denied: {runs-on: ubuntu-latest, environment: closed, steps: [{run: 'true'}]}
"""
    node = ServiceHarness(tmp_path, runs_steps=True)
    async with node.peer_harness.start():
        node.service.environments.set(EnvironmentView("closed", "", ("other",), (), ()))
        request = SubmitRequest("ci.yml", text, "push", placement="run", git=RunMetadata(origin="a/b"))
        await node.wait_for_status((await node.service.submit(request)).run, "failure")
        [live] = (await OverviewService(node.service).list_deployments("a/b")).environments
    assert (live.environment, live.current.job, live.current.url) == ("live", "", "https://shop.test/")


@pytest.mark.parametrize(
    ("commit", "expected"),
    [(5, ("54", True, False)), (3, ("", True, False)), (1, ("32", True, True)), (7, ("7", False, False))],
)
async def test_an_approval_lists_the_commits_since_the_last_deployment(
    history: History, commit: int, expected: tuple[object, ...]
) -> None:
    for number in range(1, 6):
        history.deploy(number, "success" if number <= 3 else "failure")
    run = history.submit(commit, tasks=(GATE,))
    [pending] = (await history.overview.list_pending_deployments(run)).environments
    assert ("".join(item.sha[0] for item in pending.commits), pending.is_complete, pending.is_rollback) == expected


async def test_a_waiting_deployment_is_listed_apart_from_the_history(history: History) -> None:
    deployed, run = history.deploy(1), history.submit(2, tasks=(GATE, spec("test")))
    history.submit(3, tasks=(spec("test"), replace(DEPLOY, needs=("test",))))
    history.submit(4, tasks=(GATE,), facts=replace(FACTS, repository="a/other"))
    history.events.write(1, cancel(history.submit(5, tasks=(GATE,))))
    view = await history.overview.list_deployments("a/b")
    assert [item.run for item in view.environments[0].history] == [deployed]
    assert [(item.run, item.environments) for item in view.waiting] == [(run, ("live",))]
    assert "to live, 2222222 main: waiting for approval" in list(format_deployments(asdict(view)))[1]


async def test_timings_leave_out_the_wait_for_approval(history: History) -> None:
    for run_s in (2, 8):
        run = history.submit(1, tasks=(GATE,))
        approval = history.events.write(2, claim(run, GATE.id))
        history.now_ms += 3_600_000
        result = replace(done(run, approval, task=GATE.id), started_ms=history.now_ms, ended_ms=history.now_ms)
        history.events.write(2, expand(run, approval, DEPLOY, task=GATE.id), result)
        history.finish(run, "success", JobSteps("t", ()), queue_s=3, run_s=run_s)
    [workflow] = (await history.overview.measure_timings("a/b")).workflows
    for trend in (workflow.total, *workflow.jobs):
        assert (trend.queue_s, trend.run_s, trend.earlier_queue_s, trend.earlier_run_s) == (3, 8, 3, 2)
    assert [job.name for job in workflow.jobs] == ["t"]
    [summary] = (await history.overview.summarize_repositories([])).repositories
    assert [duration.seconds for duration in summary.durations] == [5, 11]


async def test_timings_follow_a_job_under_its_newest_name(history: History) -> None:
    for name in ("Old", "New"):
        history.finish(history.submit(1, tasks=(replace(spec("t"), name=name),)), "success", JobSteps("t", ()))
    [workflow] = (await history.overview.measure_timings("a/b")).workflows
    assert [(job.name, len(job.samples)) for job in workflow.jobs] == [("New", 2)]


def test_parallel_jobs_count_once() -> None:
    jobs = [JobTimes("a", 0, 1000, 5000), JobTimes("b", 0, 3000, 6000), JobTimes("c", 90_000, 92_000, 93_000)]
    sample = build_sample("run", jobs)
    assert (sample.queue_s, sample.run_s) == (3, 6)
