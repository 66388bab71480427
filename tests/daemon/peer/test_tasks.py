"""The loop of one peer: what becomes of tasks, and how it all ends."""

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from coterie.cluster.view_builders import build_run_view
from coterie.peer.disk_quotas import QuotaExceeded
from coterie.peer.peer import PeerSettings
from coterie.ports.tasks import LogWriter
from coterie_protocols.clock.ops import REASON_CHARS_MAX, Done, Release, RunId
from coterie_protocols.effects import StartTask, StopTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater, UserError
from coterie_protocols.policy import DeniedByPolicy
from coterie_protocols.stimuli import PeerConnected, TaskEnded, TaskResult
from coterie_protocols.workflow.sealed_secrets import NotARecipient
from protocols.building import key, submit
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
def home() -> PeerHarness:
    return PeerHarness()


# -- tasks ----------------------------------------------------------------------------------------------------------


async def test_a_task_runs_and_its_log_is_kept(autojump_clock: MockClock, home: PeerHarness) -> None:
    home.runner.finish("t", TaskResult("success", {"made": "it"}, started_ms=5, ended_ms=9))
    async with home.start():
        run = await home.peer.submit(make_submit_op(home))
        assert await wait_for_task_status(home, run) == "success"
    (done,) = [op for op in iter_stored_ops(home) if isinstance(op, Done)]
    assert (done.status, done.outputs, done.started_ms, done.ended_ms) == ("success", {"made": "it"}, 5, 9)
    assert done.log is not None
    assert home.files.blob(done.log) == b"t begins\n"


async def test_steps_are_shown_while_they_run(autojump_clock: MockClock, home: PeerHarness) -> None:
    async with home.start():
        await home.peer.submit(make_submit_op(home))
        await home.runner.wait_until_started(1)
        assert list(home.peer.steps.values()) == ["the only step"]
        home.runner.finish("t", TaskResult("success"))
        await wait_until_idle()
        assert not home.peer.steps


async def test_our_own_fault_fails_the_task_and_is_logged_and_the_peer_goes_on(
    autojump_clock: MockClock, home: PeerHarness
) -> None:
    async def stumble(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        raise ZeroDivisionError("in the runner")

    home.runner.work = stumble
    async with home.start():
        with capture_logs() as lines:
            run = await home.peer.submit(make_submit_op(home))
            assert await wait_for_task_status(home, run) == "failure"
        home.runner.work = None
        home.runner.finish("u", TaskResult("success"))
        again = await home.peer.submit(make_submit_op(home, "u"))
        assert await wait_for_task_status(home, again, "u") == "success"
    (done, _) = [op for op in iter_stored_ops(home) if isinstance(op, Done)]
    assert "ZeroDivisionError" in done.reason
    assert done.log is not None, "what was written before the fault is kept"
    (line,) = [line for line in lines if line["log_level"] == "error"]
    assert line["exc_info"]


@pytest.mark.parametrize("grouped", [False, True])
async def test_what_the_user_can_mend_gives_the_task_back(
    autojump_clock: MockClock, home: PeerHarness, grouped: bool
) -> None:
    async def refuse(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        if task.attempt > 1:
            return TaskResult("success")
        error = TryLater("the disk is full", "make room")
        raise ExceptionGroup("a nursery's", [error]) if grouped else error

    home.runner.work = refuse
    async with home.start():
        run = await home.peer.submit(make_submit_op(home))
        assert await wait_for_task_status(home, run) == "success"
    (release,) = [op for op in iter_stored_ops(home) if isinstance(op, Release)]
    assert release.reason == "the disk is full"
    assert [task.attempt for task in home.runner.started] == [1, 2]


async def test_a_task_whose_plan_nobody_has_is_given_back(autojump_clock: MockClock, home: PeerHarness) -> None:
    async with home.start():
        await home.peer.submit(replace(submit(), plan=MISSING_CID))
        await trio.sleep(0.5)
    release = next(op for op in iter_stored_ops(home) if isinstance(op, Release))
    assert "no peer in reach has the blob" in release.reason
    assert not home.runner.started


async def test_a_reason_of_any_length_fits_the_clock(autojump_clock: MockClock, home: PeerHarness) -> None:
    """An op that others refuse to read would cut this peer off from all of them, and from its own store."""

    async def refuse(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        raise UserError("\udcff long " * 1000)

    home.runner.work = refuse
    async with home.start():
        await home.peer.submit(make_submit_op(home))
        await trio.sleep(0.5)
    releases = [
        op for data in home.read_stored_events() for op in decode_stored_event(data).ops if isinstance(op, Release)
    ]
    assert releases
    assert all(len(release.reason) <= REASON_CHARS_MAX for release in releases)


@pytest.mark.parametrize(
    ("error", "why"),
    [
        (NotARecipient("sealed for other peers"), "sealed for other peers"),
        (DeniedByPolicy("bad"), "refuses it: bad"),
        (QuotaExceeded("this machine keeps 1 GiB"), "keeps 1 GiB"),
    ],
)
async def test_a_run_that_this_machine_cannot_or_may_not_run_is_left_to_others_and_says_so(
    autojump_clock: MockClock, home: PeerHarness, error: UserError, why: str
) -> None:
    tries: list[int] = []

    async def refuse(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        tries.append(task.attempt)
        raise error

    home.runner.work = refuse
    async with home.start():
        run = await home.peer.submit(make_submit_op(home))
        await trio.sleep(600)
        shown = home.replica.state.run(run)
        assert shown is not None
        (job,) = build_run_view(home.replica, shown, {}).jobs
    assert tries == [1]
    assert (job.status, job.reason.endswith(why)) == ("queued", True)
    assert job.reason.startswith("another member has to run it: ")


async def test_an_internal_error_does_not_tell_the_coterie_what_it_quotes(
    autojump_clock: MockClock, home: PeerHarness
) -> None:
    async def fail(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        raise ValueError("no such key: hunter2")

    home.runner.work = fail
    async with home.start():
        assert await wait_for_task_status(home, await home.peer.submit(make_submit_op(home))) == "failure"
    (done,) = [op for op in iter_stored_ops(home) if isinstance(op, Done)]
    assert done.reason == "internal error of the peer (ValueError): its log says more"


async def test_a_cancelled_task_keeps_its_log(autojump_clock: MockClock, home: PeerHarness) -> None:
    async with home.start():
        run = await home.peer.submit(make_submit_op(home))
        await home.runner.wait_until_started(1)
        assert await home.peer.cancel(run, "changed my mind") == run
        await wait_until_idle()
        assert home.runner.cancelled == ["t"]
        assert get_task_status(home, run) == "cancelled"
    (done,) = [op for op in iter_stored_ops(home) if isinstance(op, Done)]
    assert done.status == "cancelled"
    assert done.log is not None
    assert home.files.blob(done.log) == b"t begins\n"


@pytest.mark.parametrize("peer_ends", [False, True])
async def test_a_fault_while_a_cancelled_task_cleans_up_is_its_own(
    autojump_clock: MockClock, home: PeerHarness, peer_ends: bool
) -> None:
    begun = trio.Event()

    async def fail_to_clean_up() -> None:
        try:
            await trio.sleep_forever()
        finally:
            raise OSError("the workspace cannot be removed")

    async def work(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fail_to_clean_up)
            await wait_until_idle()
            begun.set()
            await trio.sleep_forever()
        raise AssertionError("it was cancelled")

    home.runner.work = work
    async with home.start():
        run = await home.peer.submit(make_submit_op(home))
        await begun.wait()
        if not peer_ends:
            await home.peer.cancel(run, "changed my mind")
            await wait_until_idle()
            assert get_task_status(home, run) == "cancelled"


async def test_a_peer_that_stops_does_not_wait_for_cancelled_tasks(
    autojump_clock: MockClock, home: PeerHarness
) -> None:
    home.runner.cleans_up = True
    async with home.start():
        run = await home.peer.submit(make_submit_op(home))
        await home.runner.wait_until_started(1)
        await home.peer.cancel(run, "changed my mind")
        await wait_until_idle()
        assert home.runner.cancelled == []
        began = trio.current_time()
        await home.peer.stop(finish=False)
        assert trio.current_time() - began < 1
        assert home.runner.cancelled == ["t"]


async def test_a_stop_that_comes_after_the_end_is_passed_over(autojump_clock: MockClock, home: PeerHarness) -> None:
    async with home.start():
        run = await home.peer.submit(make_submit_op(home))
        await home.runner.wait_until_started(1)
        claim = home.runner.started[0].claim
        home.runner.finish("t", TaskResult("success"))
        await wait_for_task_status(home, run)
        home.peer._execute([StopTask(run, "t", claim, "too late")])
        await wait_until_idle()
        assert get_task_status(home, run) == "success"


async def test_a_log_that_cannot_be_kept_loses_no_result(
    autojump_clock: MockClock, home: PeerHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(path: Path) -> Cid:
        raise UserError("the disk is full")

    home.runner.finish("t", TaskResult("success"))
    async with home.start():
        op = make_submit_op(home)
        monkeypatch.setattr(home.files, "put_file", full)
        run = await home.peer.submit(op)
        assert await wait_for_task_status(home, run) == "success"
    (done,) = [op for op in iter_stored_ops(home) if isinstance(op, Done)]
    assert done.log is None


# -- what the log says ---------------------------------------------------------------------------------------------


def told(lines: list[dict[str, object]], *keys: str) -> list[tuple[object, ...]]:
    """Picks the log lines of jobs: the event, and the values of `keys`."""
    named = [line for line in lines if "job" in line]
    assert all(line["workflow"] and line["run"] and line["job"] == "t" for line in named)
    return [(line["event"], *(line.get(key) for key in keys)) for line in named]


@pytest.mark.parametrize(
    ("result", "event", "reason"),
    [
        (TaskResult("success"), "job succeeded", None),
        (TaskResult("failure", reason="step 'make': exit code 2"), "job failed", "step 'make': exit code 2"),
    ],
)
async def test_the_log_has_a_line_for_each_start_and_each_end(
    autojump_clock: MockClock, home: PeerHarness, result: TaskResult, event: str, reason: str | None
) -> None:
    home.runner.finish("t", result)
    with capture_logs() as lines:
        async with home.start():
            await wait_for_task_status(home, await home.peer.submit(make_submit_op(home)))
    assert told(lines, "reason") == [("job started", None), (event, reason)]


async def test_the_log_says_who_cancelled_a_job(autojump_clock: MockClock, home: PeerHarness) -> None:
    with capture_logs() as lines:
        async with home.start():
            run = await home.peer.submit(make_submit_op(home))
            await home.runner.wait_until_started(1)
            await home.peer.cancel(run, "changed my mind")
            await wait_until_idle()
    assert told(lines, "by", "reason")[1:] == [("job cancelled", "this machine", "changed my mind")]


async def test_the_log_says_that_a_job_was_given_back(autojump_clock: MockClock, home: PeerHarness) -> None:
    with capture_logs() as lines:
        async with home.start():
            await home.peer.submit(make_submit_op(home))
            await home.runner.wait_until_started(1)
            await home.peer.stop(finish=False)
    assert told(lines, "reason")[1:] == [("job given back", "the peer is shutting down")]


async def test_the_log_says_that_a_lease_was_lost(autojump_clock: MockClock, home: PeerHarness) -> None:
    with capture_logs() as lines:
        async with home.start():
            run = await home.peer.submit(make_submit_op(home))
            await home.runner.wait_until_started(1)
            stop = StopTask(run, "t", home.runner.started[0].claim, "another member's claim counts", "lost")
            home.peer._execute([stop])
            await wait_until_idle()
    assert told(lines, "reason")[1] == ("job stopped, its lease is lost", "another member's claim counts")


# -- the end --------------------------------------------------------------------------------------------------------


async def test_stop_gives_back_what_runs_and_says_goodbye(autojump_clock: MockClock, home: PeerHarness) -> None:
    async with home.start():
        await home.peer.submit(make_submit_op(home, "a", "b"))
        await home.runner.wait_until_started(2)
        began = trio.current_time()
        await home.peer.stop(finish=False)
        assert trio.current_time() - began < 1
        assert sorted(home.runner.cancelled) == ["a", "b"]
        releases = [op for op in iter_stored_ops(home) if isinstance(op, Release)]
        assert sorted(release.task for release in releases) == ["a", "b"]
        farewell = home.network.list_announcements()[-1]
        assert farewell.leaving
        assert not farewell.claims
        assert home.network.get_sent_events() >= set(home.read_stored_events()[-1:]), (
            "the releases went out before the end"
        )


async def test_stop_of_an_idle_peer_takes_no_time(autojump_clock: MockClock) -> None:
    home = PeerHarness(make_two_member_history())
    async with home.start():
        await trio.sleep(30)
        began = trio.current_time()
        await home.peer.stop(finish=False)
        assert trio.current_time() == began


async def test_stop_does_not_wait_for_news_that_nobody_has(autojump_clock: MockClock) -> None:
    """The last stimuli may bring no change that anybody watches."""
    home = PeerHarness(make_two_member_history())
    async with home.start():
        await trio.sleep(30)
        await home.peer.submit(make_submit_op(home))
        await home.runner.wait_until_started(1)
        for _ in range(200):
            home.peer._inbox._send_channel.send_nowait(PeerConnected(key(9).peer_id))
        stray = TaskEnded(RunId("none"), "t", MISSING_CID, None)
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(home.peer.stop, False)
            for _ in range(200):
                home.peer._inbox._send_channel.send_nowait(stray)
        assert trio.current_time() - began < 1


async def test_stop_tells_connected_members_directly(autojump_clock: MockClock) -> None:
    home = PeerHarness(make_two_member_history())
    async with home.start():
        await home.peer.deliver(PeerConnected(OTHER))
        await trio.sleep(30)
        home.network.sent.clear()
        await home.peer.stop(finish=False)
        assert any(getattr(message, "leaving", False) for message in home.network.list_messages_to(OTHER))


async def test_stop_may_let_the_work_end(autojump_clock: MockClock, home: PeerHarness) -> None:
    async with home.start() as nursery:
        run = await home.peer.submit(make_submit_op(home, "a", "b", "c"))
        await home.runner.wait_until_started(2)
        nursery.start_soon(home.peer.stop, True)
        await wait_until_idle()
        assert not home.runner.cancelled
        for task in "abc":
            home.runner.finish(task, TaskResult("success"))
        await wait_until_idle()
        assert [get_task_status(home, run, task) for task in "abc"] == ["success", "success", None]
        assert home.network.list_announcements()[-1].leaving
    assert len(home.runner.started) == 2, "nothing new is begun"


@pytest.mark.parametrize("finish", [False, True])
async def test_stop_ends_within_its_time(autojump_clock: MockClock, finish: bool) -> None:
    async def dawdle(task: StartTask, log: LogWriter, report: Callable[[str], None]) -> TaskResult:
        with trio.CancelScope(shield=True):
            await trio.sleep(60)
        return TaskResult("success")

    home = PeerHarness(peer=PeerSettings(stop_timeout_s=8.0))
    home.runner.work = dawdle
    with trio.CancelScope() as life:
        async with home.start():
            await home.peer.submit(make_submit_op(home))
            await home.runner.wait_until_started(1)
            began = trio.current_time()
            await home.peer.stop(finish)
            assert abs(trio.current_time() - began - 8.0) < 0.01
            assert home.network.list_announcements()[-1].leaving
            life.cancel()


async def test_what_does_not_finish_in_time_is_given_back(autojump_clock: MockClock) -> None:
    home = PeerHarness(peer=PeerSettings(stop_timeout_s=8.0))
    async with home.start():
        await home.peer.submit(make_submit_op(home))
        await home.runner.wait_until_started(1)
        await home.peer.stop(finish=True)
        assert home.runner.cancelled == ["t"]
        assert [op.task for op in iter_stored_ops(home) if isinstance(op, Release)] == ["t"]


async def test_a_restarted_peer_gives_back_what_it_held(autojump_clock: MockClock) -> None:
    home = PeerHarness()
    async with home.start():
        run = await home.peer.submit(make_submit_op(home))
        await home.runner.wait_until_started(1)
    again = PeerHarness(home.author, store=home.store)
    again.store_blob()
    again.runner.finish("t", TaskResult("success"))
    async with again.start():
        assert await wait_for_task_status(again, run) == "success"
    (task,) = again.runner.started
    assert task.attempt == 2
