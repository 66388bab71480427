"""Tests that a joining peer works from a partial snapshot and then replaces it with the full clock."""

import gc
import weakref
from collections.abc import Sequence
from dataclasses import replace

import pytest

from coterie_protocols.clock.decisions import SetVoters
from coterie_protocols.clock.ops import Cache, Claim, Note, Rerun, Saved, Submit
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.effects import (
    Disconnect,
    Effect,
    ReplaceLog,
    SendClockChunk,
    SendEvents,
    SendPartialSnapshot,
    StartTask,
)
from coterie_protocols.encoding import blob_cid_from_digest
from coterie_protocols.replica.history import partial_snapshots, pruning
from coterie_protocols.replica.history.state_transfer import COMPLETE_CLOCK_TIMEOUT_S
from coterie_protocols.stimuli import PeerDisconnected, RetentionUpdated
from coterie_protocols.sync.messages import ClockChunk, ClockChunkRequest, EventsPruned, JoinRejected, SyncRequest
from protocols.builders import PLAN, EventBuilder, cancel, claim, done, key, register, run_of, submit
from protocols.replica.history.test_pruning import checkpoint
from protocols.replica_harness import ReplicaHarness, of, sends, untimed

FOUNDER, WORKER, JOINING_PEER = 1, 2, 3


@pytest.fixture(autouse=True)
def _small_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partial_snapshots, "EVENTS_MIN", 20)
    monkeypatch.setattr(partial_snapshots, "SIZE_RATIO_MIN", 1)
    monkeypatch.setattr(partial_snapshots, "ENDED_RUNS", 1)


def make_history(runs: int = 20) -> EventBuilder:
    """Build a history with a worker, a joining peer, a registered workflow, finished runs and one queued run."""
    pen = EventBuilder()
    pen.join(WORKER)
    pen.join(JOINING_PEER)
    pen.write(WORKER, register("nightly"))
    for _ in range(runs):
        submission = pen.write(WORKER, submit())
        pen.write(WORKER, done(run_of(submission), pen.write(WORKER, claim(run_of(submission)))))
    pen.write(FOUNDER, submit())
    return pen


def request_snapshot(sender: ReplicaHarness) -> SendPartialSnapshot:
    """Return the partial snapshot that a member sends to the joining peer."""
    (sent,) = of(
        sender.deliver_message(JOINING_PEER, SyncRequest((), bytes(32), accepts_snapshot=True)), SendPartialSnapshot
    )
    return sent


def make_joining_peer(pen: EventBuilder) -> ReplicaHarness:
    """Return a peer that has only the entries and has just sent the founder a sync request."""
    stage = ReplicaHarness(pen, JOINING_PEER, known=pen.events[:3], settled=False)
    requests = [message for _, message in sends(stage.connect(FOUNDER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in requests] == [True]
    return stage


def send_snapshot(
    stage: ReplicaHarness,
    sender: ReplicaHarness,
    sent: SendPartialSnapshot,
    snapshot: PartialSnapshot | None = None,
    *,
    by: int = FOUNDER,
) -> list[Effect]:
    """Send the peer a partial snapshot from member `by`."""
    events = [event for event in sender.saved.values() if event.cid in sent.events]
    return stage.deliver_message(by, snapshot or sent.snapshot) + stage.sync_events(*events, by=by)


def transfer_full_clock(stage: ReplicaHarness, sender: ReplicaHarness) -> list[Effect]:
    """Wait until the peer requests the full clock, then deliver it."""
    for _ in range(50):
        requests = [peer for peer, message in sends(untimed(stage.wait(1))) if message == ClockChunkRequest(0)]
        if sender.peer in requests:
            break
    response = sender.deliver_message(JOINING_PEER, ClockChunkRequest(0))
    for _, message in sends(response):
        stage.deliver_message(sender.me, message)
    (part,) = of(response, SendClockChunk)
    events = [
        event.data
        for event in sender.saved.values()
        if not part.skip_prunable or sender.replica.persistence.is_retained(event)
    ]
    stage.deliver_message(sender.me, ClockChunk(tuple(events), 99))
    return stage.deliver_message(sender.me, ClockChunk((), 99))


def make_peer_with_snapshot(pen: EventBuilder) -> tuple[ReplicaHarness, ReplicaHarness]:
    """Return a joining peer that has a partial snapshot, and the founder."""
    sender = ReplicaHarness(pen, FOUNDER)
    stage = make_joining_peer(pen)
    sent = request_snapshot(sender)
    assert len(sent.events) < sender.replica.clock.count / 3
    assert len(of(send_snapshot(stage, sender, sent), ReplaceLog)) == 1
    return stage, sender


def get_chunk_requests(effects: Sequence[Effect]) -> list[int]:
    """Return the positions from which the peer requested the full clock."""
    return [message.after for _, message in sends(effects) if isinstance(message, ClockChunkRequest)]


def test_peer_works_from_a_snapshot_and_requests_the_full_clock() -> None:
    pen = make_history()
    waiting, stage, sender = pen.events[-1], make_joining_peer(pen), ReplicaHarness(pen, FOUNDER)
    effects = send_snapshot(stage, sender, request_snapshot(sender))
    assert get_chunk_requests(effects) == [0]
    assert stage.replica.state.is_partial
    assert set(stage.replica.state.registrations) == {"nightly"}
    assert len(stage.replica.state.runs) == 2, "the queued run and the last finished run"
    stage.disconnect(FOUNDER)
    _, started = stage.wait_for(StartTask)
    assert started.run == run_of(waiting)


def test_full_clock_replaces_the_snapshot_and_keeps_local_events() -> None:
    stage, sender = make_peer_with_snapshot(make_history())
    stage.wait(2)
    run, _ = stage.handle_submission(submit())
    old = list(sender.saved.values())
    effects = stage.deliver_message(FOUNDER, ClockChunk(tuple(event.data for event in old[:30]), None))
    assert get_chunk_requests(effects) == []
    effects = stage.deliver_message(FOUNDER, ClockChunk(tuple(event.data for event in old[30:]), 99))
    assert get_chunk_requests(effects) == [99]
    assert stage.replica.state.is_partial
    effects = stage.deliver_message(FOUNDER, ClockChunk((), 99))
    assert len(of(effects, ReplaceLog)) == 1
    assert not stage.replica.state.is_partial
    assert stage.replica.state.run(run) is not None
    sender.sync_events(*stage.saved.values(), by=JOINING_PEER)
    stage.sync_events(*(event for event in sender.saved.values() if event not in old))  # its claim of the new run
    assert sender.replica.clock.fingerprint == stage.replica.clock.fingerprint
    assert sender.replica.state.digest() == stage.replica.state.digest()


INVALID_SNAPSHOTS = {
    "horizon beyond the last event": lambda it: replace(it, horizon={**it.horizon, key(WORKER).peer_id: 10_000}),
    "unknown head": lambda it: replace(it, heads=(*it.heads, "b" + it.heads[0][1:-4] + "aaaa")),
    "omitted workflow": lambda it: replace(it, permanent_fingerprint=bytes(32)),
}


@pytest.mark.parametrize("name", INVALID_SNAPSHOTS)
def test_invalid_snapshot_is_discarded(name: str) -> None:
    pen = make_history()
    sender, stage = ReplicaHarness(pen, FOUNDER), make_joining_peer(pen)
    before, sent = dict(stage.saved), request_snapshot(sender)
    effects = send_snapshot(stage, sender, sent, INVALID_SNAPSHOTS[name](sent.snapshot))
    assert [effect.peer for effect in of(effects, Disconnect)] == [key(FOUNDER).peer_id]
    assert not of(effects, ReplaceLog)
    assert (stage.saved, stage.staged_log.events) == (before, {})


def test_snapshot_is_not_served_as_the_full_clock() -> None:
    stage, _ = make_peer_with_snapshot(make_history())
    stage.connect(WORKER)
    for request in (SyncRequest((), bytes(32)), ClockChunkRequest(0)):
        effects = stage.deliver_message(WORKER, request)
        assert not [
            message for message in effects if isinstance(message, SendEvents | SendPartialSnapshot | SendClockChunk)
        ]
        assert not [message for _, message in sends(effects) if isinstance(message, JoinRejected | EventsPruned)]


def test_requests_the_clock_elsewhere_if_the_sender_is_unavailable() -> None:
    stage, _ = make_peer_with_snapshot(make_history())
    stage.connect(WORKER)
    requests = [
        (peer, m.after)
        for peer, m in sends(stage.handle(PeerDisconnected(key(FOUNDER).peer_id)))
        if isinstance(m, ClockChunkRequest)
    ]
    assert requests == [(key(WORKER).peer_id, 0)]
    later = stage.wait(15)
    assert get_chunk_requests([effect for _, effect in later]) == [0]


def test_incomplete_clock_does_not_replace_the_snapshot() -> None:
    pen = make_history()
    stage, sender = make_peer_with_snapshot(pen)
    old = list(sender.saved.values())[:40]
    stage.deliver_message(FOUNDER, ClockChunk(tuple(event.data for event in old), 40))
    assert not of(stage.deliver_message(FOUNDER, ClockChunk((), 40)), ReplaceLog)
    assert stage.replica.state.is_partial
    assert not stage.staged_log.events


def test_no_checkpoint_is_written_from_a_snapshot() -> None:
    stage, _ = make_peer_with_snapshot(make_history())
    seqs = {author: tip.seq for author, tip in stage.replica.clock.frontier.items()}
    effects = stage.handle(RetentionUpdated(seqs, 1_000, seqs, 1_000, 1_000))
    assert not stage.written(effects, Claim)
    assert effects == []


def test_snapshot_is_sent_only_on_request_and_for_a_long_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    sender = ReplicaHarness(make_history(), FOUNDER)
    assert of(sender.deliver_message(JOINING_PEER, SyncRequest((), bytes(32))), SendEvents)
    monkeypatch.setattr(partial_snapshots, "EVENTS_MIN", 1_000)
    assert of(sender.deliver_message(JOINING_PEER, SyncRequest((), bytes(32), accepts_snapshot=True)), SendEvents)


def test_member_with_a_full_clock_ignores_snapshots() -> None:
    pen = make_history()
    sender, stage = ReplicaHarness(pen, FOUNDER), ReplicaHarness(pen, WORKER, settled=False)
    requests = [message for _, message in sends(stage.connect(FOUNDER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in requests] == [False]
    before = dict(stage.saved)
    assert not of(send_snapshot(stage, sender, request_snapshot(sender)), ReplaceLog)
    assert (stage.saved, stage.replica.state.is_partial) == (before, False)


def test_sole_author_of_a_long_clock_does_not_request_a_snapshot() -> None:
    pen = EventBuilder()
    pen.join(WORKER)
    for _ in range(150):
        pen.write(FOUNDER, submit())
    stage = ReplicaHarness(pen, FOUNDER, settled=False)
    requests = [message for _, message in sends(stage.connect(WORKER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in requests] == [False]


def test_snapshot_from_a_non_admin_is_ignored() -> None:
    pen = make_history()
    sender, stage = ReplicaHarness(pen, WORKER), ReplicaHarness(pen, JOINING_PEER, known=pen.events[:3], settled=False)
    requests = [message for _, message in sends(stage.connect(WORKER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in requests] == [False]
    sent = request_snapshot(sender)
    events = [event for event in sender.saved.values() if event.cid in sent.events]
    assert not of(stage.deliver_message(WORKER, sent.snapshot) + stage.sync_events(*events, by=WORKER), ReplaceLog)
    assert not stage.replica.state.is_partial


def test_admin_is_asked_for_a_snapshot_during_another_sync() -> None:
    pen = make_history()
    sender, stage = ReplicaHarness(pen, FOUNDER), ReplicaHarness(pen, JOINING_PEER, known=pen.events[:3], settled=False)
    stage.connect(WORKER)
    stage.deliver_events(*pen.events[:20], by=WORKER)
    requests = [message for _, message in sends(stage.connect(FOUNDER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in requests] == [True]
    effects = send_snapshot(stage, sender, request_snapshot(sender))
    assert len(of(effects, ReplaceLog)) == 1
    requests = [peer for peer, message in sends(effects) if isinstance(message, SyncRequest)]
    assert requests == [key(WORKER).peer_id], "a new request cancels the first response"
    stage.deliver_events(*pen.events[20:], by=WORKER)  # events that were in transit
    assert len(stage.replica.state.runs) == 2


def test_snapshot_includes_caches_and_notes() -> None:
    pen = make_history()
    pen.write(FOUNDER, Note("variables", {"REGION": "eu"}))
    before = pen.write(WORKER, submit())
    claim_event = pen.write(WORKER, claim(run_of(before)))
    saved = Cache("linux-deps", "v1", "refs/heads/main", PLAN, 5)
    deleted = replace(saved, key="deleted", blob=blob_cid_from_digest(bytes(32)))
    pen.write(WORKER, replace(done(run_of(before), claim_event), caches=(saved, deleted)))
    pen.write(WORKER, Saved(run_of(before), "t", claim_event.cid, deleted=(deleted,)))
    for _ in range(5):
        ended = pen.write(WORKER, submit())
        pen.write(WORKER, done(run_of(ended), pen.write(WORKER, claim(run_of(ended)))))
    stage, sender = make_peer_with_snapshot(pen)
    assert stage.replica.state.run(run_of(before)) is None
    assert sender.replica.state.caches == stage.replica.state.caches == (saved,)
    assert stage.replica.state.get_notes("variables") == sender.replica.state.get_notes("variables")


def test_rerun_is_not_claimed_until_the_original_run_is_known() -> None:
    pen = make_history()
    ended = run_of(next(event for event in pen.events if isinstance(event.ops[0], Submit)))
    stage, sender = make_peer_with_snapshot(pen)
    stage.wait(2)
    stage.disconnect(FOUNDER)
    rerun_event = pen.write(FOUNDER, replace(submit(), rerun=Rerun(ended, 2, failed=True)))
    sender.sync_events(rerun_event, by=WORKER)
    stage.connect(FOUNDER, slots=0)
    stage.sync_events(rerun_event, by=FOUNDER)
    assert run_of(rerun_event) not in {start.run for start in of(untimed(stage.wait(8)), StartTask)}
    transfer_full_clock(stage, sender)
    stage.wait(3)
    run_state = stage.replica.state.run(run_of(rerun_event))
    assert run_state is not None
    assert run_state.get_view("t", stage.replica.state.authority).status == "success", (
        "the rerun reuses the original result"
    )


def test_peer_with_a_snapshot_can_serve_a_snapshot() -> None:
    """While the founder is offline, an admin that has just joined admits the next peer."""
    pen = make_history()
    pen.join(4, "admin", "submit", "work")
    entries = [*pen.events[:3], pen.events[-1]]
    first, founder = (
        ReplicaHarness(pen, 4, known=[pen.events[0], pen.events[-1]], settled=False),
        ReplicaHarness(pen, FOUNDER),
    )
    first.connect(FOUNDER)
    assert of(send_snapshot(first, founder, request_snapshot(founder)), ReplaceLog)
    first.disconnect(FOUNDER)
    second = ReplicaHarness(pen, JOINING_PEER, known=entries, settled=False)
    second.connect(4)
    sent = request_snapshot(first)
    assert of(send_snapshot(second, first, sent, by=4), ReplaceLog)
    assert second.replica.state.digest() == first.replica.state.digest()
    second.connect(FOUNDER)
    transfer_full_clock(second, founder)
    founder.sync_events(*second.saved.values(), by=JOINING_PEER)
    assert second.replica.state.digest() == founder.replica.state.digest()


def test_events_lost_with_the_sender_do_not_block_forever() -> None:
    """The other peers lack the sender's last events, so they can never accept the joining peer's descendants of
    them.
    """
    pen = make_history()
    others = ReplicaHarness(pen, WORKER)
    for _ in range(3):
        pen.write(FOUNDER, submit(), cancel(run_of(pen.write(FOUNDER, submit()))))
        pen.write(FOUNDER, cancel(run_of(pen.events[-1])))
    stage, _giver = make_peer_with_snapshot(pen)
    stage.wait(2)
    run, _ = stage.handle_submission(submit(workflow="mine.yml"))
    stage.disconnect(FOUNDER)
    stage.connect(WORKER)
    transfer_full_clock(stage, others)
    assert stage.replica.state.is_partial
    assert stage.replica.state.run(run) is not None
    stage.wait(COMPLETE_CLOCK_TIMEOUT_S)
    transfer_full_clock(stage, others)
    assert not stage.replica.state.is_partial
    others.sync_events(*stage.saved.values(), by=JOINING_PEER)
    stage.sync_events(*others.saved.values(), by=WORKER)
    assert others.replica.state.digest() == stage.replica.state.digest()
    assert "mine.yml" in {run.origin.workflow for run in others.replica.state.runs if run.origin}


@pytest.mark.parametrize("omits_old_voters", [False, True])
def test_only_voters_above_the_horizon_can_be_lost_with_the_sender(omits_old_voters: bool) -> None:
    pen = make_history()
    old_voters = pen.write(FOUNDER, SetVoters((key(WORKER).peer_id,), named=True, forced_position=2_000_000))
    pen.write(FOUNDER)
    op = checkpoint(pen.events)
    fingerprint = ReplicaHarness(pen, WORKER, settled=False).replica.clock.compute_permanent_fingerprint(op.horizon)
    pruned_by = pen.write(FOUNDER, replace(op, permanent_fingerprint=fingerprint))
    worker = ReplicaHarness(pen, WORKER, forgotten_by=[pruned_by])
    if omits_old_voters:
        del worker.saved[old_voters.cid]
    pen.write(FOUNDER)  # neither the worker nor the snapshot has this predecessor of the next event
    pen.write(FOUNDER, SetVoters((key(FOUNDER).peer_id,), named=True, forced_position=4_000_000))
    stage, _ = make_peer_with_snapshot(pen)
    stage.disconnect(FOUNDER)
    stage.connect(WORKER)
    effects = transfer_full_clock(stage, worker)
    assert stage.replica.state.is_partial
    stage.disconnect(WORKER)
    stage.wait(COMPLETE_CLOCK_TIMEOUT_S)
    stage.connect(WORKER)
    effects += transfer_full_clock(stage, worker)
    assert stage.replica.state.is_partial == omits_old_voters
    assert len(of(effects, Disconnect)) == (2 if omits_old_voters else 0)


def test_snapshot_of_a_pruned_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 10)
    pen = make_history()
    sender = ReplicaHarness(pen, FOUNDER)
    sender.replica.persistence.last_in_sync.update(
        dict.fromkeys(sender.replica.state.members, sender.instant().wall_ms)
    )
    seqs = {author: tip.seq for author, tip in sender.replica.clock.frontier.items()}
    sender.handle(RetentionUpdated(seqs, 1_000, seqs, sender.replica.clock.heads[0].lamport, 1_000))
    assert sender.replica.clock.horizon
    for _ in range(20):
        sender.sync_events(pen.write(WORKER, submit()), pen.write(WORKER, cancel(run_of(pen.events[-1]))), by=WORKER)
    stage = make_joining_peer(pen)
    assert of(send_snapshot(stage, sender, request_snapshot(sender)), ReplaceLog)
    transfer_full_clock(stage, sender)
    assert stage.replica.state.digest() == sender.replica.state.digest()
    assert stage.replica.clock.fingerprint == sender.replica.clock.fingerprint


def test_nothing_refers_to_a_replaced_clock_or_state() -> None:
    """A remaining reference would read values that are no longer updated."""
    replica, other = ReplicaHarness(EventBuilder(), FOUNDER).replica, ReplicaHarness(make_history(), FOUNDER).replica
    count, sources = other.clock.count, [weakref.ref(other.clock), weakref.ref(other.state)]
    replica.clock.replace_with(other.clock)
    replica.state.replace_with(other.state)
    del other
    gc.collect()
    assert replica.clock.count == count
    assert [source() for source in sources] == [None, None]
