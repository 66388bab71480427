"""Tests for checkpoints: when a peer applies or writes one, and how it responds to peers that lack pruned events."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.horizon_parts import PART_AUTHORS_MAX
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import (
    MS_MAX,
    RETAINED_RUNS_MAX,
    Cancel,
    Checkpoint,
    ConcurrencyGroup,
    Register,
    RunId,
    TriggerKey,
)
from coterie_protocols.effects import Disconnect, Effect, Prune, ReplaceLog, Save
from coterie_protocols.encoding import get_event_digest
from coterie_protocols.replica.history import pruning
from coterie_protocols.replica.history.pruning import PruningBlocker
from coterie_protocols.stimuli import RetentionUpdated
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN, EventsPruned, SyncRequest
from protocols.builders import EventBuilder, cancel, claim, done, key, register, run_of, spec, submit
from protocols.replica_harness import ReplicaHarness, sends
from soak.contents import count_items

PEERS = {number: key(number).peer_id for number in (1, 2, 3)}


def make_history(runs: int = 5) -> EventBuilder:
    """Build a history with two workers and finished runs."""
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    for _ in range(runs):
        submission = pen.write(2, submit())
        pen.write(3, done(run_of(submission), pen.write(3, claim(run_of(submission)))))
    return pen


def compute_horizon(events: Sequence[Event]) -> dict[str, int]:
    """Return each author's last sequence number."""
    return {event.header.author: event.header.seq for event in events}


def checkpoint(events: Sequence[Event]) -> Checkpoint:
    """Build a checkpoint that prunes all of the events. They must not include permanent events."""
    return Checkpoint(compute_horizon(events), max(event.header.lamport for event in events), 1_000, bytes(32))


def make_retention_update(events: Sequence[Event]) -> RetentionUpdated:
    """Return the stimulus that marks all of the events as old."""
    seqs = compute_horizon(events)
    return RetentionUpdated(seqs, 1_000, seqs, max((event.header.lamport for event in events), default=0), 1_000)


def runs(stage: ReplicaHarness) -> int:
    """Return the number of runs that the peer knows."""
    return len(stage.replica.state.runs)


def test_checkpoint_is_applied_once_its_events_are_old_locally() -> None:
    pen = make_history()
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 3, known=initial_events)
    stage.deliver_events(pen.write(1, checkpoint(initial_events)))
    assert runs(stage) == 5
    stage.handle(make_retention_update(initial_events[:-1]))
    assert runs(stage) == 5
    effects = stage.handle(make_retention_update(initial_events))
    assert runs(stage) == 0
    assert [effect for effect in effects if isinstance(effect, Prune)] == [Prune()]
    assert not any(isinstance(effect, Prune) for effect in stage.handle(make_retention_update(initial_events)))


def make_scheduled_history(runs: int) -> EventBuilder:
    """Build scheduled runs, each with its own concurrency groups and each cancelled by the next."""
    pen = make_history(0)
    cancels = list[Cancel]()
    for number in range(runs):
        task = spec("t", group=ConcurrencyGroup(f"task {number}", False, 1))
        op = submit(
            task, group=ConcurrencyGroup(f"run {number}", False, 1), occasion=TriggerKey("nightly", str(number))
        )
        cancels = [cancel(run_of(pen.write(2, replace(op, event="schedule"), *cancels)))]
    pen.write(2, *cancels)
    return pen


def test_pruned_runs_leave_no_state_behind() -> None:
    def left(number: int) -> dict[str, int]:
        pen = make_scheduled_history(number)
        initial_events = list(pen.events)
        stage = ReplicaHarness(pen, 3, known=initial_events)
        stage.deliver_events(pen.write(1, checkpoint(initial_events)))
        stage.handle(make_retention_update(initial_events))
        assert runs(stage) == 0
        return {name: count for name, count in count_items(stage.replica).items() if not name.startswith("clock.")}

    assert left(20) == left(2)


def test_checkpoint_from_a_non_admin_is_ignored() -> None:
    pen = make_history()
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 3, known=initial_events)
    stage.deliver_events(pen.write(2, checkpoint(initial_events)), by=2)
    stage.handle(make_retention_update(initial_events))
    assert runs(stage) == 5


def test_checkpoint_with_a_wrong_permanent_fingerprint_is_ignored() -> None:
    pen = make_history()
    pen.write(2, register("nightly"))
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 3, known=initial_events)
    stage.deliver_events(pen.write(1, checkpoint(initial_events)))
    stage.handle(make_retention_update(initial_events))
    assert runs(stage) == 5
    valid = replace(checkpoint(initial_events), permanent_fingerprint=get_event_digest(initial_events[-1].cid))
    stage.deliver_events(pen.write(1, valid))
    assert runs(stage) == 0
    assert set(stage.replica.state.registrations) == {"nightly"}


def test_checkpoint_cannot_prune_future_events() -> None:
    pen = make_history()
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 3, known=initial_events)
    all_for_ever = Checkpoint(dict.fromkeys(PEERS.values(), 2**50), 2**50, 2**50, bytes(32))
    stage.deliver_events(pen.write(1, all_for_ever))
    stage.handle(make_retention_update(initial_events))
    assert runs(stage) == 5
    pen.write(2, submit())
    stage.deliver_events(pen.events[-1], by=2)
    assert runs(stage) == 6


@pytest.fixture
def _low_prune_threshold(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 10)


def written(stage: ReplicaHarness, initial_events: Sequence[Event]) -> list[Checkpoint]:
    """Return the checkpoints that the peer writes when the given events are old."""
    saved = [effect.event for effect in stage.handle(make_retention_update(initial_events)) if isinstance(effect, Save)]
    return [op for event in saved for op in event.ops if isinstance(op, Checkpoint)]


def mark_in_sync(stage: ReplicaHarness, *members: int) -> None:
    """Mark the members as having just been in sync."""
    stage.replica.persistence.last_in_sync.update({key(member).peer_id: stage.instant().wall_ms for member in members})


@pytest.mark.usefixtures("_low_prune_threshold")
def test_admin_writes_a_checkpoint_once_enough_events_are_old() -> None:
    pen = make_history()
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 1)
    mark_in_sync(stage, 2, 3)
    assert written(stage, initial_events[:6]) == []
    assert [op.horizon for op in written(stage, initial_events)] == [compute_horizon(initial_events)]
    assert runs(stage) == 0
    assert written(stage, initial_events) == []
    assert written(ReplicaHarness(make_history(), 2), initial_events) == []


@pytest.mark.usefixtures("_low_prune_threshold")
def test_active_run_is_retained_and_does_not_block_pruning() -> None:
    pen = make_history()
    submission = pen.write(2, submit(spec("t", labels=("mainframe",))))
    stage = ReplicaHarness(pen, 1)
    mark_in_sync(stage, 2, 3)
    assert [op.retained_runs for op in written(stage, list(pen.events))] == [frozenset([run_of(submission)])]
    assert [run.id for run in stage.replica.state.runs] == [run_of(submission)]


@pytest.mark.usefixtures("_low_prune_threshold")
def test_pruning_does_not_revive_a_duplicate_run() -> None:
    """Two runs share a trigger key and the first has finished. Pruning it must not let the second start."""
    pen = make_history()
    occasion = TriggerKey("nightly", "0 5 * * */1")
    first = pen.write(2, submit(occasion=occasion))
    pen.write(3, done(run_of(first), pen.write(3, claim(run_of(first)))))
    old = list(pen.events)
    second = pen.write(2, submit(occasion=occasion), time_ms=5_000)
    stage = ReplicaHarness(pen, 1)
    mark_in_sync(stage, 2, 3)
    assert len(written(stage, old)) == 1
    run = stage.replica.state.run(run_of(second))
    assert run is not None
    assert run.get_status(stage.replica.state.authority) == "cancelled"
    assert run.cancels


@pytest.mark.usefixtures("_low_prune_threshold")
def test_offline_member_blocks_pruning_for_a_year() -> None:
    pen = make_history()
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 1, wall_ms=10**12)
    mark_in_sync(stage, 2)
    old = RetentionUpdated(compute_horizon(initial_events), 0, compute_horizon(initial_events), 100, 10**12 - 1_000)
    stage.handle(old)
    assert stage.replica.log.find_pruning_blocker() == PruningBlocker("away", key(3).peer_id)
    assert runs(stage) == 5
    mark_in_sync(stage, 3)
    stage.handle(replace(old, retention_ms=stage.instant().wall_ms + 1_000))
    assert runs(stage) == 5
    stage.handle(replace(old, retention_ms=stage.instant().wall_ms + 366 * 86_400_000))
    assert runs(stage) == 0


@pytest.mark.usefixtures("_low_prune_threshold")
def test_recently_joined_member_does_not_block_pruning() -> None:
    pen = make_history()
    initial_events = list(pen.events)
    pen.join(4)
    stage = ReplicaHarness(pen, 1)
    mark_in_sync(stage, 2, 3)
    assert len(written(stage, initial_events)) == 1


@pytest.mark.usefixtures("_low_prune_threshold")
def test_member_with_an_older_release_blocks_pruning() -> None:
    pen = make_history()
    stage = ReplicaHarness(pen, 1)
    mark_in_sync(stage, 2, 3)
    stage.announce(2, version=MEMBER_VERSION_MIN - 1)
    assert written(stage, list(pen.events)) == []
    assert stage.replica.log.find_pruning_blocker() == PruningBlocker("release", key(2).peer_id)


@pytest.mark.usefixtures("_low_prune_threshold")
def test_recent_fork_of_an_old_log_blocks_pruning() -> None:
    pen = make_history()
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 1)
    mark_in_sync(stage, 2, 3)
    stage.handle(replace(make_retention_update(initial_events), forked_authors=frozenset([key(3).peer_id])))
    assert stage.replica.log.find_pruning_blocker() == PruningBlocker("fork", key(3).peer_id)
    assert runs(stage) == 5


def test_archiving_machine_still_shows_pruned_runs() -> None:
    pen = make_history()
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 3, known=initial_events, keeps_all=True)
    stage.deliver_events(pen.write(1, checkpoint(initial_events)))
    stage.handle(make_retention_update(initial_events))
    state = stage.replica.state
    assert [run.get_status(state.authority) for run in state.runs] == ["success"] * 5
    assert all(state.is_archived(run) for run in state.runs)
    again = ReplicaHarness(pen, 3, keeps_all=True, forgotten_by=[pen.events[len(initial_events)]])
    assert [run.get_status(state.authority) for run in again.replica.state.runs] == ["success"] * 5
    assert again.replica.state.digest() == state.digest()


def make_pruned_peer() -> tuple[EventBuilder, ReplicaHarness]:
    """Return a peer that has pruned its log."""
    pen = make_history()
    pen.write(2, register("nightly"))
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 1)
    valid = replace(checkpoint(initial_events), permanent_fingerprint=get_event_digest(initial_events[-1].cid))
    stage.deliver_events(pen.write(1, valid), by=2)
    stage.handle(make_retention_update(initial_events))
    assert runs(stage) == 0
    return pen, stage


def test_peer_that_lacks_pruned_events_receives_the_checkpoints() -> None:
    _, stage = make_pruned_peer()
    notices = [
        message
        for _, message in sends(stage.deliver_message(2, SyncRequest((), bytes(32))))
        if isinstance(message, EventsPruned)
    ]
    assert [len(notice.checkpoints) for notice in notices] == [1]


def kept(sender: ReplicaHarness) -> list[Event]:
    """Return the events that a peer retains after pruning."""
    horizon = sender.replica.clock.horizon
    return [
        event
        for event in sender.saved.values()
        if not horizon.covers(event.header) or sender.replica.persistence.must_retain(event)
    ]


def make_stale_peer(pen: EventBuilder) -> ReplicaHarness:
    """Return a peer that has been offline since it joined and has just sent the founder a sync request."""
    stage = ReplicaHarness(pen, 3, known=pen.events[:3], settled=False)
    assert any(isinstance(message, SyncRequest) for _, message in sends(stage.connect(1)))
    return stage


def transfer_state(stage: ReplicaHarness, sender: ReplicaHarness, events: Sequence[Event]) -> list[Effect]:
    """Send the events from the founder as its full clock."""
    checkpoints = tuple(sender.saved[cid].data for cid in sender.replica.state.applied_checkpoints)
    effects = stage.deliver_message(1, EventsPruned(checkpoints))
    return effects + stage.sync_events(*events)


def test_state_transfer_replaces_the_whole_log() -> None:
    pen, sender = make_pruned_peer()
    stage = make_stale_peer(pen)
    effects = transfer_state(stage, sender, kept(sender))
    assert sum(isinstance(effect, ReplaceLog) for effect in effects) == 1
    assert stage.replica.state.digest() == sender.replica.state.digest()
    assert stage.replica.clock.fingerprint == sender.replica.clock.fingerprint
    assert set(stage.replica.state.registrations) == {"nightly"}


def test_archiving_machine_keeps_its_old_runs_in_a_state_transfer() -> None:
    pen, sender = make_pruned_peer()
    stage = ReplicaHarness(pen, 3, known=pen.events[:9], settled=False, keeps_all=True)
    stage.connect(1)
    assert runs(stage) == 2
    assert any(isinstance(effect, ReplaceLog) for effect in transfer_state(stage, sender, kept(sender)))
    state = stage.replica.state
    assert [run.get_status(state.authority) for run in state.runs] == ["success"] * 2
    assert state.digest() == sender.replica.state.digest()


def test_state_transfer_without_permanent_events_is_discarded() -> None:
    pen, sender = make_pruned_peer()
    stage = make_stale_peer(pen)
    before = dict(stage.saved), stage.replica.state.digest()
    wrong = [event for event in kept(sender) if not any(isinstance(op, Register) for op in event.ops)]
    effects = transfer_state(stage, sender, wrong)
    assert [effect.peer for effect in effects if isinstance(effect, Disconnect)] == [key(1).peer_id]
    assert not any(isinstance(effect, ReplaceLog) for effect in effects)
    assert (stage.saved, stage.replica.state.digest()) == before
    assert not stage.staged_log.events


def test_interrupted_state_transfer_keeps_the_local_log_and_retries() -> None:
    pen, sender = make_pruned_peer()
    stage = make_stale_peer(pen)
    before = dict(stage.saved), stage.replica.state.digest()
    stage.deliver_message(
        1, EventsPruned(tuple(sender.saved[cid].data for cid in sender.replica.state.applied_checkpoints))
    )
    stage.deliver_events(*kept(sender)[:5])
    assert stage.staged_log.events
    stage.disconnect(1)
    assert (stage.saved, stage.replica.state.digest()) == before
    assert not stage.staged_log.events
    effects = stage.connect(1) + [effect for _, effect in stage.wait(60)]
    assert any(isinstance(message, SyncRequest) for _, message in sends(effects))
    transfer_state(stage, sender, kept(sender))
    assert stage.replica.state.digest() == sender.replica.state.digest()


def test_checkpoint_from_the_future_is_ignored() -> None:
    """Otherwise, no schedule would ever be due again."""
    pen = make_history()
    initial_events = list(pen.events)
    stage = ReplicaHarness(pen, 3, known=initial_events)
    stage.deliver_events(pen.write(1, replace(checkpoint(initial_events), time_ms=2**50)))
    stage.handle(make_retention_update(initial_events))
    assert runs(stage) == 5


def test_an_admin_renews_a_checkpoint_whose_author_was_removed() -> None:
    """The removal invalidates the checkpoint, and joining peers need a valid one."""
    pen = EventBuilder()
    for member, role in ((2, "submit"), (3, "work"), (4, "admin")):
        pen.join(member, role)  # type: ignore[arg-type]
    submission = pen.write(2, submit())
    pen.write(3, done(run_of(submission), pen.write(3, claim(run_of(submission)))))
    initial_events = list(pen.events)
    checkpoint_event = pen.write(4, checkpoint(initial_events))
    stage = ReplicaHarness(pen, 1)
    stage.handle(replace(make_retention_update(initial_events), retention_horizon={}))
    assert runs(stage) == 0
    pen.remove(1, 4, pen.entries[4])
    stage = ReplicaHarness(pen, 1, forgotten_by=[checkpoint_event])
    effects = stage.handle(replace(make_retention_update(initial_events), retention_horizon={}))
    renewed = [op for effect in effects if isinstance(effect, Save) for op in effect.event.ops]
    assert [op.horizon for op in renewed if isinstance(op, Checkpoint)] == [compute_horizon(initial_events)]
    assert not [
        effect
        for effect in stage.handle(replace(make_retention_update(initial_events), retention_horizon={}))
        if isinstance(effect, Save)
    ]


@pytest.fixture
def crowd() -> EventBuilder:
    """A coterie with one more member than fits into a checkpoint."""
    pen = EventBuilder()
    members = range(2, 2 + PART_AUTHORS_MAX)
    entries = [pen.join(member) for member in members]
    for member, entry in zip(members, entries, strict=True):
        pen.write(member, parents=[entry, pen.events[-1]])
    submission = pen.write(2, submit())
    pen.write(3, done(run_of(submission), pen.write(3, claim(run_of(submission)))))
    return pen


@pytest.mark.usefixtures("_low_prune_threshold")
@pytest.mark.nightly
def test_prunes_a_coterie_with_hundreds_of_members(crowd: EventBuilder) -> None:
    initial_events = list(crowd.events)
    sender = ReplicaHarness(crowd, 1)
    mark_in_sync(sender, *range(2, 2 + PART_AUTHORS_MAX))
    sender.handle(make_retention_update(initial_events))
    assert runs(sender) == 0
    assert sender.replica.clock.horizon.seqs == compute_horizon(initial_events)
    slow = ReplicaHarness(crowd, 3)
    slow.handle(make_retention_update(initial_events))
    assert slow.replica.clock.fingerprint == sender.replica.clock.fingerprint
    late = make_stale_peer(crowd)
    messages = [message for _, message in sends(sender.deliver_message(3, SyncRequest((), bytes(32))))]
    for message in messages:
        late.deliver_message(1, message)
    for event in kept(sender):
        late.deliver_events(event)
    late.sync_events()
    assert late.replica.state.digest() == sender.replica.state.digest() == slow.replica.state.digest()


def test_largest_checkpoint_is_within_limits() -> None:
    horizon = {key(number).peer_id: MS_MAX for number in range(PART_AUTHORS_MAX)}
    retained_runs = frozenset(RunId(f"{number:026}") for number in range(RETAINED_RUNS_MAX))
    assert find_op_error(Checkpoint(horizon, MS_MAX, MS_MAX, bytes(32), (), retained_runs)) == ""
