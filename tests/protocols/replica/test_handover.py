"""Tests how a newcomer works with an excerpt of a clock, and then takes the whole clock over."""

from collections.abc import Sequence
from dataclasses import replace

import pytest

from coterie_protocols.clock.ops import Cache, Claim, Note, Rerun, Submit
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
from coterie_protocols.replica import partial_snapshots, pruning
from coterie_protocols.replica.state_transfer import COMPLETE_CLOCK_TIMEOUT_S
from coterie_protocols.stimuli import PeerDisconnected, RetentionUpdated
from coterie_protocols.sync.messages import ClockChunk, ClockChunkRequest, EventsPruned, JoinRejected, SyncRequest
from protocols.building import PLAN, Pen, cancel, claim, done, key, register, run_of, submit
from protocols.stage import Stage, of, sends, untimed

FOUNDER, WORKER, NEWCOMER = 1, 2, 3


@pytest.fixture(autouse=True)
def _small_clocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partial_snapshots, "EVENTS_MIN", 20)
    monkeypatch.setattr(partial_snapshots, "SIZE_RATIO_MIN", 1)
    monkeypatch.setattr(partial_snapshots, "ENDED_RUNS", 1)


def busy(runs: int = 20) -> Pen:
    """A worker, a workflow that starts by itself, runs that have ended, and one that waits; a newcomer has joined."""
    pen = Pen()
    pen.join(WORKER)
    pen.join(NEWCOMER)
    pen.write(WORKER, register("nightly"))
    for _ in range(runs):
        submission = pen.write(WORKER, submit())
        pen.write(WORKER, done(run_of(submission), pen.write(WORKER, claim(run_of(submission)))))
    pen.write(FOUNDER, submit())
    return pen


def excerpt_of(giver: Stage) -> SendPartialSnapshot:
    """What the founder sends a newcomer."""
    (sent,) = of(giver.tell(NEWCOMER, SyncRequest((), bytes(32), accepts_snapshot=True)), SendPartialSnapshot)
    return sent


def newcomer(pen: Pen) -> Stage:
    """It knows how all have entered, and has just asked the founder."""
    stage = Stage(pen, NEWCOMER, known=pen.events[:3], settled=False)
    asked = [message for _, message in sends(stage.connect(FOUNDER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in asked] == [True]
    return stage


def hand_over(
    stage: Stage, giver: Stage, sent: SendPartialSnapshot, excerpt: PartialSnapshot | None = None, *, by: int = FOUNDER
) -> list[Effect]:
    """The founder, or whoever it is `by`, sends it an excerpt."""
    events = [event for event in giver.saved.values() if event.cid in sent.events]
    return stage.tell(by, excerpt or sent.snapshot) + stage.learn(*events, by=by)


def whole(stage: Stage, giver: Stage) -> list[Effect]:
    """It asks the giver for the whole clock, sooner or later, and gets that."""
    for _ in range(50):
        asked = [peer for peer, message in sends(untimed(stage.wait(1))) if message == ClockChunkRequest(0)]
        if giver.peer in asked:
            break
    answer = giver.tell(NEWCOMER, ClockChunkRequest(0))
    for _, message in sends(answer):
        stage.tell(giver.me, message)
    (part,) = of(answer, SendClockChunk)
    events = [
        event.data
        for event in giver.saved.values()
        if not part.skip_prunable or giver.replica.persistence.is_retained(event)
    ]
    stage.tell(giver.me, ClockChunk(tuple(events), 99))
    return stage.tell(giver.me, ClockChunk((), 99))


def beginner(pen: Pen) -> tuple[Stage, Stage]:
    """A newcomer with an excerpt, and the founder."""
    giver = Stage(pen, FOUNDER)
    stage = newcomer(pen)
    sent = excerpt_of(giver)
    assert len(sent.events) < giver.replica.clock.count / 3
    assert len(of(hand_over(stage, giver, sent), ReplaceLog)) == 1
    return stage, giver


def asked_for_all(effects: Sequence[Effect]) -> list[int]:
    """The positions from which it asked for the whole clock."""
    return [message.after for _, message in sends(effects) if isinstance(message, ClockChunkRequest)]


def test_it_works_with_an_excerpt_and_asks_for_the_rest() -> None:
    pen = busy()
    waiting, stage, giver = pen.events[-1], newcomer(pen), Stage(pen, FOUNDER)
    effects = hand_over(stage, giver, excerpt_of(giver))
    assert asked_for_all(effects) == [0]
    assert stage.replica.state.is_partial
    assert set(stage.replica.state.registrations) == {"nightly"}
    assert len(stage.replica.state.runs) == 2, "the one that waits, and the last that ended"
    stage.disconnect(FOUNDER)
    _, begun = stage.wait_for(StartTask)
    assert begun.run == run_of(waiting)


def test_then_it_has_the_whole_clock_and_its_own_work_too() -> None:
    stage, giver = beginner(busy())
    stage.wait(2)
    run, _ = stage.handle_submission(submit())
    old = list(giver.saved.values())
    effects = stage.tell(FOUNDER, ClockChunk(tuple(event.data for event in old[:30]), None))
    assert asked_for_all(effects) == []
    effects = stage.tell(FOUNDER, ClockChunk(tuple(event.data for event in old[30:]), 99))
    assert asked_for_all(effects) == [99]
    assert stage.replica.state.is_partial
    effects = stage.tell(FOUNDER, ClockChunk((), 99))
    assert len(of(effects, ReplaceLog)) == 1
    assert not stage.replica.state.is_partial
    assert stage.replica.state.run(run) is not None
    giver.learn(*stage.saved.values(), by=NEWCOMER)
    assert giver.replica.clock.fingerprint == stage.replica.clock.fingerprint
    assert giver.replica.state.digest() == stage.replica.state.digest()


WRONG = {
    "a cut above what anybody wrote": lambda it: replace(it, horizon={**it.horizon, key(WORKER).peer_id: 10_000}),
    "a head that is not there": lambda it: replace(it, heads=(*it.heads, "b" + it.heads[0][1:-4] + "aaaa")),
    "a workflow that is left out": lambda it: replace(it, permanent_fingerprint=bytes(32)),
}


@pytest.mark.parametrize("name", WRONG)
def test_nothing_stays_of_a_wrong_excerpt(name: str) -> None:
    pen = busy()
    giver, stage = Stage(pen, FOUNDER), newcomer(pen)
    before, sent = dict(stage.saved), excerpt_of(giver)
    effects = hand_over(stage, giver, sent, WRONG[name](sent.snapshot))
    assert [effect.peer for effect in of(effects, Disconnect)] == [key(FOUNDER).peer_id]
    assert not of(effects, ReplaceLog)
    assert (stage.saved, stage.aside.events) == (before, {})


def test_it_does_not_pass_its_excerpt_on_as_the_whole_clock() -> None:
    stage, _ = beginner(busy())
    stage.connect(WORKER)
    for question in (SyncRequest((), bytes(32)), ClockChunkRequest(0)):
        effects = stage.tell(WORKER, question)
        assert not [each for each in effects if isinstance(each, SendEvents | SendPartialSnapshot | SendClockChunk)]
        assert not [each for _, each in sends(effects) if isinstance(each, JoinRejected | EventsPruned)]


def test_it_asks_somebody_else_if_the_giver_is_gone_or_silent() -> None:
    stage, _ = beginner(busy())
    stage.connect(WORKER)
    asked = [
        (peer, m.after)
        for peer, m in sends(stage.handle(PeerDisconnected(key(FOUNDER).peer_id)))
        if isinstance(m, ClockChunkRequest)
    ]
    assert asked == [(key(WORKER).peer_id, 0)]
    later = stage.wait(15)
    assert asked_for_all([effect for _, effect in later]) == [0]


def test_a_clock_without_its_own_last_event_does_not_take_the_place_of_the_excerpt() -> None:
    pen = busy()
    stage, giver = beginner(pen)
    old = list(giver.saved.values())[:40]
    stage.tell(FOUNDER, ClockChunk(tuple(event.data for event in old), 40))
    assert not of(stage.tell(FOUNDER, ClockChunk((), 40)), ReplaceLog)
    assert stage.replica.state.is_partial
    assert not stage.aside.events


def test_it_writes_no_checkpoint_of_an_excerpt() -> None:
    stage, _ = beginner(busy())
    seqs = {author: tip.seq for author, tip in stage.replica.clock.frontier.items()}
    effects = stage.handle(RetentionUpdated(seqs, 1_000, seqs, 1_000, 1_000))
    assert not stage.written(effects, Claim)
    assert effects == []


def test_only_a_long_clock_without_branches_has_excerpts(monkeypatch: pytest.MonkeyPatch) -> None:
    giver = Stage(busy(), FOUNDER)
    assert of(giver.tell(NEWCOMER, SyncRequest((), bytes(32))), SendEvents)
    monkeypatch.setattr(partial_snapshots, "EVENTS_MIN", 1_000)
    assert of(giver.tell(NEWCOMER, SyncRequest((), bytes(32), accepts_snapshot=True)), SendEvents)


def test_a_member_with_a_clock_takes_no_excerpt_for_it() -> None:
    pen = busy()
    giver, stage = Stage(pen, FOUNDER), Stage(pen, WORKER, settled=False)
    asked = [message for _, message in sends(stage.connect(FOUNDER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in asked] == [False]
    before = dict(stage.saved)
    assert not of(hand_over(stage, giver, excerpt_of(giver)), ReplaceLog)
    assert (stage.saved, stage.replica.state.is_partial) == (before, False)


def test_who_did_all_the_work_alone_is_no_newcomer() -> None:
    pen = Pen()
    pen.join(WORKER)
    for _ in range(150):
        pen.write(FOUNDER, submit())
    stage = Stage(pen, FOUNDER, settled=False)
    asked = [message for _, message in sends(stage.connect(WORKER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in asked] == [False]


def test_a_member_that_is_no_admin_gives_no_excerpt() -> None:
    pen = busy()
    giver, stage = Stage(pen, WORKER), Stage(pen, NEWCOMER, known=pen.events[:3], settled=False)
    asked = [message for _, message in sends(stage.connect(WORKER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in asked] == [False]
    sent = excerpt_of(giver)
    events = [event for event in giver.saved.values() if event.cid in sent.events]
    assert not of(stage.tell(WORKER, sent.snapshot) + stage.learn(*events, by=WORKER), ReplaceLog)
    assert not stage.replica.state.is_partial


def test_an_admin_is_asked_beside_whoever_came_first() -> None:
    pen = busy()
    giver, stage = Stage(pen, FOUNDER), Stage(pen, NEWCOMER, known=pen.events[:3], settled=False)
    stage.connect(WORKER)
    stage.hear(*pen.events[:20], by=WORKER)
    asked = [message for _, message in sends(stage.connect(FOUNDER)) if isinstance(message, SyncRequest)]
    assert [each.accepts_snapshot for each in asked] == [True]
    effects = hand_over(stage, giver, excerpt_of(giver))
    assert len(of(effects, ReplaceLog)) == 1
    asked = [peer for peer, message in sends(effects) if isinstance(message, SyncRequest)]
    assert asked == [key(WORKER).peer_id], "a newer question ends the answer to the first one"
    stage.hear(*pen.events[20:], by=WORKER)  # what was on its way
    assert len(stage.replica.state.runs) == 2


def test_what_the_first_job_needs_is_there() -> None:
    pen = busy()
    pen.write(FOUNDER, Note("variables", {"REGION": "eu"}))
    before = pen.write(WORKER, submit())
    held = pen.write(WORKER, claim(run_of(before)))
    saved = Cache("linux-deps", "v1", "refs/heads/main", PLAN, 5)
    pen.write(WORKER, replace(done(run_of(before), held), caches=(saved,)))
    for _ in range(5):
        ended = pen.write(WORKER, submit())
        pen.write(WORKER, done(run_of(ended), pen.write(WORKER, claim(run_of(ended)))))
    stage, giver = beginner(pen)
    assert stage.replica.state.run(run_of(before)) is None
    assert giver.replica.state.caches == stage.replica.state.caches == (saved,)
    assert stage.replica.state.get_notes("variables") == giver.replica.state.get_notes("variables")


def test_it_leaves_a_run_again_to_others_until_it_has_the_run_before() -> None:
    pen = busy()
    ended = run_of(next(event for event in pen.events if isinstance(event.ops[0], Submit)))
    stage, giver = beginner(pen)
    stage.wait(2)
    stage.disconnect(FOUNDER)
    again = pen.write(FOUNDER, replace(submit(), rerun=Rerun(ended, 2, failed=True)))
    giver.learn(again, by=WORKER)
    stage.connect(FOUNDER, slots=0)
    stage.learn(again, by=FOUNDER)
    assert run_of(again) not in {start.run for start in of(untimed(stage.wait(8)), StartTask)}
    whole(stage, giver)
    stage.wait(3)
    found = stage.replica.state.run(run_of(again))
    assert found is not None
    assert found.get_view("t", stage.replica.state.authority).status == "success", (
        "it keeps the result of the run before"
    )


def test_who_has_an_excerpt_gives_another_one() -> None:
    """The founder is away: an admin that has just come lets the next one in."""
    pen = busy()
    pen.join(4, "admin", "submit", "work")
    entries = [*pen.events[:3], pen.events[-1]]
    first, founder = Stage(pen, 4, known=[pen.events[0], pen.events[-1]], settled=False), Stage(pen, FOUNDER)
    first.connect(FOUNDER)
    assert of(hand_over(first, founder, excerpt_of(founder)), ReplaceLog)
    first.disconnect(FOUNDER)
    second = Stage(pen, NEWCOMER, known=entries, settled=False)
    second.connect(4)
    sent = excerpt_of(first)
    assert of(hand_over(second, first, sent, by=4), ReplaceLog)
    assert second.replica.state.digest() == first.replica.state.digest()
    second.connect(FOUNDER)
    whole(second, founder)
    founder.learn(*second.saved.values(), by=NEWCOMER)
    assert second.replica.state.digest() == founder.replica.state.digest()


def test_what_only_a_dead_giver_had_holds_nobody_up_for_ever() -> None:
    """Of what it wrote last the others have nothing: so they never take in what the newcomer wrote over that."""
    pen = busy()
    others = Stage(pen, WORKER)
    for _ in range(3):
        pen.write(FOUNDER, submit(), cancel(run_of(pen.write(FOUNDER, submit()))))
        pen.write(FOUNDER, cancel(run_of(pen.events[-1])))
    stage, _giver = beginner(pen)
    stage.wait(2)
    run, _ = stage.handle_submission(submit(workflow="mine.yml"))
    stage.disconnect(FOUNDER)
    stage.connect(WORKER)
    whole(stage, others)
    assert stage.replica.state.is_partial
    assert stage.replica.state.run(run) is not None
    stage.wait(COMPLETE_CLOCK_TIMEOUT_S)
    whole(stage, others)
    assert not stage.replica.state.is_partial
    others.learn(*stage.saved.values(), by=NEWCOMER)
    stage.learn(*others.saved.values(), by=WORKER)
    assert others.replica.state.digest() == stage.replica.state.digest()
    assert "mine.yml" in {run.origin.workflow for run in others.replica.state.runs if run.origin}


def test_it_gets_an_excerpt_of_a_clock_that_has_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pruning, "PRUNED_EVENTS_MIN", 10)
    pen = busy()
    giver = Stage(pen, FOUNDER)
    giver.replica.persistence.last_in_sync.update(dict.fromkeys(giver.replica.state.members, giver.instant().wall_ms))
    seqs = {author: tip.seq for author, tip in giver.replica.clock.frontier.items()}
    giver.handle(RetentionUpdated(seqs, 1_000, seqs, giver.replica.clock.heads[0].lamport, 1_000))
    assert giver.replica.clock.horizon
    for _ in range(20):
        giver.learn(pen.write(WORKER, submit()), pen.write(WORKER, cancel(run_of(pen.events[-1]))), by=WORKER)
    stage = newcomer(pen)
    assert of(hand_over(stage, giver, excerpt_of(giver)), ReplaceLog)
    whole(stage, giver)
    assert stage.replica.state.digest() == giver.replica.state.digest()
    assert stage.replica.clock.fingerprint == giver.replica.clock.fingerprint
