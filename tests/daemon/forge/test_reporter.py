from contextlib import asynccontextmanager
from dataclasses import replace

import trio
import trio.testing

from coterie.cluster.singleton_tasks import STEP_DOWN_S
from coterie.forge.reporting.reporter import (
    RECENT_MS,
    RETRY_S,
    CommitReporter,
    CommitReportingService,
    ReportingSettings,
)
from coterie.forge.responses import ApiError, ApiResponse, RateLimited
from coterie_protocols.clock.ops import Rerun, RunFacts, TriggerKey
from coterie_protocols.errors import UserError
from protocols.builders import EventBuilder, claim, done, run_of, submit
from support.local_singleton_tasks import LocalSingletonTasks
from support.service_harness import ServiceHarness

SHA = "5" * 40
PUSHED = {
    "trigger_key": TriggerKey("acme/app:.github/workflows/ci.yml", f"push/refs/heads/main/{SHA}"),
    "facts": RunFacts("github.com/acme/app", "refs/heads/main"),
}


async def find_no_access(repository_id):
    return None


class FakeSender:
    """Records reports. `errors` lists the errors to raise on the next attempts."""

    def __init__(self, *errors):
        self.errors, self.reports = list(errors), []

    async def send(self, run_report):
        await trio.lowlevel.checkpoint()
        if self.errors:
            raise self.errors.pop(0)
        states = {report.context: report.state for report in run_report.reports}
        self.reports.append((run_report.commit.host, run_report.commit.repository, run_report.commit.sha, states))


@asynccontextmanager
async def run_reporter(harness, sender, later_ms=0, singletons=None):
    async def sender_for(commit):
        await trio.lowlevel.checkpoint()
        return sender

    runs = harness.peer_harness.replica.runs
    wall_ms = lambda: max(run.submission.header.time_ms for run in runs.all) + later_ms  # noqa: E731
    reporter = CommitReporter(
        runs,
        harness.peer_harness.replica.coterie.repositories,
        harness.service,
        harness.peer_harness.peer.changes.watch,
        singletons or LocalSingletonTasks(),
        "report",
        sender_for,
        dict,
        wall_ms=wall_ms,
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reporter.run)
        yield reporter
        nursery.cancel_scope.cancel()


def make_pushed_run(tmp_path, **changes):
    """Create a run for a pushed commit that peer 1 has finished. `changes` override fields of the submission."""
    history = EventBuilder()
    submission = history.write(1, replace(submit(), **PUSHED, **changes))
    claimed = history.write(1, claim(run_of(submission)))
    history.write(1, done(run_of(submission), claimed))
    return history, run_of(submission)


async def test_the_run_of_a_pushed_commit_is_reported_once(tmp_path, autojump_clock):
    history, _ = make_pushed_run(tmp_path)
    sender = FakeSender()
    async with run_reporter(ServiceHarness(tmp_path, history), sender):
        await trio.sleep(600)
    assert sender.reports == [("github.com", "acme/app", SHA, {"coterie: ci.yml / t": "success"})]


async def test_a_failed_report_is_retried(tmp_path, autojump_clock):
    history, run = make_pushed_run(tmp_path)
    sender = FakeSender(ApiError("is down"), RateLimited("too many requests", 1000.0))
    async with run_reporter(ServiceHarness(tmp_path, history), sender) as reporter:
        await trio.sleep(RETRY_S / 2)
        assert reporter.problems == {run: "is down"}
        await trio.sleep(RETRY_S)
        assert reporter.problems == {run: "too many requests"}
        await trio.sleep(900)
        assert not sender.reports
        await trio.sleep(200)
    assert len(sender.reports) == 1
    assert reporter.problems == {}


async def test_a_malformed_token_affects_only_the_report(tmp_path, autojump_clock):
    history, run = make_pushed_run(tmp_path)
    sender = FakeSender(UserError("GH_TOKEN is not a valid token", "copy the token again"))
    async with run_reporter(ServiceHarness(tmp_path, history), sender) as reporter:
        await trio.sleep(RETRY_S / 2)
        assert reporter.problems == {run: "GH_TOKEN is not a valid token"}
        await trio.sleep(RETRY_S)
    assert len(sender.reports) == 1


async def test_an_unusable_proxy_stops_reporting_but_not_the_daemon(tmp_path, monkeypatch):
    monkeypatch.setenv("ALL_PROXY", "socks5://127.0.0.1:1080")
    harness = ServiceHarness(tmp_path)
    run_reporter = CommitReportingService(
        ReportingSettings(("acme",), None),
        harness.peer_harness.peer,
        harness.service,
        LocalSingletonTasks(),
        find_no_access,
    )
    with trio.fail_after(10):
        await run_reporter.run()
    assert run_reporter.problems() == {}


async def test_members_with_different_owners_report_concurrently(tmp_path, monkeypatch):
    monkeypatch.setenv("GH_TOKEN", "two words")  # Causes an error before anything is sent.
    monkeypatch.setattr("coterie.forge.reporting.reporter.RECENT_MS", float("inf"))
    history, run = make_pushed_run(tmp_path)
    harness, singletons = ServiceHarness(tmp_path, history), LocalSingletonTasks()
    others, ours = (
        CommitReportingService(
            ReportingSettings((owner,), None), harness.peer_harness.peer, harness.service, singletons, find_no_access
        )
        for owner in ("bee", "acme")
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(others.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(ours.run)
        await trio.testing.wait_all_tasks_blocked()
        assert (list(others.problems()), list(ours.problems())) == ([], [run])
        nursery.cancel_scope.cancel()


async def test_a_member_with_a_rejected_token_steps_down(tmp_path, autojump_clock):
    history, run = make_pushed_run(tmp_path)
    harness, singletons = ServiceHarness(tmp_path, history), LocalSingletonTasks()
    rejected_sender, sender = FakeSender(*[ApiError("no token", response=ApiResponse(401, ""))] * 100), FakeSender()
    async with run_reporter(harness, rejected_sender, singletons=singletons) as first:
        await trio.testing.wait_all_tasks_blocked()
        async with run_reporter(harness, sender, singletons=singletons):
            await trio.sleep(STEP_DOWN_S)
            assert len(sender.reports) == 1
            assert first.problems == {run: "no token"}
            await trio.sleep(STEP_DOWN_S)
            assert first.problems == {}, "the other member has taken over"


async def test_runs_without_a_push_trigger_are_not_reported(tmp_path, autojump_clock):
    history = EventBuilder()
    history.write(1, replace(submit(), facts=PUSHED["facts"]))
    history.write(1, replace(submit(), trigger_key=TriggerKey("acme/app:ci.yml", "schedule/0 5 * * */1")))
    sender = FakeSender()
    async with run_reporter(ServiceHarness(tmp_path, history, slots=0), sender):
        await trio.sleep(60)
    assert sender.reports == []


async def test_old_runs_are_not_reported_again(tmp_path, autojump_clock):
    history, _ = make_pushed_run(tmp_path)
    sender = FakeSender()
    async with run_reporter(ServiceHarness(tmp_path, history), sender, later_ms=RECENT_MS + 1):
        await trio.sleep(60)
    assert sender.reports == []


async def test_only_the_latest_rerun_is_reported(tmp_path, autojump_clock):
    history, run = make_pushed_run(tmp_path)
    history.write(1, replace(submit(), rerun=Rerun(run, 2)))
    sender = FakeSender()
    async with run_reporter(ServiceHarness(tmp_path, history, slots=0), sender):
        await trio.sleep(60)
    assert {states["coterie: ci.yml / t"] for *_, states in sender.reports} == {"pending"}


async def test_a_run_for_a_tag_does_not_hide_the_failure_on_the_branch(tmp_path, autojump_clock):
    history = EventBuilder()
    for ref, status in (("refs/heads/main", "failure"), ("refs/tags/v1", "skipped")):
        key = replace(PUSHED["trigger_key"], key=f"push/{ref}/{SHA}")
        run = run_of(history.write(1, replace(submit(), trigger_key=key, facts=replace(PUSHED["facts"], ref=ref))))
        result = done(run, history.write(1, claim(run)))
        history.write(1, replace(result, status=status))
    sender = FakeSender()
    async with run_reporter(ServiceHarness(tmp_path, history), sender):
        await trio.sleep(60)
    assert {states["coterie: ci.yml / t"] for *_, states in sender.reports} == {"failure"}
