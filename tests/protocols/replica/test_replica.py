"""Tests of the replica as a whole: the effects of each stimulus, including hostile input."""

from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from coterie_protocols.clock.event import Event, Tip, decode_event_untrusted, hash_author, shorten_frontier
from coterie_protocols.effects import (
    Disconnect,
    Effect,
    FetchBlobs,
    RememberAddresses,
    Save,
    Send,
    SendEvents,
    StartTask,
)
from coterie_protocols.encoding import compute_event_cid, encode
from coterie_protocols.stimuli import (
    GossipReceived,
    HandshakeCompleted,
    PeerConnected,
    TaskEnded,
    TaskResult,
)
from coterie_protocols.sync.messages import (
    Announcement,
    Events,
    PeerRecords,
    Probe,
    SyncDone,
    SyncRequest,
    hash_connected_members,
)
from protocols.builders import EventBuilder, cancel, claim, done, key, raw_body, run_of, seal, spec, submit
from protocols.histories import History, Move, moves
from protocols.replica_harness import ReplicaHarness, broadcasts, of, scheduling, sends, untimed


def peers(count: int, *, me: int = 1, settled: bool = True) -> ReplicaHarness:
    """Return a harness for a coterie of `count` members that can work and submit, with none connected."""
    pen = EventBuilder()
    for number in range(2, count + 1):
        pen.join(number)
    return ReplicaHarness(pen, me, scheduling(slots=0), settled=settled)


def saved(effects: list[Effect]) -> list[Event]:
    """Return the events that were saved."""
    return [effect.event for effect in of(effects, Save)]


# -- connecting and syncing ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("settled", [False, True])
def test_members_greet_each_other_and_a_new_replica_requests_a_sync(settled: bool) -> None:
    stage = peers(2, settled=settled)
    messages = [message for _, message in sends(stage.handle(PeerConnected(key(2).peer_id)))]
    asks = [] if settled else [SyncRequest]
    assert [type(message) for message in messages] == [Events, Announcement, PeerRecords, *asks, Probe]
    assert messages[0] == Events((stage.pen.entries[stage.me].data,))
    if asks:
        clock = stage.replica.clock
        assert messages[3] == SyncRequest(shorten_frontier(clock.frontier), clock.fingerprint)


def finish_sync(stage: ReplicaHarness, peer: int) -> list[Effect]:
    """Deliver a SyncDone that reports no new events."""
    clock = stage.replica.clock
    return stage.deliver_message(
        peer, SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, reply_requested=False)
    )


def test_sync_request_is_answered_and_a_reply_is_requested_if_behind() -> None:
    stage = peers(2)
    stage.connect(2)
    finish_sync(stage, 2)
    have = shorten_frontier({key(1).peer_id: Tip(9, compute_event_cid(b"news"))})
    (response,) = of(stage.deliver_message(2, SyncRequest(have, bytes(32))), SendEvents)
    assert (response.peer, response.have, response.reply_requested) == (key(2).peer_id, have, True)
    finish_sync(stage, 2)
    (response,) = of(stage.deliver_message(2, SyncRequest((), bytes(32))), SendEvents)
    assert not response.reply_requested  # the peer has fewer events
    clock = stage.replica.clock
    finish_sync(stage, 2)
    (response,) = of(
        stage.deliver_message(2, SyncRequest(shorten_frontier(clock.frontier), clock.fingerprint)), SendEvents
    )
    assert not response.reply_requested  # the peer has the same events


def test_requested_reply_is_sent_once() -> None:
    stage = peers(2)
    stage.connect(2)
    have = {key(1).peer_id: Tip(1, stage.pen.coterie)}
    (response,) = of(
        stage.deliver_message(2, SyncDone(shorten_frontier(have), bytes(32), reply_requested=True)), SendEvents
    )
    assert not response.reply_requested
    assert not of(
        stage.deliver_message(2, SyncDone(shorten_frontier(have), bytes(32), reply_requested=False)), SendEvents
    )


def test_heads_announced_during_a_sync_are_requested_afterwards() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    finish_sync(stage, 2)
    finish_sync(stage, 3)
    first, second = stage.pen.write(2), stage.pen.write(3)
    assert asked(stage.announce(2, heads=[first])) == [key(2).peer_id]
    assert asked(stage.announce(3, heads=[second])) == []  # the response in progress may include it
    stage.deliver_events(first, by=2)
    assert len(asked(finish_sync(stage, 2))) == 1
    stage.deliver_events(second, by=3)
    assert asked([*finish_sync(stage, 2), *finish_sync(stage, 3)]) == []


def asked(effects: list[Effect]) -> list[str]:
    """Return the peers that were sent a sync request."""
    return [peer for peer, message in sends(effects) if isinstance(message, SyncRequest)]


def test_forked_log_is_sent_in_full() -> None:
    stage = peers(3)
    stage.connect(2)
    clock = stage.replica.clock
    entry = stage.pen.entries[3]
    for time_ms in (1, 2):
        stage.deliver_events(stage.pen.write(3, prev=entry, parents=[entry], time_ms=time_ms), by=2)
    have = shorten_frontier(clock.frontier)
    (response,) = of(stage.deliver_message(2, SyncRequest(have, bytes(32))), SendEvents)
    assert response.have == tuple(tip for tip in have if tip.author != hash_author(key(3).peer_id))
    (response,) = of(stage.deliver_message(2, SyncRequest(have, clock.fingerprint)), SendEvents)
    assert response.have == have


def test_only_one_sync_request_is_outstanding() -> None:
    stage = peers(2)
    stage.connect(2)
    finish_sync(stage, 2)
    new_event = stage.pen.write(2)
    asked = [m for _, m in sends(stage.announce(2, heads=[new_event])) if isinstance(m, SyncRequest)]
    assert len(asked) == 1
    assert not [m for _, m in sends(stage.announce(2, heads=[new_event])) if isinstance(m, SyncRequest)]
    assert saved(stage.deliver_events(new_event, by=2)) == [new_event]
    assert not sends(stage.announce(2, heads=[new_event]))


def test_unanswered_sync_request_is_retried_with_another_peer() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    for peer in (2, 3):
        finish_sync(stage, peer)
    new_event = stage.pen.write(2)
    stage.announce(2, heads=[new_event])
    happened = stage.wait(stage.settings.sync_timeout_s)
    assert key(3).peer_id in {peer for peer, m in sends(untimed(happened)) if isinstance(m, SyncRequest)}


def test_retries_for_unavailable_events_are_bounded() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    lost = stage.pen.write(2)
    child = stage.pen.write(2, parents=[lost])
    stage.deliver_events(child, by=2)
    assert stage.replica.clock.get_missing_parents() == (lost.cid,)
    request_count = 0
    for _ in range(20):
        for peer in (2, 3):
            clock = stage.replica.clock
            effects = stage.deliver_message(
                peer, SyncDone(shorten_frontier(clock.frontier), clock.fingerprint, reply_requested=False)
            )
            request_count += sum(isinstance(message, SyncRequest) for _, message in sends(effects))
    assert request_count <= 3


def test_periodic_sync_picks_a_random_peer() -> None:
    stage = peers(3)
    stage.connect(2, 3)
    for peer in (2, 3):
        stage.deliver_message(peer, SyncDone((), stage.replica.clock.fingerprint, reply_requested=False))
    asked = [at for at, e in stage.wait(600.0) if isinstance(e, Send) and isinstance(sends([e])[0][1], SyncRequest)]
    # One round every 15 to 45 s. No peer responds, so each expired request is retried.
    assert len(asked) >= 600 / 45


def test_joining_peer_is_greeted_after_sending_its_entry() -> None:
    stage = peers(1)
    pen = stage.pen
    assert not sends(stage.handle(PeerConnected(key(2).peer_id)))
    entry = pen.join(2)
    effects = stage.deliver_events(entry, by=2)
    assert [event.header.parents for event in saved(effects)[:2]] == [(pen.coterie,), (entry.cid,)]
    assert [type(message) for peer, message in sends(effects) if peer == key(2).peer_id][:2] == [Events, Announcement]


# -- non-members, errors ------------------------------------------------------------------------------------------


def summarize(stage: ReplicaHarness) -> tuple[object, ...]:
    """Return the state that a non-member must not be able to change."""
    clock, state = stage.replica.clock, stage.replica.state
    scheduler = stage.replica.scheduler
    return (
        clock.fingerprint, clock.count, clock.pending_count, clock.heads, dict(clock.frontier), state.digest(),
        len(state.runs), dict(scheduler.held), dict(scheduler.leases), len(scheduler.open_tasks), len(stage.saved),
    )  # fmt: skip


def test_messages_from_non_members_change_nothing() -> None:
    stage = peers(2)
    pen = stage.pen
    run = run_of(stage.pen.write(1, submit()))
    stage.deliver_events(pen.events[-1])
    before = summarize(stage)
    foreign_event = pen.write(8, submit(), claim(run), cancel(run), parents=[pen.genesis])
    later = pen.write(8, claim(run), prev=foreign_event, parents=[pen.genesis])
    other = EventBuilder(9)
    for effects in (
        stage.handle(PeerConnected(key(8).peer_id)),
        stage.deliver_events(foreign_event, by=8),
        stage.deliver_events(later, by=8),
        stage.deliver_events(foreign_event, by=2),
        stage.deliver_events(other.genesis, by=8),
        stage.announce(8, events=[foreign_event]),
        stage.announce(2, events=[foreign_event]),
        stage.deliver_message(8, SyncRequest((), bytes(32))),
        stage.deliver_message(8, SyncDone((), bytes(32), reply_requested=True)),
        stage.deliver_events(*[pen.genesis] * 9, by=8),
        stage.frame(8, b"garbage"),
        stage.handle(GossipReceived(key(8).peer_id, b"garbage")),
        stage.disconnect(8),
    ):
        assert not of(effects, Save)
        assert not of(effects, Send)
        assert not of(effects, SendEvents)
        assert not of(effects, FetchBlobs)
        assert not of(effects, RememberAddresses)
        assert summarize(stage) == before


def test_two_new_members_complete_the_membership_handshake() -> None:
    pen = EventBuilder()
    entries = {number: pen.join(number) for number in (2, 3)}
    local, remote = (ReplicaHarness(pen, me, known=[pen.genesis, entries[me]]) for me in (2, 3))
    assert not sends(local.handle(PeerConnected(key(3).peer_id)))
    assert not sends(remote.handle(PeerConnected(key(2).peer_id)))
    ((peer, first_message),) = sends(local.handle(HandshakeCompleted(key(3).peer_id)))
    assert (peer, first_message) == (key(3).peer_id, Events((pen.genesis.data, entries[2].data)))
    (_, greeting), *_ = sends(remote.deliver_message(2, first_message))
    assert greeting == Events((pen.genesis.data, entries[3].data))
    local.deliver_message(3, greeting)
    for stage in (local, remote):
        assert {key(1).peer_id, key(2).peer_id, key(3).peer_id} == set(stage.replica.state.members)


def test_entry_chain_is_not_resent_to_a_peer_that_knows_it() -> None:
    stage = peers(2)
    stage.connect(2)
    (lineage,) = sends(stage.handle(HandshakeCompleted(key(2).peer_id)))
    stage.deliver_message(2, PeerRecords((), bytes(32)))
    assert not sends(stage.handle(HandshakeCompleted(key(2).peer_id)))
    stage.disconnect(2)
    stage.connect(2)  # it may have lost its clock in the meantime
    assert sends(stage.handle(HandshakeCompleted(key(2).peer_id))) == [lineage]


def test_transient_non_members_leave_no_state_behind() -> None:
    stage = peers(2)
    stage.connect(2)
    status_count = len(stage.replica.presence._statuses)
    changed_at = stage.replica.presence.changed_at
    stage.wait(3.0)
    for number in range(100, 200):
        stage.handle(PeerConnected(key(number).peer_id))
        stage.disconnect(number)
    assert len(stage.replica.presence._statuses) == status_count
    assert stage.replica.presence.changed_at == changed_at  # otherwise each one would delay claims while they settle


def test_protocol_violation_disconnects_the_peer() -> None:
    stage = peers(2)
    stage.connect(2)
    good = stage.pen.write(2)
    bad = seal(key(2), {**raw_body(stage.pen.write(2)), "lamport": 99})
    for effects in (
        stage.frame(2, b"garbage"),
        stage.handle(GossipReceived(key(2).peer_id, b"\xa0")),
        stage.deliver_message(2, Events((good.data, bad))),
        stage.deliver_message(2, Events((good.data[:-1] + b"\x00",))),
    ):
        (disconnect,) = of(effects, Disconnect)
        assert disconnect.peer == key(2).peer_id
    assert stage.replica.clock.has_event(good.cid)  # valid events before the violation are kept


def test_unknown_message_kind_does_not_disconnect_the_peer() -> None:
    stage = peers(2)
    stage.connect(2)
    assert stage.frame(2, encode({"kind": "later", "what": 1})) == []


def test_an_observers_ops_change_nothing() -> None:
    pen = EventBuilder()
    pen.join(2, "observe")
    pen.join(3)
    stage = ReplicaHarness(pen, 1)
    stage.connect(2, 3)
    submission = pen.write(3, submit(spec("t", labels=("nowhere",))))
    stage.deliver_events(submission, by=3)
    run = run_of(submission)
    state = stage.replica.state
    views = {task: state.runs[0].get_view(task, state.authority) for task in state.runs[0].specs}
    taken = pen.write(2, claim(run))
    effects = stage.deliver_events(
        taken, pen.write(2, done(run, taken)), pen.write(2, cancel(run)), pen.write(2, submit()), by=2
    )
    assert len(saved(effects)) == 4  # stored so that all peers have the same events
    assert {task: state.runs[0].get_view(task, state.authority) for task in state.runs[0].specs} == views
    assert len(state.runs) == 1
    assert not stage.replica.scheduler.leases
    assert not of(effects, FetchBlobs)


@pytest.mark.slow
@settings(max_examples=40)
@given(moves, st.integers(0, 2**32))
def test_replica_survives_any_history_in_any_order(moves: list[Move], seed: int) -> None:
    """The replica must handle forks, invalidated members and any claims, and then become idle."""
    pen = History(moves).pen
    events = list(pen.events)
    for me in (1, 3):
        stage = ReplicaHarness(pen, me, known=events[:4], settled=True)
        stage.connect(2, slots=1)
        order = Random(seed).sample(events, len(events))
        for event in [*order, *events]:
            stage.deliver_events(event, by=2)
        for start in of(untimed(stage.wait(40.0)), StartTask):
            stage.handle(TaskEnded(start.run, start.task, start.claim, TaskResult("success")))
        assert {event.cid for event in events} <= stage.saved.keys()
        for event in stage.saved.values():
            decode_event_untrusted(event.data)
        pen.events[len(events) :] = []


def test_announcement_includes_the_connected_members_hash() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    stage = ReplicaHarness(pen, 1)
    assert stage.replica.announcer.compose(stage.replica.clock, ()).connected_hash == b""
    stage.connect(3, 2)
    assert broadcasts(untimed(stage.wait(10.0)))[-1].connected_hash == hash_connected_members(
        key(number).peer_id for number in (1, 2, 3)
    )
    stage.disconnect(2)
    assert broadcasts(untimed(stage.wait(10.0)))[-1].connected_hash == hash_connected_members(
        key(number).peer_id for number in (1, 3)
    )


def test_an_announcement_measures_clock_skew() -> None:
    stage = peers(3)
    stage.connect(2)
    stage.announce(2, time_ms=stage.instant().wall_ms + 3_600_000)
    assert stage.replica.presence.get_status(key(2).peer_id).clock_skew_ms == 3_600_000
