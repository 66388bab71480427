"""Tests the task lifecycle and shutdown in the peer loop."""

import errno
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from coterie.cluster.view_builders import build_run_view
from coterie.node.peer.peer import PeerSettings
from coterie.node.ports.tasks import LogWriter
from coterie.node.transfer.disk_quotas import QuotaExceeded
from coterie_protocols.clock.ops import REASON_CHARS_MAX, Done, Release, RunId
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import NotARecipient, TryLater, UserError
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.stimuli import PeerConnected, TaskEnded, TaskResult
from protocols.builders import key, submit
from support.peer_harness import MISSING_CID, PeerHarness
from support.peer_helpers import (
    decode_stored_event,
    get_task_status,
    iter_stored_ops,
    make_submit_op,
    make_two_member_history,
    wait_for_task_status,
    wait_until_idle,
)

OTHER = key(2).peer_id


@pytest.fixture
def harness() -> PeerHarness:
    return PeerHarness()


# -- tasks ----------------------------------------------------------------------------------------------------------


async def test_a_task_runs_and_its_log_is_kept(autojump_clock: MockClock, harness: PeerHarness) -> None:
    harness.runner.finish("t", TaskResult("success", {"made": "it"}, started_ms=5, ended_ms=9))
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        assert await wait_for_task_status(harness, run) == "success"
    (done,) = [op for op in iter_stored_ops(harness) if isinstance(op, Done)]
    assert (done.status, done.outputs, done.started_ms, done.ended_ms) == ("success", {"made": "it"}, 5, 9)
    assert done.log is not None
    assert harness.files.blob(done.log) == b"t begins\n"


async def test_steps_are_shown_while_they_run(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
        assert list(harness.peer.steps.values()) == ["the only step"]
        harness.runner.finish("t", TaskResult("success"))
        await wait_until_idle()
        assert not harness.peer.steps


async def test_a_running_step_has_a_valid_unicode_name(autojump_clock: MockClock, harness: PeerHarness) -> None:
    shown = []

    async def work(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        report("a\ud800")
        shown.extend(harness.peer.steps.values())
        return TaskResult("success")

    harness.runner.work = work
    async with harness.start():
        await wait_for_task_status(harness, await harness.peer.node.submit(make_submit_op(harness)))
    assert shown == ["a?"]


async def test_internal_error_fails_the_task_and_is_logged(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async def crash(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        raise ZeroDivisionError("in the runner")

    harness.runner.work = crash
    async with harness.start():
        with capture_logs() as lines:
            run = await harness.peer.node.submit(make_submit_op(harness))
            assert await wait_for_task_status(harness, run) == "failure"
        harness.runner.work = None
        harness.runner.finish("u", TaskResult("success"))
        again = await harness.peer.node.submit(make_submit_op(harness, "u"))
        assert await wait_for_task_status(harness, again, "u") == "success"
    (done, _) = [op for op in iter_stored_ops(harness) if isinstance(op, Done)]
    assert "ZeroDivisionError" in done.reason
    assert done.log is not None, "output written before the error is kept"
    (line,) = [line for line in lines if line["log_level"] == "error"]
    assert line["exc_info"]


@pytest.mark.parametrize("grouped", [False, True])
async def test_user_error_releases_the_task(autojump_clock: MockClock, harness: PeerHarness, grouped: bool) -> None:
    async def refuse(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        if task.attempt > 1:
            return TaskResult("success")
        error = TryLater("the disk is full", "free some space")
        raise ExceptionGroup("a nursery's", [error]) if grouped else error

    harness.runner.work = refuse
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        assert await wait_for_task_status(harness, run) == "success"
    (release,) = [op for op in iter_stored_ops(harness) if isinstance(op, Release)]
    assert release.reason == "the disk is full"
    assert [task.attempt for task in harness.runner.started] == [1, 2]


async def test_task_with_an_unavailable_plan_is_released(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        await harness.peer.node.submit(replace(submit(), plan=MISSING_CID))
        await trio.sleep(0.5)
    release = next(op for op in iter_stored_ops(harness) if isinstance(op, Release))
    assert "no reachable peer has blob" in release.reason
    assert not harness.runner.started


async def test_long_release_reason_is_truncated(autojump_clock: MockClock, harness: PeerHarness) -> None:
    """An op that cannot be decoded would cut this peer off from all others and from its own store."""

    async def refuse(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        raise UserError("\udcff long " * 1000)

    harness.runner.work = refuse
    async with harness.start():
        await harness.peer.node.submit(make_submit_op(harness))
        await trio.sleep(0.5)
    releases = [
        op for data in harness.read_stored_events() for op in decode_stored_event(data).ops if isinstance(op, Release)
    ]
    assert releases
    assert all(len(release.reason) <= REASON_CHARS_MAX for release in releases)


@pytest.mark.parametrize(
    ("error", "why"),
    [
        (NotARecipient("sealed for other peers"), "sealed for other peers"),
        (DeniedByPolicy("bad"), "denied by this machine's policy: bad"),
        (QuotaExceeded("this machine keeps 1 GiB"), "keeps 1 GiB"),
    ],
)
async def test_rejected_run_is_left_to_other_members_with_a_reason(
    autojump_clock: MockClock, harness: PeerHarness, error: UserError, why: str
) -> None:
    attempts: list[int] = []

    async def refuse(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        attempts.append(task.attempt)
        raise error

    harness.runner.work = refuse
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        await trio.sleep(600)
        record = harness.replica.state.run(run)
        assert record is not None
        (job,) = build_run_view(harness.replica, record, {}).jobs
    assert attempts == [1]
    assert (job.status, job.reason.endswith(why)) == ("queued", True)
    assert job.reason.startswith("another machine must run it: ")


async def test_a_declined_job_does_not_block_the_other_jobs_of_its_run(
    autojump_clock: MockClock, harness: PeerHarness
) -> None:
    tasks = [f"job{number}" for number in range(12)]  # more than there are slots
    started: list[str] = []

    async def decline_first(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        started.append(task.task)
        if task.task == started[0]:
            raise DeniedByPolicy("it may not have the volume")
        return TaskResult("success")

    harness.runner.work = decline_first
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness, *tasks))
        await trio.sleep(600)
        assert sorted(started) == sorted(tasks)
        await harness.peer.node.cancel(run, "no machine may run it")
        assert not harness.replica.scheduler.claimer.declined


async def test_internal_error_details_are_not_replicated(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async def fail(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        raise ValueError("no such key: hunter2")

    harness.runner.work = fail
    async with harness.start():
        assert await wait_for_task_status(harness, await harness.peer.node.submit(make_submit_op(harness))) == "failure"
    (done,) = [op for op in iter_stored_ops(harness) if isinstance(op, Done)]
    assert done.reason == "internal error in the peer (ValueError); see its log for details"


@pytest.mark.parametrize(
    ("code", "problem", "hint"),
    [(errno.ENOSPC, "the disk is full", "coterie disk free"), (errno.EDQUOT, "quota is exceeded", "raise the quota")],
)
async def test_a_full_disk_is_not_an_internal_error(
    autojump_clock: MockClock, harness: PeerHarness, code: int, problem: str, hint: str
) -> None:
    async def fail(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        raise ExceptionGroup("job", [ValueError("cleanup"), OSError(code, "no room", "/work/hunter2")])

    harness.runner.work = fail
    async with harness.start():
        assert await wait_for_task_status(harness, await harness.peer.node.submit(make_submit_op(harness))) == "failure"
    (done,) = [op for op in iter_stored_ops(harness) if isinstance(op, Done)]
    assert problem in done.reason
    assert hint in done.reason
    assert "hunter2" not in done.reason


async def test_a_cancelled_task_keeps_its_log(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
        assert await harness.peer.node.cancel(run, "changed my mind") == run
        await wait_until_idle()
        assert harness.runner.cancelled == ["t"]
        assert get_task_status(harness, run) == "cancelled"
    (done,) = [op for op in iter_stored_ops(harness) if isinstance(op, Done)]
    assert done.status == "cancelled"
    assert done.log is not None
    assert harness.files.blob(done.log) == b"t begins\n"


@pytest.mark.parametrize("peer_ends", [False, True])
async def test_cleanup_error_of_a_cancelled_task_does_not_crash_the_peer(
    autojump_clock: MockClock, harness: PeerHarness, peer_ends: bool
) -> None:
    started = trio.Event()

    async def fail_to_clean_up() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise OSError("the workspace cannot be removed")

    async def work(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_to_clean_up)
            await wait_until_idle()
            started.set()
            await trio.sleep_forever()
        raise AssertionError("it was cancelled")

    harness.runner.work = work
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        await started.wait()
        if not peer_ends:
            await harness.peer.node.cancel(run, "changed my mind")
            await wait_until_idle()
            assert get_task_status(harness, run) == "cancelled"


async def test_a_peer_that_stops_does_not_wait_for_cancelled_tasks(
    autojump_clock: MockClock, harness: PeerHarness
) -> None:
    harness.runner.cleans_up = True
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
        await harness.peer.node.cancel(run, "changed my mind")
        await wait_until_idle()
        assert harness.runner.cancelled == []
        start = trio.current_time()
        await harness.peer.stop(finish=False)
        assert trio.current_time() - start < 1
        assert harness.runner.cancelled == ["t"]


async def test_stop_after_completion_is_ignored(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
        claim = harness.runner.started[0].claim
        harness.runner.finish("t", TaskResult("success"))
        await wait_for_task_status(harness, run)
        harness.peer._execute([StopTask(run, "t", claim, "too late")])
        await wait_until_idle()
        assert get_task_status(harness, run) == "success"


async def test_result_is_kept_when_the_log_cannot_be_stored(
    autojump_clock: MockClock, harness: PeerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(path: Path) -> Cid:
        raise UserError("the disk is full")

    harness.runner.finish("t", TaskResult("success"))
    async with harness.start():
        op = make_submit_op(harness)
        monkeypatch.setattr(harness.files, "put_file", full)
        run = await harness.peer.node.submit(op)
        assert await wait_for_task_status(harness, run) == "success"
    (done,) = [op for op in iter_stored_ops(harness) if isinstance(op, Done)]
    assert done.log is None


# Log output.


def select_job_logs(lines: list[dict[str, object]], *keys: str) -> list[tuple[object, ...]]:
    """Return the event and the values of `keys` for each log entry about a job."""
    job_lines = [line for line in lines if "job" in line]
    assert all(line["workflow"] and line["run"] and line["job"] == "t" for line in job_lines)
    return [(line["event"], *(line.get(key) for key in keys)) for line in job_lines]


@pytest.mark.parametrize(
    ("result", "event", "reason"),
    [
        (TaskResult("success"), "job succeeded", None),
        (TaskResult("failure", reason="step 'make': exit code 2"), "job failed", "step 'make': exit code 2"),
    ],
)
async def test_logs_job_start_and_end(
    autojump_clock: MockClock, harness: PeerHarness, result: TaskResult, event: str, reason: str | None
) -> None:
    harness.runner.finish("t", result)
    with capture_logs() as lines:
        async with harness.start():
            await wait_for_task_status(harness, await harness.peer.node.submit(make_submit_op(harness)))
    assert select_job_logs(lines, "reason") == [("job started", None), (event, reason)]


async def test_logs_who_cancelled_a_job(autojump_clock: MockClock, harness: PeerHarness) -> None:
    with capture_logs() as lines:
        async with harness.start():
            run = await harness.peer.node.submit(make_submit_op(harness))
            await harness.runner.wait_until_started(1)
            await harness.peer.node.cancel(run, "changed my mind")
            await wait_until_idle()
    assert select_job_logs(lines, "by", "reason")[1:] == [("job cancelled", "this machine", "changed my mind")]


async def test_logs_a_released_job(autojump_clock: MockClock, harness: PeerHarness) -> None:
    with capture_logs() as lines:
        async with harness.start():
            await harness.peer.node.submit(make_submit_op(harness))
            await harness.runner.wait_until_started(1)
            await harness.peer.stop(finish=False)
    assert select_job_logs(lines, "reason")[1:] == [("job released", "the peer is shutting down")]


async def test_logs_a_lost_lease(autojump_clock: MockClock, harness: PeerHarness) -> None:
    with capture_logs() as lines:
        async with harness.start():
            run = await harness.peer.node.submit(make_submit_op(harness))
            await harness.runner.wait_until_started(1)
            stop = StopTask(run, "t", harness.runner.started[0].claim, "another member's claim won", "lost")
            harness.peer._execute([stop])
            await wait_until_idle()
    assert select_job_logs(lines, "reason")[1] == ("job stopped after losing its lease", "another member's claim won")


# Shutdown.


async def test_stop_releases_tasks_and_announces_departure(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        await harness.peer.node.submit(make_submit_op(harness, "a", "b"))
        await harness.runner.wait_until_started(2)
        start = trio.current_time()
        await harness.peer.stop(finish=False)
        assert trio.current_time() - start < 1
        assert sorted(harness.runner.cancelled) == ["a", "b"]
        releases = [op for op in iter_stored_ops(harness) if isinstance(op, Release)]
        assert sorted(release.task for release in releases) == ["a", "b"]
        announcement = harness.network.list_announcements()[-1]
        assert announcement.leaving
        assert not announcement.claims
        assert harness.network.get_sent_events() >= set(harness.read_stored_events()[-1:]), (
            "the releases are sent before the peer stops"
        )


async def test_stop_of_an_idle_peer_takes_no_time(autojump_clock: MockClock) -> None:
    harness = PeerHarness(make_two_member_history())
    async with harness.start():
        await trio.sleep(30)
        start = trio.current_time()
        await harness.peer.stop(finish=False)
        assert trio.current_time() == start


async def test_stop_does_not_wait_for_a_change_notification(autojump_clock: MockClock) -> None:
    """The last stimuli may not cause any watched change."""
    harness = PeerHarness(make_two_member_history())
    async with harness.start():
        await trio.sleep(30)
        await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
        for _ in range(200):
            harness.peer._inbox._send_channel.send_nowait(PeerConnected(key(9).peer_id))
        stray = TaskEnded(RunId("none"), "t", MISSING_CID, None)
        start = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.peer.stop, False)
            for _ in range(200):
                harness.peer._inbox._send_channel.send_nowait(stray)
        assert trio.current_time() - start < 1


async def test_stop_notifies_connected_members_directly(autojump_clock: MockClock) -> None:
    harness = PeerHarness(make_two_member_history())
    async with harness.start():
        await harness.peer.deliver(PeerConnected(OTHER))
        await trio.sleep(30)
        harness.network.sent.clear()
        await harness.peer.stop(finish=False)
        assert any(getattr(message, "leaving", False) for message in harness.network.list_messages_to(OTHER))


async def test_stop_can_wait_for_running_tasks(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start() as nursery:
        run = await harness.peer.node.submit(make_submit_op(harness, "a", "b", "c"))
        await harness.runner.wait_until_started(2)
        nursery.start_soon(harness.peer.stop, True)
        await wait_until_idle()
        assert not harness.runner.cancelled
        for task in "abc":
            harness.runner.finish(task, TaskResult("success"))
        await wait_until_idle()
        assert [get_task_status(harness, run, task) for task in "abc"] == ["success", "success", None]
        assert harness.network.list_announcements()[-1].leaving
    assert len(harness.runner.started) == 2, "no new task is started"


@pytest.mark.parametrize("finish", [False, True])
async def test_stop_respects_its_timeout(autojump_clock: MockClock, finish: bool) -> None:
    async def dawdle(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        with trio.CancelScope(shield=True):
            await trio.sleep(60)
        return TaskResult("success")

    harness = PeerHarness(peer=PeerSettings(stop_timeout_s=3.0, slow_stop_timeout_s=5.0))
    harness.runner.work = dawdle
    with trio.CancelScope() as scope:
        async with harness.start():
            await harness.peer.node.submit(make_submit_op(harness))
            await harness.runner.wait_until_started(1)
            start = trio.current_time()
            await harness.peer.stop(finish)
            assert abs(trio.current_time() - start - 8.0) < 0.01
            assert harness.network.list_announcements()[-1].leaving
            scope.cancel()


async def test_a_task_that_stops_slowly_keeps_its_claim_until_it_has_ended(autojump_clock: MockClock) -> None:
    async def stop_slowly(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        with trio.CancelScope(shield=True):
            await trio.sleep(100)
        await trio.sleep_forever()

    harness = PeerHarness()
    harness.runner.work = stop_slowly
    async with harness.start():
        await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
        await harness.peer.stop(finish=False)
        assert [op.task for op in iter_stored_ops(harness) if isinstance(op, Release)] == ["t"]


async def test_tasks_that_miss_the_stop_timeout_are_released(autojump_clock: MockClock) -> None:
    harness = PeerHarness(peer=PeerSettings(stop_timeout_s=8.0))
    async with harness.start():
        await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
        await harness.peer.stop(finish=True)
        assert harness.runner.cancelled == ["t"]
        assert [op.task for op in iter_stored_ops(harness) if isinstance(op, Release)] == ["t"]


async def test_a_removed_peer_does_not_wait_for_its_tasks(autojump_clock: MockClock) -> None:
    harness = PeerHarness()
    async with harness.start():
        await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
        harness.peer.removal, started_at = "office removed this machine", trio.current_time()
        await harness.peer.stop(finish=True)
        assert harness.runner.cancelled == ["t"]
        assert trio.current_time() - started_at < PeerSettings().finish_timeout_s


async def test_restarted_peer_releases_its_old_claims(autojump_clock: MockClock) -> None:
    harness = PeerHarness()
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        await harness.runner.wait_until_started(1)
    restarted = PeerHarness(harness.author, store=harness.store)
    restarted.store_blob()
    restarted.runner.finish("t", TaskResult("success"))
    async with restarted.start():
        assert await wait_for_task_status(restarted, run) == "success"
    (task,) = restarted.runner.started
    assert task.attempt == 2
