from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio
import trio.testing

from coterie.features.monitoring.notifications.pull_request_comments import PullRequestCommenter
from coterie.forge.client.responses import ApiError, ApiResponse, RateLimited
from coterie.forge.hosts import parse_owner
from coterie.forge.reporting.commit_runs import find_commit
from coterie.forge.reporting.duties import OwnerDuty
from coterie.forge.reporting.reconciler import RETRY_S_MAX
from coterie.forge.reporting.reporter import RECENT_MS, TICK_S, CommitReporter
from coterie.forge.reporting.reports import select_updates
from coterie.forge.reporting.service import CommitReportingService, ReportingSettings
from coterie.forge.reporting.wanted import compute_wanted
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
async def run_reporter(harness, sender, later_ms=0, owner="acme"):
    async def sender_for(commit):
        await trio.lowlevel.checkpoint()
        return sender

    member = harness.peer_harness
    member.wall_ms = max(run.submission.header.time_ms for run in member.replica.runs.all) + later_ms
    duty = OwnerDuty(member.peer.node, parse_owner(owner, {}))
    reporter = CommitReporter(member.peer.node, harness.service, duty, LocalSingletonTasks(), sender_for)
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


@pytest.mark.parametrize(
    ("mode", "expected"), [("auto", [False, False, True]), ("always", [True] * 3), ("never", [False] * 3)]
)
def test_logs_are_quoted_in_public_only_on_request(mode, expected):
    commenter = PullRequestCommenter(None, None, mode, str)
    assert list(map(commenter.may_quote_logs, ("", "public", "private"))) == expected


async def test_a_rate_limit_delays_the_retry(tmp_path, autojump_clock):
    history, run = make_pushed_run(tmp_path)
    sender = FakeSender(RateLimited("too many requests", 1000.0))
    async with run_reporter(ServiceHarness(tmp_path, history), sender) as reporter:
        await trio.sleep(900)
        assert (reporter.problems, sender.reports) == ({run: "too many requests"}, [])
        await trio.sleep(200)
    assert (reporter.problems, len(sender.reports)) == ({}, 1)


async def test_a_new_token_ends_the_delay_of_a_rate_limit(tmp_path, autojump_clock):
    history, _ = make_pushed_run(tmp_path)
    sender = FakeSender(RateLimited("too many requests", 1000.0))
    async with run_reporter(ServiceHarness(tmp_path, history), sender) as reporter:
        await trio.sleep(60)
        reporter.retry_now("acme/app")
        await trio.sleep(10)
    assert (reporter.problems, len(sender.reports)) == ({}, 1)


@pytest.mark.parametrize(
    "error", [UserError("the token is invalid"), ApiError("absent", response=ApiResponse(404, ""))]
)
async def test_a_long_outage_does_not_delay_the_retry(tmp_path, autojump_clock, error):
    history, run = make_pushed_run(tmp_path)
    sender = FakeSender(*[error] * 100)
    async with run_reporter(ServiceHarness(tmp_path, history), sender) as reporter:
        await trio.sleep(1000)
        assert reporter.problems == {run: error.message}
        sender.errors.clear()
        await trio.sleep(RETRY_S_MAX + TICK_S)
    assert len(sender.reports) == 1


async def test_an_invalid_status_is_retried_rarely(tmp_path, autojump_clock):
    history, _ = make_pushed_run(tmp_path)
    sender = FakeSender(*[ApiError("no such commit", response=ApiResponse(422, ""))] * 10)
    async with run_reporter(ServiceHarness(tmp_path, history), sender):
        await trio.sleep(600)
    assert len(sender.errors) == 5


async def test_a_pause_between_reading_and_writing_starts_the_comparison_again(tmp_path, autojump_clock):
    history, _ = make_pushed_run(tmp_path)
    harness, permissions = ServiceHarness(tmp_path, history), []

    class PausingSender:
        async def send(self, report):
            if not permissions:
                autojump_clock.jump(60)
            permissions.append(report.may_write(report.reports[0], None))

    async with harness.peer_harness.start(), run_reporter(harness, PausingSender()):
        await trio.sleep(120)
    assert permissions == [False, True]


async def test_other_owners_are_not_reported_to(tmp_path, autojump_clock):
    history, _ = make_pushed_run(tmp_path)
    sender = FakeSender()
    async with run_reporter(ServiceHarness(tmp_path, history), sender, owner="bee"):
        await trio.sleep(60)
    assert sender.reports == []


@pytest.mark.parametrize("has_valid_run", [True, False])
async def test_an_invalidated_run_only_ends_its_own_pending_statuses(tmp_path, autojump_clock, has_valid_run):
    history = make_pushed_run(tmp_path)[0] if has_valid_run else EventBuilder()
    key = replace(PUSHED["trigger_key"], key=f"push/refs/heads/main/{SHA}/another")
    duplicate = run_of(history.write(1, replace(submit(), trigger_key=key, facts=PUSHED["facts"])))
    harness = ServiceHarness(tmp_path, history, slots=0)
    replica = harness.peer_harness.replica
    replica.runs.get(duplicate).invalidation = "a duplicate"
    commit = find_commit(replica.runs.get(duplicate), replica.runs, replica.coterie.repositories)
    reports = compute_wanted(commit, replica, harness.service).reports

    def get_updates(state):
        return [report.state for report in select_updates(reports, {"coterie: ci.yml / t": state}, commit)]

    expected = [["success"], ["success"]] if has_valid_run else [["error"], []]
    assert [get_updates("pending"), get_updates("success")] == expected


async def test_an_unusable_proxy_stops_reporting_but_not_the_daemon(tmp_path, monkeypatch):
    monkeypatch.setenv("ALL_PROXY", "socks5://127.0.0.1:1080")
    harness = ServiceHarness(tmp_path)
    run_reporter = CommitReportingService(
        ReportingSettings(("acme",), None),
        harness.peer_harness.peer.node,
        harness.service,
        LocalSingletonTasks(),
        find_no_access,
    )
    with trio.fail_after(10):
        await run_reporter.run()
    assert run_reporter.problems() == {}


async def test_members_with_different_owners_report_concurrently(tmp_path, monkeypatch, autojump_clock):
    monkeypatch.setenv("GH_TOKEN", "two words")  # Causes an error before anything is sent.
    history, run = make_pushed_run(tmp_path)
    harness, singletons = ServiceHarness(tmp_path, history), LocalSingletonTasks()
    harness.peer_harness.wall_ms = 1_000
    others, ours = (
        CommitReportingService(
            ReportingSettings((owner,), None),
            harness.peer_harness.peer.node,
            harness.service,
            singletons,
            find_no_access,
        )
        for owner in ("bee", "acme")
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(others.run)
        await trio.testing.wait_all_tasks_blocked()
        nursery.start_soon(ours.run)
        await trio.sleep(1.5 * TICK_S)
        assert (list(others.problems()), list(ours.problems())) == ([], [run])
        nursery.cancel_scope.cancel()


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


@pytest.mark.slow
async def test_an_unexpected_error_fails_only_one_attempt(tmp_path, autojump_clock):
    history, run = make_pushed_run(tmp_path)
    sender = FakeSender(RecursionError())
    async with run_reporter(ServiceHarness(tmp_path, history), sender) as reporter:
        await trio.sleep(20)
        assert "internal error in the peer (RecursionError)" in reporter.problems[run]
        await trio.sleep(3600)
    assert (reporter.problems, len(sender.reports)) == ({}, 1)
