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
from protocols.building import Pen, claim, done, run_of, submit
from support.local_singleton_tasks import LocalSingletonTasks
from support.service_harness import ServiceHarness

SHA = "5" * 40
PUSHED = {
    "occasion": TriggerKey("acme/app:.github/workflows/ci.yml", f"push/refs/heads/main/{SHA}"),
    "facts": RunFacts("github.com/acme/app", "refs/heads/main"),
}


class SenderDouble:
    """Keeps what it is told; `refuses` has the errors of the next tries."""

    def __init__(self, *refuses):
        self.refuses, self.told = list(refuses), []

    async def send(self, finding):
        await trio.lowlevel.checkpoint()
        if self.refuses:
            raise self.refuses.pop(0)
        states = {report.context: report.state for report in finding.reports}
        self.told.append((finding.commit.host, finding.commit.repository, finding.commit.sha, states))


@asynccontextmanager
async def reporting(house, sender, later_ms=0, duties=None):
    async def sender_for(commit):
        await trio.lowlevel.checkpoint()
        return sender

    runs = house.peer_harness.replica.runs
    wall_ms = lambda: max(run.submission.header.time_ms for run in runs.list_workflows) + later_ms  # noqa: E731
    reporter = CommitReporter(
        runs,
        house.service,
        house.peer_harness.peer.changes.watch,
        duties or LocalSingletonTasks(),
        "report",
        sender_for,
        dict,
        wall_ms=wall_ms,
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(reporter.run)
        yield reporter
        nursery.cancel_scope.cancel()


def pushed(tmp_path, **more):
    """A run for a commit, which peer 1 has ended; with `more` the run is submitted otherwise."""
    pen = Pen()
    submission = pen.write(1, replace(submit(), **PUSHED, **more))
    claimed = pen.write(1, claim(run_of(submission)))
    pen.write(1, done(run_of(submission), claimed))
    return pen, run_of(submission)


async def test_the_run_of_a_pushed_commit_is_reported_once(tmp_path, autojump_clock):
    pen, _ = pushed(tmp_path)
    sender = SenderDouble()
    async with reporting(ServiceHarness(tmp_path, pen), sender):
        await trio.sleep(600)
    assert sender.told == [("github.com", "acme/app", SHA, {"coterie: ci.yml / t": "success"})]


async def test_what_the_service_refuses_is_reported_later(tmp_path, autojump_clock):
    pen, run = pushed(tmp_path)
    sender = SenderDouble(ApiError("is down"), RateLimited("too many requests", 1000.0))
    async with reporting(ServiceHarness(tmp_path, pen), sender) as reporter:
        await trio.sleep(RETRY_S / 2)
        assert reporter.problems == {run: "is down"}
        await trio.sleep(RETRY_S)
        assert reporter.problems == {run: "too many requests"}
        await trio.sleep(900)
        assert not sender.told
        await trio.sleep(200)
    assert len(sender.told) == 1
    assert reporter.problems == {}


async def test_a_token_that_cannot_be_one_is_a_problem_of_the_report_alone(tmp_path, autojump_clock):
    pen, run = pushed(tmp_path)
    sender = SenderDouble(UserError("GH_TOKEN holds no token", "copy it anew"))
    async with reporting(ServiceHarness(tmp_path, pen), sender) as reporter:
        await trio.sleep(RETRY_S / 2)
        assert reporter.problems == {run: "GH_TOKEN holds no token"}
        await trio.sleep(RETRY_S)
    assert len(sender.told) == 1


async def test_a_proxy_that_cannot_be_used_ends_the_reports_and_not_the_daemon(tmp_path, monkeypatch):
    monkeypatch.setenv("ALL_PROXY", "socks5://127.0.0.1:1080")
    house = ServiceHarness(tmp_path)
    reporting = CommitReportingService(
        ReportingSettings(("acme",), None), house.peer_harness.peer, house.service, LocalSingletonTasks()
    )
    with trio.fail_after(10):
        await reporting.run()
    assert reporting.problems() == {}


async def test_members_with_other_owners_report_side_by_side(tmp_path, monkeypatch):
    monkeypatch.setenv("GH_TOKEN", "two words")  # a problem before anything is sent
    monkeypatch.setattr("coterie.forge.reporting.reporter.RECENT_MS", float("inf"))
    pen, run = pushed(tmp_path)
    house, duties = ServiceHarness(tmp_path, pen), LocalSingletonTasks()
    others, ours = (
        CommitReportingService(ReportingSettings((owner,), None), house.peer_harness.peer, house.service, duties)
        for owner in ("bee", "acme")
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(others.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(ours.run)
        await trio.testing.wait_all_tasks_blocked()
        assert (list(others.problems()), list(ours.problems())) == ([], [run])
        nursery.cancel_scope.cancel()


async def test_a_member_whose_token_is_refused_leaves_the_reports_to_another_one(tmp_path, autojump_clock):
    pen, run = pushed(tmp_path)
    house, duties = ServiceHarness(tmp_path, pen), LocalSingletonTasks()
    refused, sender = SenderDouble(*[ApiError("no token", response=ApiResponse(401, ""))] * 100), SenderDouble()
    async with reporting(house, refused, duties=duties) as first:
        await trio.testing.wait_all_tasks_blocked()
        async with reporting(house, sender, duties=duties):
            await trio.sleep(STEP_DOWN_S)
            assert len(sender.told) == 1
            assert first.problems == {run: "no token"}
            await trio.sleep(STEP_DOWN_S)
            assert first.problems == {}, "the other one goes on"


async def test_runs_that_nobody_pushed_are_nobodys_business(tmp_path, autojump_clock):
    pen = Pen()
    pen.write(1, replace(submit(), facts=PUSHED["facts"]))
    pen.write(1, replace(submit(), trigger_key=TriggerKey("acme/app:ci.yml", "schedule/0 5 * * */1")))
    sender = SenderDouble()
    async with reporting(ServiceHarness(tmp_path, pen, slots=0), sender):
        await trio.sleep(60)
    assert sender.told == []


async def test_old_runs_are_not_reported_again(tmp_path, autojump_clock):
    pen, _ = pushed(tmp_path)
    sender = SenderDouble()
    async with reporting(ServiceHarness(tmp_path, pen), sender, later_ms=RECENT_MS + 1):
        await trio.sleep(60)
    assert sender.told == []


async def test_of_a_run_and_its_repetition_the_last_one_is_reported(tmp_path, autojump_clock):
    pen, run = pushed(tmp_path)
    pen.write(1, replace(submit(), rerun=Rerun(run, 2)))
    sender = SenderDouble()
    async with reporting(ServiceHarness(tmp_path, pen, slots=0), sender):
        await trio.sleep(60)
    assert [states for *_, states in sender.told] == [{"coterie: ci.yml / t": "pending"}]
