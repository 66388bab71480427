"""Tests the peer loop: effect ordering, timers, member messages and requests."""

from contextlib import suppress
from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from coterie.node.peer.inbox import STIMULI_PER_COMMIT_MAX
from coterie.node.peer.peer import PeerSettings
from coterie.node.store.errors import StoreFailed
from coterie_protocols.clock.ops import TASKS_MAX, RunId
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.stimuli import FrameReceived, ShutdownStarted, TaskResult
from coterie_protocols.sync.message_encoding import encode_events, encode_message
from coterie_protocols.sync.messages import Events, SyncDone, SyncRequest
from protocols.builders import EventBuilder, key, run_of, submit
from support.peer_harness import WALL_MS, PeerHarness, unwrap_single_error
from support.peer_helpers import (
    decode_stored_event,
    make_submit_op,
    make_two_member_history,
    wait_for_task_status,
    wait_until_idle,
)

OTHER = key(2).peer_id


@pytest.fixture
def harness() -> PeerHarness:
    return PeerHarness()


# Events are saved before they are sent.


async def test_events_are_durable_before_they_are_sent(autojump_clock: MockClock, harness: PeerHarness) -> None:
    def check() -> None:
        assert harness.network.get_sent_events() <= set(harness.read_stored_events())

    harness.network.on_sent = check
    harness.runner.finish("t", TaskResult("success"))
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        assert await wait_for_task_status(harness, run) == "success"
        await trio.sleep(1)
    assert len(harness.network.get_sent_events()) == 4  # the submission, the claim, the result, the seal


async def test_store_failure_stops_the_peer_and_sends_nothing(autojump_clock: MockClock, harness: PeerHarness) -> None:
    errors: list[UserError] = []

    async def ask() -> None:
        try:
            await harness.peer.node.submit(make_submit_op(harness))
        except UserError as error:
            errors.append(error)

    sent = 0

    async def live() -> None:
        nonlocal sent
        async with harness.start() as nursery:
            sent = len(harness.network.sent)
            harness.store.fail_next_append()
            nursery.start_soon(ask)
            await trio.sleep_forever()

    with pytest.raises(BaseExceptionGroup) as caught:
        await live()
    assert isinstance(unwrap_single_error(caught.value), StoreFailed)
    assert len(harness.network.sent) == sent
    assert len(harness.read_stored_events()) == 1
    assert not errors
    assert not harness.runner.started


async def test_a_failing_store_starts_no_task(autojump_clock: MockClock, harness: PeerHarness) -> None:
    """The claim is saved in the same commit, so the task does not start if that commit fails."""
    commits = 0

    def fail_second(events: object) -> None:
        nonlocal commits
        commits += 1
        if commits == 2:
            raise StoreFailed("no space", "free some space")

    harness.store.before_append = fail_second
    with suppress(BaseExceptionGroup):
        async with harness.start():
            await harness.peer.node.submit(make_submit_op(harness, "a", "b", "c"))
            await trio.sleep(5)
            harness.runner.finish("a", TaskResult("success"))
            harness.runner.finish("b", TaskResult("success"))
            await trio.sleep_forever()
    assert {task.task for task in harness.runner.started} <= {"a", "b"}
    assert len(harness.store.commits) == 2  # the initial events, then the submission with its claims


async def test_many_stimuli_share_a_commit(autojump_clock: MockClock) -> None:
    author = make_two_member_history()
    harness = PeerHarness(author, slots=0)
    events = [author.write(2, submit()) for _ in range(2 * STIMULI_PER_COMMIT_MAX)]
    async with harness.start():
        harness.store.commits.clear()
        for event in events:
            harness.peer._inbox._send_channel.send_nowait(FrameReceived(OTHER, encode_events([event.data])))
        await wait_until_idle()
    # The waiting loop takes the first stimulus while the others accumulate.
    assert sum(harness.store.commits) == len(events)
    assert len(harness.store.commits) <= 3
    assert max(harness.store.commits) == STIMULI_PER_COMMIT_MAX


async def test_deliver_waits_while_the_inbox_is_full(autojump_clock: MockClock) -> None:
    harness = PeerHarness(peer=PeerSettings(inbox_max=2))
    for _ in range(2):
        await harness.peer.deliver(ShutdownStarted(False))
    with trio.move_on_after(10) as waiting:
        await harness.peer.deliver(ShutdownStarted(False))
    assert waiting.cancelled_caught
    assert harness.peer.inbox_depth() == 2


# Timers.


async def test_timers_fire_without_stimuli(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        before = len(harness.network.list_announcements())
        await trio.sleep(25)
        assert len(harness.network.list_announcements()) - before == 2  # one every ten seconds


async def test_past_deadline_does_not_starve_the_inbox(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        harness.replica.deadline = lambda now: now.monotonic - 1
        for _ in range(3):
            with trio.fail_after(5), pytest.raises(NotFound):
                await harness.peer.node.cancel(RunId("nothing"), "")


# -- members --------------------------------------------------------------------------------------------------------


async def test_sync_request_returns_all_missing_events(autojump_clock: MockClock) -> None:
    harness = PeerHarness(make_two_member_history(), slots=0)
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        request = SyncRequest((), bytes(32))
        await harness.peer.deliver(FrameReceived(OTHER, encode_message(request)))
        await wait_until_idle()
        frames = [
            message for message in harness.network.list_messages_to(OTHER) if isinstance(message, Events | SyncDone)
        ]
    assert run
    assert [
        data for frame in frames if isinstance(frame, Events) for data in frame.events
    ] == harness.read_stored_events()
    done = frames[-1]
    assert isinstance(done, SyncDone)
    assert done.fingerprint == harness.replica.clock.fingerprint


async def test_sync_recovers_after_the_requester_disconnects(
    autojump_clock: MockClock,
) -> None:
    harness = PeerHarness(make_two_member_history(), slots=0)
    request = FrameReceived(OTHER, encode_message(SyncRequest((), bytes(32))))
    async with harness.start():
        harness.network.accepts_frames = False
        await harness.peer.deliver(request)
        await wait_until_idle()
        assert not any(isinstance(message, SyncDone) for message in harness.network.list_messages_to(OTHER))
        harness.network.accepts_frames = True
        await harness.peer.deliver(request)
        await wait_until_idle()
        assert any(isinstance(message, SyncDone) for message in harness.network.list_messages_to(OTHER))


async def test_member_that_sends_garbage_is_disconnected(autojump_clock: MockClock) -> None:
    harness = PeerHarness(make_two_member_history())
    async with harness.start():
        with capture_logs() as lines:
            await harness.peer.deliver(FrameReceived(OTHER, b"\xff\xff"))
            await wait_until_idle()
    ((peer, reason),) = harness.network.dropped
    assert peer == OTHER
    assert reason
    assert [line["event"] for line in lines] == ["peer dropped"]


async def test_announcements_stay_ordered_across_a_restart_with_clock_rollback(
    autojump_clock: MockClock,
) -> None:
    """Peers order announcements by boot time and number, and would permanently ignore one that looked older."""
    harness = PeerHarness()
    async with harness.start():
        pass
    restarted = PeerHarness(harness.author, store=harness.store)
    restarted.wall_ms = WALL_MS - 365 * 24 * 3600 * 1000
    async with restarted.start():
        pass
    before, after = harness.network.list_announcements()[-1], restarted.network.list_announcements()[0]
    assert (before.boot_ms, before.number) < (after.boot_ms, after.number)


# -- requests -------------------------------------------------------------------------------------------------------


async def test_submission_is_durable_before_it_is_acknowledged(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        run = await harness.peer.node.submit(make_submit_op(harness))
        assert run in {run_of(decode_stored_event(data)) for data in harness.read_stored_events()}


async def test_submission_requires_the_submit_role(autojump_clock: MockClock) -> None:
    author = EventBuilder()
    author.join(2, "observe")
    harness = PeerHarness(author, 2)
    async with harness.start():
        with pytest.raises(NotAllowed):
            await harness.peer.node.submit(make_submit_op(harness))


async def test_rejects_a_submission_that_peers_could_not_decode(
    autojump_clock: MockClock, harness: PeerHarness
) -> None:
    async with harness.start():
        with pytest.raises(UserError):
            await harness.peer.node.submit(replace(make_submit_op(harness), workflow="w" * 300))
        with pytest.raises(UserError):
            await harness.peer.node.submit(make_submit_op(harness, *(f"t{number}" for number in range(TASKS_MAX + 1))))
    assert len(harness.read_stored_events()) == 1


async def test_an_unknown_run_cannot_be_cancelled(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        with pytest.raises(NotFound):
            await harness.peer.node.cancel(RunId("nothing"), "")


async def test_request_times_out_if_the_peer_does_not_respond(autojump_clock: MockClock) -> None:
    harness = PeerHarness(peer=PeerSettings(answer_timeout_s=3.0))
    start = trio.current_time()
    with pytest.raises(TryLater):
        await harness.peer.node.submit(make_submit_op(harness))  # it was never started
    assert trio.current_time() - start == 3.0


async def test_cancelled_request_does_not_block_later_requests(autojump_clock: MockClock, harness: PeerHarness) -> None:
    async with harness.start():
        with trio.CancelScope() as scope:
            scope.cancel()
            await harness.peer.node.submit(make_submit_op(harness))
        await wait_until_idle()
        assert await harness.peer.node.submit(make_submit_op(harness, "u"))
