"""Tests checkpoints: which a peer heeds, when it writes one, and its answer to peers that lack forgotten events."""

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
from coterie_protocols.replica import pruning
from coterie_protocols.replica.pruning import PruningBlocker
from coterie_protocols.stimuli import RetentionUpdated
from coterie_protocols.sync.messages import CHECKPOINTS_VERSION, EventsPruned, JoinRejected, SyncRequest
from protocols.building import Pen, cancel, claim, done, key, register, run_of, spec, submit
from protocols.stage import Stage, sends
from soak.contents import contents

PEERS = {number: key(number).peer_id for number in (1, 2, 3)}


def busy(runs: int = 5) -> Pen:
    """Two workers, and runs that have ended."""
    pen = Pen()
    pen.join(2)
    pen.join(3)
    for _ in range(runs):
        submission = pen.write(2, submit())
        pen.write(3, done(run_of(submission), pen.write(3, claim(run_of(submission)))))
    return pen


def cut_of(events: Sequence[Event]) -> dict[str, int]:
    """The numbers of the last events."""
    return {event.header.author: event.header.seq for event in events}


def checkpoint(events: Sequence[Event]) -> Checkpoint:
    """Makes a checkpoint that lets all of these go. None of them is about members or registered workflows."""
    return Checkpoint(cut_of(events), max(event.header.lamport for event in events), 1_000, bytes(32))


def aged(events: Sequence[Event]) -> RetentionUpdated:
    """Tells a peer that all of these are old."""
    seqs = cut_of(events)
    return RetentionUpdated(seqs, 1_000, seqs, max((event.header.lamport for event in events), default=0), 1_000)


def runs(stage: Stage) -> int:
    """Counts the runs that the peer knows of."""
    return len(stage.replica.state.runs)


def test_a_checkpoint_is_heeded_once_all_below_is_old_here_too() -> None:
    pen = busy()
    known = list(pen.events)
    stage = Stage(pen, 3, known=known)
    stage.hear(pen.write(1, checkpoint(known)))
    assert runs(stage) == 5
    stage.handle(aged(known[:-1]))
    assert runs(stage) == 5
    effects = stage.handle(aged(known))
    assert runs(stage) == 0
    assert [effect for effect in effects if isinstance(effect, Prune)] == [Prune()]
    assert not any(isinstance(effect, Prune) for effect in stage.handle(aged(known)))


def eventful(runs: int) -> Pen:
    """So many runs of a schedule, each cancelled by the next one, and each with groups of its own."""
    pen = busy(0)
    cancels = list[Cancel]()
    for number in range(runs):
        task = spec("t", group=ConcurrencyGroup(f"task {number}", False, 1))
        wanted = submit(
            task, group=ConcurrencyGroup(f"run {number}", False, 1), occasion=TriggerKey("nightly", str(number))
        )
        cancels = [cancel(run_of(pen.write(2, replace(wanted, event="schedule"), *cancels)))]
    pen.write(2, *cancels)
    return pen


def test_forgotten_runs_leave_nothing_behind() -> None:
    def left(number: int) -> dict[str, int]:
        pen = eventful(number)
        known = list(pen.events)
        stage = Stage(pen, 3, known=known)
        stage.hear(pen.write(1, checkpoint(known)))
        stage.handle(aged(known))
        assert runs(stage) == 0
        return {name: count for name, count in contents(stage.replica).items() if not name.startswith("clock.")}

    assert left(20) == left(2)


def test_who_is_no_admin_lets_nothing_go() -> None:
    pen = busy()
    known = list(pen.events)
    stage = Stage(pen, 3, known=known)
    stage.hear(pen.write(2, checkpoint(known)), by=2)
    stage.handle(aged(known))
    assert runs(stage) == 5


def test_a_checkpoint_that_leaves_out_what_lasts_is_wrong() -> None:
    pen = busy()
    pen.write(2, register("nightly"))
    known = list(pen.events)
    stage = Stage(pen, 3, known=known)
    stage.hear(pen.write(1, checkpoint(known)))
    stage.handle(aged(known))
    assert runs(stage) == 5
    right = replace(checkpoint(known), permanent_fingerprint=get_event_digest(known[-1].cid))
    stage.hear(pen.write(1, right))
    assert runs(stage) == 0
    assert set(stage.replica.state.registrations) == {"nightly"}


def test_nobody_lets_events_go_that_are_yet_to_come() -> None:
    pen = busy()
    known = list(pen.events)
    stage = Stage(pen, 3, known=known)
    all_for_ever = Checkpoint(dict.fromkeys(PEERS.values(), 2**50), 2**50, 2**50, bytes(32))
    stage.hear(pen.write(1, all_for_ever))
    stage.handle(aged(known))
    assert runs(stage) == 5
    pen.write(2, submit())
    stage.hear(pen.events[-1], by=2)
    assert runs(stage) == 6


@pytest.fixture
def _few(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 10)


def written(stage: Stage, known: Sequence[Event]) -> list[Checkpoint]:
    """The checkpoints that a peer writes when so much is old."""
    saved = [effect.event for effect in stage.handle(aged(known)) if isinstance(effect, Save)]
    return [op for event in saved for op in event.ops if isinstance(op, Checkpoint)]


def in_step(stage: Stage, *members: int) -> None:
    """These members had all that there is a moment ago."""
    stage.replica.persistence.last_in_sync.update({key(member).peer_id: stage.instant().wall_ms for member in members})


@pytest.mark.usefixtures("_few")
def test_an_admin_writes_a_checkpoint_once_it_is_worth_it() -> None:
    pen = busy()
    known = list(pen.events)
    stage = Stage(pen, 1)
    in_step(stage, 2, 3)
    assert written(stage, known[:6]) == []
    assert [op.horizon for op in written(stage, known)] == [cut_of(known)]
    assert runs(stage) == 0
    assert written(stage, known) == []
    assert written(Stage(busy(), 2), known) == []


@pytest.mark.usefixtures("_few")
def test_a_run_that_goes_on_stays_and_holds_nothing_up() -> None:
    pen = busy()
    submission = pen.write(2, submit(spec("t", labels=("mainframe",))))
    stage = Stage(pen, 1)
    in_step(stage, 2, 3)
    assert [op.retained_runs for op in written(stage, list(pen.events))] == [frozenset([run_of(submission)])]
    assert [run.id for run in stage.replica.state.runs] == [run_of(submission)]


@pytest.mark.usefixtures("_few")
def test_nothing_that_had_ended_begins_again() -> None:
    """Of two runs for one occasion the first was through; once that is forgotten, the other one must not begin."""
    pen = busy()
    occasion = TriggerKey("nightly", "0 5 * * */1")
    first = pen.write(2, submit(occasion=occasion))
    pen.write(3, done(run_of(first), pen.write(3, claim(run_of(first)))))
    old = list(pen.events)
    second = pen.write(2, submit(occasion=occasion), time_ms=5_000)
    stage = Stage(pen, 1)
    in_step(stage, 2, 3)
    assert len(written(stage, old)) == 1
    run = stage.replica.state.run(run_of(second))
    assert run is not None
    assert run.get_status(stage.replica.state.authority) == "cancelled"
    assert run.cancels


@pytest.mark.usefixtures("_few")
def test_a_member_that_is_away_holds_it_up_for_a_year() -> None:
    pen = busy()
    known = list(pen.events)
    stage = Stage(pen, 1, wall_ms=10**12)
    in_step(stage, 2)
    old = RetentionUpdated(cut_of(known), 0, cut_of(known), 100, 10**12 - 1_000)
    stage.handle(old)
    assert stage.replica.log.find_pruning_blocker() == PruningBlocker("away", key(3).peer_id)
    assert runs(stage) == 5
    in_step(stage, 3)
    stage.handle(replace(old, retention_ms=stage.instant().wall_ms + 1_000))
    assert runs(stage) == 5
    stage.handle(replace(old, retention_ms=stage.instant().wall_ms + 366 * 86_400_000))
    assert runs(stage) == 0


@pytest.mark.usefixtures("_few")
def test_a_member_that_came_lately_holds_nothing_up() -> None:
    pen = busy()
    known = list(pen.events)
    pen.join(4)
    stage = Stage(pen, 1)
    in_step(stage, 2, 3)
    assert len(written(stage, known)) == 1


@pytest.mark.usefixtures("_few")
def test_a_member_with_an_older_release_holds_it_up() -> None:
    pen = busy()
    stage = Stage(pen, 1)
    in_step(stage, 2, 3)
    stage.connect(2)
    assert written(stage, list(pen.events)) == []
    assert stage.replica.log.find_pruning_blocker() == PruningBlocker("release", key(2).peer_id)


@pytest.mark.usefixtures("_few")
def test_a_young_branch_of_an_old_log_holds_it_up() -> None:
    pen = busy()
    known = list(pen.events)
    stage = Stage(pen, 1)
    in_step(stage, 2, 3)
    stage.handle(replace(aged(known), forked_authors=frozenset([key(3).peer_id])))
    assert stage.replica.log.find_pruning_blocker() == PruningBlocker("fork", key(3).peer_id)
    assert runs(stage) == 5


def test_a_machine_that_keeps_all_still_shows_old_runs() -> None:
    pen = busy()
    known = list(pen.events)
    stage = Stage(pen, 3, known=known, keeps_all=True)
    stage.hear(pen.write(1, checkpoint(known)))
    stage.handle(aged(known))
    state = stage.replica.state
    assert [run.get_status(state.authority) for run in state.runs] == ["success"] * 5
    assert all(state.is_archived(run) for run in state.runs)
    again = Stage(pen, 3, keeps_all=True, forgotten_by=[pen.events[len(known)]])
    assert [run.get_status(state.authority) for run in again.replica.state.runs] == ["success"] * 5
    assert again.replica.state.digest() == state.digest()


def forgetful() -> tuple[Pen, Stage]:
    """A peer that has forgotten."""
    pen = busy()
    pen.write(2, register("nightly"))
    known = list(pen.events)
    stage = Stage(pen, 1)
    right = replace(checkpoint(known), permanent_fingerprint=get_event_digest(known[-1].cid))
    stage.hear(pen.write(1, right), by=2)
    stage.handle(aged(known))
    assert runs(stage) == 0
    return pen, stage


def test_who_lacks_what_is_forgotten_is_told_by_which_checkpoints() -> None:
    _, stage = forgetful()
    told = [
        message for _, message in sends(stage.tell(2, SyncRequest((), bytes(32)))) if isinstance(message, EventsPruned)
    ]
    assert [len(each.checkpoints) for each in told] == [1]


def test_an_older_release_that_lacks_it_is_asked_to_update() -> None:
    _, stage = forgetful()
    stage.connect(2)
    told = [message for _, message in sends(stage.tell(2, SyncRequest((), bytes(32))))]
    assert [each.reason for each in told if isinstance(each, JoinRejected)] != []
    assert not any(isinstance(each, EventsPruned) for each in told)


def kept(giver: Stage) -> list[Event]:
    """Lists the events that a peer still has after it forgot some."""
    cut = giver.replica.clock.horizon
    return [
        event
        for event in giver.saved.values()
        if not cut.covers(event.header) or giver.replica.persistence.must_retain(event)
    ]


def behind(pen: Pen) -> Stage:
    """A peer that was away since the beginning, and has just asked the founder."""
    stage = Stage(pen, 3, known=pen.events[:3], settled=False)
    assert any(isinstance(message, SyncRequest) for _, message in sends(stage.connect(1)))
    return stage


def hand_over(stage: Stage, giver: Stage, events: Sequence[Event]) -> list[Effect]:
    """The founder hands over these events as its whole clock."""
    checkpoints = tuple(giver.saved[cid].data for cid in giver.replica.state.applied_checkpoints)
    effects = stage.tell(1, EventsPruned(checkpoints))
    return effects + stage.learn(*events)


def test_a_clock_is_taken_over_as_a_whole() -> None:
    pen, giver = forgetful()
    stage = behind(pen)
    effects = hand_over(stage, giver, kept(giver))
    assert sum(isinstance(effect, ReplaceLog) for effect in effects) == 1
    assert stage.replica.state.digest() == giver.replica.state.digest()
    assert stage.replica.clock.fingerprint == giver.replica.clock.fingerprint
    assert set(stage.replica.state.registrations) == {"nightly"}


def test_nothing_stays_of_a_clock_that_lacks_what_lasts() -> None:
    pen, giver = forgetful()
    stage = behind(pen)
    before = dict(stage.saved), stage.replica.state.digest()
    wrong = [event for event in kept(giver) if not any(isinstance(op, Register) for op in event.ops)]
    effects = hand_over(stage, giver, wrong)
    assert [effect.peer for effect in effects if isinstance(effect, Disconnect)] == [key(1).peer_id]
    assert not any(isinstance(effect, ReplaceLog) for effect in effects)
    assert (stage.saved, stage.replica.state.digest()) == before
    assert not stage.aside.events


def test_who_loses_the_giver_still_has_its_own_clock_and_asks_again() -> None:
    pen, giver = forgetful()
    stage = behind(pen)
    before = dict(stage.saved), stage.replica.state.digest()
    stage.tell(1, EventsPruned(tuple(giver.saved[cid].data for cid in giver.replica.state.applied_checkpoints)))
    stage.hear(*kept(giver)[:5])
    assert stage.aside.events
    stage.disconnect(1)
    assert (stage.saved, stage.replica.state.digest()) == before
    assert not stage.aside.events
    asked = stage.connect(1) + [effect for _, effect in stage.wait(60)]
    assert any(isinstance(message, SyncRequest) for _, message in sends(asked))
    hand_over(stage, giver, kept(giver))
    assert stage.replica.state.digest() == giver.replica.state.digest()


def test_nobody_heeds_a_checkpoint_from_the_future() -> None:
    """Else no schedule would ever be due again."""
    pen = busy()
    known = list(pen.events)
    stage = Stage(pen, 3, known=known)
    stage.hear(pen.write(1, replace(checkpoint(known), time_ms=2**50)))
    stage.handle(aged(known))
    assert runs(stage) == 5


def test_an_admin_renews_a_checkpoint_whose_author_was_removed() -> None:
    """Its word became void, and who joins must have one that counts."""
    pen = Pen()
    for member, role in ((2, "submit"), (3, "work"), (4, "admin")):
        pen.join(member, role)  # type: ignore[arg-type]
    submission = pen.write(2, submit())
    pen.write(3, done(run_of(submission), pen.write(3, claim(run_of(submission)))))
    known = list(pen.events)
    word = pen.write(4, checkpoint(known))
    stage = Stage(pen, 1)
    stage.handle(replace(aged(known), retention_horizon={}))
    assert runs(stage) == 0
    pen.remove(1, 4, pen.entries[4])
    stage = Stage(pen, 1, forgotten_by=[word])
    effects = stage.handle(replace(aged(known), retention_horizon={}))
    renewed = [op for effect in effects if isinstance(effect, Save) for op in effect.event.ops]
    assert [op.horizon for op in renewed if isinstance(op, Checkpoint)] == [cut_of(known)]
    assert not [
        effect for effect in stage.handle(replace(aged(known), retention_horizon={})) if isinstance(effect, Save)
    ]


@pytest.fixture
def crowd() -> Pen:
    """Makes a coterie with one more member than a checkpoint has room for."""
    pen = Pen()
    members = range(2, 2 + PART_AUTHORS_MAX)
    entries = [pen.join(member) for member in members]
    for member, entry in zip(members, entries, strict=True):
        pen.write(member, parents=[entry, pen.events[-1]])
    submission = pen.write(2, submit())
    pen.write(3, done(run_of(submission), pen.write(3, claim(run_of(submission)))))
    return pen


@pytest.mark.usefixtures("_few")
def test_a_coterie_of_many_hundreds_forgets_too(crowd: Pen) -> None:
    known = list(crowd.events)
    giver = Stage(crowd, 1)
    in_step(giver, *range(2, 2 + PART_AUTHORS_MAX))
    giver.handle(aged(known))
    assert runs(giver) == 0
    assert giver.replica.clock.horizon.seqs == cut_of(known)
    slow = Stage(crowd, 3)
    slow.handle(aged(known))
    assert slow.replica.clock.fingerprint == giver.replica.clock.fingerprint
    late = behind(crowd)
    told = [message for _, message in sends(giver.tell(3, SyncRequest((), bytes(32))))]
    for message in told:
        late.tell(1, message)
    for event in kept(giver):
        late.hear(event)
    late.learn()
    assert late.replica.state.digest() == giver.replica.state.digest() == slow.replica.state.digest()


@pytest.mark.usefixtures("_few")
def test_there_a_member_of_the_version_before_holds_it_up(crowd: Pen) -> None:
    stage = Stage(crowd, 1)
    in_step(stage, *range(2, 2 + PART_AUTHORS_MAX))
    stage.announce(2, version=CHECKPOINTS_VERSION)
    stage.handle(aged(crowd.events))
    assert stage.replica.log.find_pruning_blocker() == PruningBlocker("release", key(2).peer_id)


def test_a_checkpoint_has_room_for_all_that_it_may_hold() -> None:
    cut = {key(number).peer_id: MS_MAX for number in range(PART_AUTHORS_MAX)}
    kept = frozenset(RunId(f"{number:026}") for number in range(RETAINED_RUNS_MAX))
    assert find_op_error(Checkpoint(cut, MS_MAX, MS_MAX, bytes(32), (), kept)) == ""
