"""Tests what a member that is not an admin can cause with checkpoints and with transfers of its clock."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from coterie_protocols.clock.clock import LAMPORT_GAP_MAX
from coterie_protocols.clock.decisions import SetVoters
from coterie_protocols.clock.event import Event, create_signed_event
from coterie_protocols.clock.horizon_parts import PART_AUTHORS_MAX, split_checkpoint
from coterie_protocols.clock.ops import MS_MAX, Checkpoint, Note, Submit
from coterie_protocols.effects import Disconnect, Effect, ReplaceLog, StageEvent
from coterie_protocols.replica.history import state_transfer
from coterie_protocols.sync.messages import EventsPruned
from protocols.builders import EventBuilder, claim, done, key, run_of, spec, submit
from protocols.replica.history.test_pruning import checkpoint, make_history, make_retention_update, runs
from protocols.replica_harness import ReplicaHarness, of, scheduling

VICTIM, OBSERVER = 3, 4
IDLE = scheduling(slots=0)


def make_history_with_observer() -> EventBuilder:
    pen = make_history(2)
    pen.join(OBSERVER, "observe")
    return pen


def connect_victim(pen: EventBuilder, known: Sequence[Event], forgotten_by: Sequence[Event] = ()) -> ReplicaHarness:
    """Return a peer that has just sent the observer a sync request."""
    stage = ReplicaHarness(pen, VICTIM, IDLE, known=known, settled=False, forgotten_by=forgotten_by)
    stage.connect(OBSERVER)
    assert stage.replica.sync.has_open_request(key(OBSERVER).peer_id)
    return stage


def transfer(stage: ReplicaHarness, pruned_by: Event, events: Sequence[Event]) -> list[Effect]:
    effects = stage.deliver_message(OBSERVER, EventsPruned((pruned_by.data,)))
    return effects + stage.sync_events(*events, by=OBSERVER)


@pytest.mark.parametrize("in_parts", [False, True])
def test_a_checkpoint_that_hides_beside_a_valid_one_is_not_applied_after_a_restart(in_parts: bool) -> None:
    pen = make_history_with_observer()
    old, valid = list(pen.events), checkpoint(pen.events)
    forged = Checkpoint(dict.fromkeys(valid.horizon, 2**50), 1, 1_000, bytes(32))
    strangers = {key(number).peer_id: 1 for number in range(10, 10 + PART_AUTHORS_MAX)} if in_parts else {}
    valid = replace(valid, horizon={**valid.horizon, **strangers})
    written, parts = split_checkpoint(valid)
    pen.write(OBSERVER, forged, *(parts[1:] or [written]))
    for op in (*parts, written):
        pen.write(1, op)
    stage, update = ReplicaHarness(pen, VICTIM, IDLE), make_retention_update(old)
    stage.handle(replace(update, safe_horizon=valid.horizon))
    stored = [stage.saved[cid] for cid in stage.replica.persistence.checkpoints]
    restarted = ReplicaHarness(pen, VICTIM, IDLE, forgotten_by=stored, settled=False)
    assert restarted.replica.clock.horizon.seqs == valid.horizon


def test_a_peer_that_lacks_nothing_does_not_replace_its_clock() -> None:
    pen = make_history_with_observer()
    pruned_by = pen.write(1, checkpoint(pen.events))
    stage, new = connect_victim(pen, list(pen.events)), pen.write(2, submit())
    effects = transfer(stage, pruned_by, [*pen.entries.values(), pruned_by, new])
    assert not of(effects, ReplaceLog)
    assert not of(effects, Disconnect)
    assert runs(stage) == 3


@pytest.mark.parametrize("omitted", ["nothing", "rules", "voters", "result", "member"])
def test_a_transfer_cannot_erase_what_its_receiver_knows(omitted: str) -> None:
    pen = make_history_with_observer()
    submission = pen.write(2, submit(spec("t"), spec("next", labels=("mainframe",))))
    claimed = pen.write(2, claim(run_of(submission)))
    events = {
        "result": pen.write(2, done(run_of(submission), claimed)),
        "rules": pen.write(1, Note("shared/environments", {"production": "needs an approval"})),
        "voters": pen.write(1, SetVoters((key(2).peer_id,), named=True, forced_position=2_000_000)),
        "member": pen.join(5),
    }
    pen.write(5)
    known = list(pen.events)
    pen.write(2)
    pruned_by = pen.write(1, replace(checkpoint(pen.events), retained_runs=frozenset([run_of(submission)])))
    stage = connect_victim(pen, known)
    effects = transfer(stage, pruned_by, [event for event in pen.events if event is not events.get(omitted)])
    assert bool(of(effects, ReplaceLog)) == (omitted == "nothing")


def test_an_own_event_that_was_pruned_does_not_resubmit_runs() -> None:
    pen = make_history_with_observer()
    pruned = pen.write(VICTIM, time_ms=500)
    pen.write(VICTIM)
    first = pen.write(1, checkpoint(pen.events))
    pen.write(VICTIM, submit())
    known = [event for event in pen.events if event is not pruned]
    pen.write(2)
    second = pen.write(1, checkpoint(pen.events))
    effects = transfer(connect_victim(pen, known, [first]), second, list(pen.events))
    assert of(effects, ReplaceLog)
    written = [effect.event for effect in of(effects, StageEvent) if effect.event not in pen.events]
    assert not [op for event in written for op in event.ops if isinstance(op, Submit)]


def test_an_event_below_the_horizon_cannot_exhaust_the_lamport_times() -> None:
    pen = make_history_with_observer()
    known, original = list(pen.events), pen.write(OBSERVER)
    pruned_by = pen.write(1, checkpoint(pen.events))

    def forge(seq: int, prev: Event, lamport: int) -> Event:
        parents = (pen.coterie,)
        return create_signed_event(
            key(OBSERVER),
            coterie=pen.coterie,
            seq=seq,
            prev=prev.cid,
            parents=parents,
            lamport=lamport,
            time_ms=0,
            ops=(),
        )

    below = forge(2, pen.entries[OBSERVER], MS_MAX - LAMPORT_GAP_MAX)
    stage = connect_victim(pen, known)
    assert of(transfer(stage, pruned_by, [below if event is original else event for event in pen.events]), ReplaceLog)
    above = forge(3, below, MS_MAX - 10)
    stage.deliver_events(above, by=OBSERVER)
    assert above.cid not in stage.saved


def test_an_endless_transfer_does_not_block_synchronization(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_transfer, "TRANSFER_S_MAX", 5.0)
    pen = make_history_with_observer()
    stage = connect_victim(pen, list(pen.events))
    forged = pen.write(OBSERVER, Checkpoint({key(1).peer_id: 2**50}, 1, 1_000, bytes(32)))
    stage.deliver_message(OBSERVER, EventsPruned((forged.data,)))
    assert stage.replica.sync.is_replacing_log
    for _ in range(7 + int(stage.settings.sync_timeout_s)):
        stage.wait(1.0)
        stage.deliver_events(by=OBSERVER)
    assert not stage.replica.sync.is_replacing_log
