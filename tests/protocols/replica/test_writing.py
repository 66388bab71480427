"""Tests for which events a peer writes, announces and defers."""

from itertools import pairwise

import pytest

from coterie_protocols.clock.event import Event, decode_event_untrusted, shorten_frontier
from coterie_protocols.clock.ops import Claim, Done, RunId, Submit
from coterie_protocols.effects import (
    Broadcast,
    Effect,
    FetchBlobs,
    RememberAddresses,
    Reply,
    Save,
    StartTask,
    ViewChanged,
)
from coterie_protocols.encoding import blob_cid_from_digest, encode_link
from coterie_protocols.errors import NotAllowed, NotFound, TryLater, UserError
from coterie_protocols.replica.event_log import HEADS_MAX
from coterie_protocols.replica.local_requests import QUEUED_REQUESTS_MAX
from coterie_protocols.stimuli import (
    DeadlineReached,
    RunCancelled,
    RunSubmitted,
    ShutdownStarted,
    TaskEnded,
    TaskResult,
)
from coterie_protocols.sync.messages import GOSSIP_BYTES_MAX, SyncDone, SyncRequest
from coterie_protocols.sync.sync import DUPLICATE_DETECTION_S
from protocols.builders import PLAN, EventBuilder, claim, key, run_of, spec, submit
from protocols.replica_harness import ReplicaHarness, broadcasts, of, scheduling, sends, untimed


def peers(count: int, *, me: int = 1) -> ReplicaHarness:
    """Return a harness for a coterie of `count` members that can work and submit, with none connected."""
    pen = EventBuilder()
    for number in range(2, count + 1):
        pen.join(number)
    return ReplicaHarness(pen, me, scheduling(slots=0))


def by_id(*numbers: int) -> list[int]:
    """Sort key numbers by peer ID."""
    return sorted(numbers, key=lambda number: key(number).peer_id)


def saved(effects: list[Effect]) -> list[Event]:
    """Return the events that were saved."""
    return [effect.event for effect in of(effects, Save)]


# -- recovering -----------------------------------------------------------------------------------------------------


def recovering() -> ReplicaHarness:
    """Return a member that has just started."""
    pen = EventBuilder()
    pen.join(2)
    return ReplicaHarness(pen, 1, settled=False)


def test_requests_are_queued_until_the_own_log_is_synced() -> None:
    stage = recovering()
    stage.connect(2)
    assert not of(stage.handle(RunSubmitted(1, submit())), Reply)
    own = stage.pen.write(1)  # written before the disk was restored from a backup
    stage.deliver_events(own, by=2)
    clock = stage.replica.clock
    effects = stage.deliver_message(
        2, SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, reply_requested=True)
    )
    effects += untimed(stage.wait(DUPLICATE_DETECTION_S))
    ((event, _),) = stage.written(effects, Submit)
    assert event.header.prev == own.cid
    assert of(effects, Reply)[0].run == run_of(event)
    assert not clock.forks


def test_recovery_times_out() -> None:
    stage = recovering()
    stage.handle(RunSubmitted(1, submit()))
    at, reply = stage.wait_for(Reply)
    assert (at, reply.error) == (3.0, None)


def test_matching_sync_request_ends_recovery() -> None:
    stage = recovering()
    stage.connect(2)
    stage.handle(RunSubmitted(1, submit()))
    clock = stage.replica.clock
    effects = stage.deliver_message(2, SyncRequest(shorten_frontier(clock.frontier), clock.fingerprint))
    assert of(effects + untimed(stage.wait(DUPLICATE_DETECTION_S)), Reply)


def test_single_member_skips_recovery() -> None:
    assert of(ReplicaHarness(EventBuilder(), 1, settled=False).handle(RunSubmitted(1, submit())), Reply)


def test_queued_requests_are_bounded() -> None:
    stage = recovering()
    for number in range(QUEUED_REQUESTS_MAX):
        assert not of(stage.handle(RunSubmitted(number, submit())), Reply)
    (reply,) = of(stage.handle(RunSubmitted(9_999, submit())), Reply)
    assert isinstance(reply.error, TryLater)
    assert len(of(untimed(stage.wait(4.0)), Reply)) == QUEUED_REQUESTS_MAX


def test_nothing_is_claimed_while_recovering() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.write(2, submit())
    stage = ReplicaHarness(pen, 1, settled=False)
    assert not stage.written(stage.first, Claim)
    at, _ = stage.wait_for(StartTask)
    assert at >= 3.0


# -- the user's requests ----------------------------------------------------------------------------------------------


def test_submitting_requires_the_submit_role() -> None:
    pen = EventBuilder()
    pen.join(2, "work")
    stage = ReplicaHarness(pen, 2)
    for stimulus in (RunSubmitted(1, submit()), RunCancelled(2, RunId("r"), "")):
        effects = stage.handle(stimulus)
        assert isinstance(of(effects, Reply)[0].error, NotAllowed)
        assert not saved(effects)


def test_cancelling_an_unknown_run_fails() -> None:
    (reply,) = of(peers(1).handle(RunCancelled(1, RunId("nowhere"), "why")), Reply)
    assert isinstance(reply.error, NotFound)


@pytest.mark.parametrize(
    "op",
    [
        submit(*(spec(f"{i} " + "x" * 200) for i in range(400))),
        submit(workflow="x" * 257),
        submit(priority=1_001.0),
        submit(spec("a"), spec("a")),
        submit(spec("a" * 257)),
        submit(spec("a", labels=["l"] * 33)),
        submit(workflow="\ud800"),
        submit(spec("a", "later"), spec("later")),
        submit(retries=101),
    ],
    ids=["too large", "name", "priority", "twice", "id", "labels", "surrogate", "order", "retries"],
)
def test_invalid_submission_is_never_written(op: Submit) -> None:
    """An event that other peers reject would block this peer's log permanently."""
    stage = peers(1)
    effects = stage.handle(RunSubmitted(1, op))
    assert isinstance(of(effects, Reply)[0].error, UserError)
    assert not saved(effects)


@pytest.mark.parametrize(
    "result",
    [
        TaskResult("success", {"big": "x" * 60_000}),
        TaskResult("success", {"big": "x" * 20_000}),
        TaskResult("success", {str(i): "" for i in range(300)}),
        TaskResult("success", {"odd": "\ud800"}),
        TaskResult("success", started_ms=-5),
        TaskResult("failure", reason="\udcff" * 700),
    ],
    ids=["large", "long value", "many", "surrogate", "time", "reason"],
)
def test_invalid_result_becomes_a_failure_with_a_reason(result: TaskResult) -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit())), StartTask)
    effects = stage.handle(TaskEnded(start.run, "t", start.claim, result))
    ((event, op),) = stage.written(effects, Done)
    assert op.status == "failure"
    assert op.reason
    assert decode_event_untrusted(event.data) == event


def test_release_with_any_reason_is_decodable() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit())), StartTask)
    for event in saved(stage.handle(TaskEnded(start.run, "t", start.claim, None, "\udcff" * 700))):
        assert decode_event_untrusted(event.data) == event


def test_cancel_with_any_reason_is_decodable() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    (start,) = of(stage.handle(RunSubmitted(1, submit())), StartTask)
    for event in saved(stage.handle(RunCancelled(2, start.run, "\udcff" * 700))):
        assert decode_event_untrusted(event.data) == event


# -- announcing -----------------------------------------------------------------------------------------------------


def test_new_events_are_announced_inline_immediately() -> None:
    stage = peers(1)
    effects = stage.handle(RunSubmitted(1, submit()))
    (announcement,) = broadcasts(effects)
    assert announcement.events == tuple(event.data for event in saved(effects))
    assert announcement.heads == tuple(head.cid for head in stage.replica.clock.heads)
    assert isinstance(effects.index(of(effects, Save)[0]), int)
    assert effects.index(of(effects, Save)[0]) < effects.index(of(effects, Broadcast)[0])


def test_announcements_are_rate_limited() -> None:
    stage = peers(1)
    times: list[float] = []
    shown: list[bytes] = []
    for number in range(100):
        effects = [(stage.now, effect) for effect in stage.handle(RunSubmitted(number, submit()))]
        effects += stage.wait(0.013)
        times += [at for at, effect in effects if isinstance(effect, Broadcast)]
        shown += [data for a in broadcasts([effect for _, effect in effects]) for data in a.events]
    assert min(b - a for a, b in pairwise(times)) >= stage.settings.announce_interval_s - 1e-9
    assert len(times) >= 100 * 0.013 / stage.settings.announce_interval_s - 1
    assert shown == [event.data for event in stage.pen.events[1:]][: len(shown)]


def test_idle_peers_are_quiet() -> None:
    stage = peers(1)
    stage.wait(10.0)
    assert 9 <= len(broadcasts(untimed(stage.wait(100.0)))) <= 11


def test_announcement_fits_into_a_gossip_message() -> None:
    labels = frozenset(f"{i:02d}-" + "ü" * 60 for i in range(32))
    stage = ReplicaHarness(EventBuilder(), 1, scheduling(slots=64, labels=labels))
    happened = stage.handle(RunSubmitted(1, submit(*(spec(str(i)) for i in range(64)))))
    happened += untimed(stage.wait(30.0))
    assert len(of(happened, StartTask)) == 64
    assert all(len(effect.data) <= GOSSIP_BYTES_MAX for effect in of(happened, Broadcast))
    with pytest.raises(ValueError, match="labels"):
        ReplicaHarness(EventBuilder(), 1, scheduling(labels=frozenset(f"{i:02d}-" + "ü" * 253 for i in range(32))))


def test_announced_addresses_are_stored() -> None:
    stage = peers(2)
    (remember,) = of(stage.connect(2), RememberAddresses)
    assert remember == RememberAddresses(key(2).peer_id, ("/ip4/127.0.0.1/tcp/2",))
    assert not of(stage.announce(2), RememberAddresses)


def test_announced_events_are_saved() -> None:
    stage = peers(2)
    new_event = stage.pen.write(2, submit())
    effects = stage.announce(2, events=[new_event], heads=[new_event])
    assert saved(effects) == [new_event]
    assert ViewChanged(run_of(new_event)) in effects
    assert of(effects, FetchBlobs) == [FetchBlobs((PLAN,), (key(2).peer_id,), key(2).peer_id)]


def test_logs_of_own_runs_are_fetched() -> None:
    stage = peers(2)
    (reply,) = of(stage.handle(RunSubmitted(1, submit())), Reply)
    assert reply.run is not None
    claim_event = stage.pen.write(2, claim(reply.run))
    log = blob_cid_from_digest(b"\x07" * 32)
    ended = stage.pen.write(2, Done(reply.run, "t", 1, claim_event.cid, "success", {}, log, 1, 2, ""))
    assert of(stage.deliver_events(claim_event, ended, by=2), FetchBlobs) == [
        FetchBlobs((log,), (key(2).peer_id,), key(2).peer_id)
    ]


def test_shutdown_is_announced() -> None:
    stage = peers(2)
    stage.connect(2)
    effects = stage.replica.announce_shutdown(stage.instant())
    (announcement,) = broadcasts(effects)
    assert announcement.leaving
    assert [(peer, message) for peer, message in sends(effects)] == [(key(2).peer_id, announcement)]


# -- many heads -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("chosen", [True, False])
def test_one_chosen_peer_merges_excess_heads(chosen: bool) -> None:
    lower, higher = by_id(1, 2)
    stage = peers(2, me=lower if chosen else higher)
    other = higher if chosen else lower
    stage.connect(other)
    for number in range(100, 100 + HEADS_MAX + 1):
        stage.deliver_events(stage.pen.join(number, parents=[stage.pen.genesis]), by=other)
    assert len(stage.replica.clock.heads) > HEADS_MAX
    happened = stage.wait(12.0)
    written = [(at, e.event) for at, e in happened if isinstance(e, Save) and not e.event.ops]
    assert len(written) == (1 if chosen else 0)
    if chosen:
        _, event = written[0]
        assert (event.ops, len(event.header.parents)) == ((), 8)
        assert len(stage.replica.clock.heads) <= HEADS_MAX


def test_no_merge_is_needed_if_an_event_merges_the_heads_in_time() -> None:
    stage = peers(1)
    for number in range(100, 100 + HEADS_MAX + 1):
        stage.deliver_events(stage.pen.join(number, parents=[stage.pen.genesis]), by=number)
    stage.wait(4.0)
    stage.handle(RunSubmitted(1, submit()))
    assert not [e for e in of(untimed(stage.wait(10.0)), Save) if not e.event.ops]


# -- other cases -----------------------------------------------------------------------------------------------------


def test_idle_stimuli_have_no_effects() -> None:
    stage = peers(1)
    assert stage.handle(DeadlineReached()) == []
    assert stage.handle(ShutdownStarted()) == []


def test_unexpected_result_is_ignored() -> None:
    stage = peers(1)
    assert not saved(stage.handle(TaskEnded(RunId("r"), "t", stage.pen.coterie, TaskResult("success"))))


def test_stored_events_are_loaded_without_verification() -> None:
    pen = EventBuilder()
    pen.join(2)
    last = pen.write(2, submit())
    corrupted = last.data[:-1] + bytes([last.data[-1] ^ 1])
    stage = ReplicaHarness(
        pen, 1, scheduling(slots=0), known=[*pen.events[:-1], decode_event_untrusted(corrupted, verify=False)]
    )
    assert stage.replica.clock.get_log_length(key(2).peer_id) == 2
    assert encode_link(last.cid) != encode_link(stage.replica.clock.heads[0].cid)
