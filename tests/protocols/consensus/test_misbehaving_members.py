"""Tests what modified members can cause with decisions, votes, transitions and claims."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.decisions import (
    Abort,
    Ballot,
    Decision,
    DecisionValue,
    Ending,
    Grant,
    Seal,
    SetVoters,
    Slot,
    VoterChange,
    compute_task_key,
)
from coterie_protocols.clock.event import decode_event_untrusted
from coterie_protocols.clock.ops import ATTEMPT_MAX, MS_MAX, RULES_V3, ConcurrencyGroup, RunId, Unknown
from coterie_protocols.clock.transitions import Observe, Transition
from coterie_protocols.consensus.certificates import build_vote_message
from coterie_protocols.effects import StartTask
from coterie_protocols.scheduling.finality import run_decisions
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.state import State
from coterie_protocols.scheduling.tasks.task_results import PredeterminedResults
from coterie_protocols.stimuli import VotersChosen
from coterie_protocols.sync.votes import Vote, VoteRequest
from protocols.builders import EventBuilder, cancel, claim, done, expand, key, run_of, spec, submit
from protocols.finality_vectors import BALLOT, DEPLOY, History
from protocols.replica_harness import ReplicaHarness, of, scheduling, sends, untimed

OBSERVER = 4
PEERS = {number: key(number).peer_id for number in range(1, 5)}


def sign_alone(pen: EventBuilder, voter: int, slot: Slot, epoch: int, value: DecisionValue) -> Decision:
    """Return a decision of an epoch that has only this voter."""
    signature = key(voter).sign(build_vote_message(pen.coterie, slot, epoch, BALLOT, value))
    return Decision(slot, epoch, BALLOT, value, (signature,))


def start(pen: EventBuilder, me: int, *, slots: int = 0) -> ReplicaHarness:
    return ReplicaHarness(pen, me, scheduling(slots=slots), settled=False)


def load_state(pen: EventBuilder) -> State:
    return start(pen, 2).replica.state


def load_run(pen: EventBuilder, id: RunId) -> tuple[Run, State]:
    state = load_state(pen)
    run = state.run(id)
    assert run is not None
    return run, state


def get_voters(pen: EventBuilder) -> tuple[str, ...]:
    return start(pen, 2).replica.finality.voters


def assert_readable(pen: EventBuilder) -> None:
    """Check that other peers, and the author after a restart, can decode every event."""
    for event in pen.events:
        assert not any(isinstance(op, Unknown) for op in decode_event_untrusted(event.data).ops)


def make_sole_voter() -> EventBuilder:
    """Return a coterie whose founder votes alone, with a submitter and a worker."""
    pen = EventBuilder()
    pen.write(1, SetVoters((key(1).peer_id,), True))
    pen.join(2, "submit")
    pen.join(3, "work")
    return pen


# -- former voters ------------------------------------------------------------------------------------------------


def test_a_member_cannot_publish_a_decision_for_a_former_voter() -> None:
    pen = History().pen
    pen.join(OBSERVER, "observe")
    pen.join(5, "admin")
    pen.remove(1, 1)
    pen.write(OBSERVER, sign_alone(pen, 1, Slot("", 9), 0, VoterChange((PEERS[OBSERVER],))))
    assert get_voters(pen) == (PEERS[1], PEERS[2], PEERS[3])


@pytest.mark.parametrize("is_removed", [False, True])
def test_only_a_removal_keeps_a_voter_from_continuing_its_epoch(is_removed: bool) -> None:
    """An honest voter does that after a restore, and results have become final on its branch."""
    pen = make_sole_voter()
    pen.write(1, sign_alone(pen, 1, Slot("", 1), 0, VoterChange((PEERS[3],))))
    pen.write(3, sign_alone(pen, 3, Slot("", 2), 1, VoterChange((PEERS[1],))))
    if is_removed:
        pen.remove(1, 3)
    else:
        pen.set_roles(1, 3, "observe")
    pen.write(3, sign_alone(pen, 3, Slot("", 9), 1, VoterChange((PEERS[3],))))
    assert get_voters(pen) == (PEERS[1 if is_removed else 3],)


def test_a_demotion_does_not_change_which_seal_counts() -> None:
    pen = make_sole_voter()
    pen.write(1, sign_alone(pen, 1, Slot("", 1), 0, VoterChange((PEERS[3],))))
    id = run_of(pen.write(2, replace(submit(DEPLOY), rules=RULES_V3, epoch=1)))
    pen.set_roles(1, 3, "observe")
    pen.write(3, sign_alone(pen, 3, Slot("", 2), 1, Seal(id, "failure", 1, {})))
    pen.write(1, SetVoters((PEERS[1],), named=True, forced_position=2_000_000))
    pen.write(1, sign_alone(pen, 1, Slot("", 2_000_001), 2_000_000, Seal(id, "cancelled", 1, {})))
    run, state = load_run(pen, id)
    assert run.get_status(state.authority) == "failure"


@pytest.mark.parametrize("position", [2_000_000, 3_000_000])
def test_replaced_voters_cannot_overtake_forced_ones(position: int) -> None:
    pen = make_sole_voter()
    pen.write(1, sign_alone(pen, 1, Slot("", 1), 0, VoterChange((PEERS[3],))))
    pen.write(1, SetVoters((PEERS[1],), named=True, forced_position=2_000_000))
    for nonce in "abcdefgh":  # at an equal position, the order of the CIDs must not matter
        pen.write(3, sign_alone(pen, 3, Slot("", position), 1, VoterChange((PEERS[3],), nonce)))
    assert get_voters(pen) == (PEERS[1],)


def test_an_admin_replaces_a_voter_that_has_used_up_all_positions() -> None:
    pen = make_sole_voter()
    pen.write(1, sign_alone(pen, 1, Slot("", 1), 0, VoterChange((PEERS[3],))))
    pen.write(3, sign_alone(pen, 3, Slot("", MS_MAX), 1, VoterChange((PEERS[1],))))
    id = run_of(pen.write(2, replace(submit(DEPLOY), rules=RULES_V3)))
    pen.write(2, cancel(id))
    stage = start(pen, 1)
    stage.wait(5.0)
    stage.handle(VotersChosen(1, (PEERS[1],), force=True))
    stage.wait(5.0)
    assert_readable(pen)
    run, state = load_run(pen, id)
    assert not run.awaits_seal(state.authority)


def test_an_abort_by_a_voter_that_is_removed_meanwhile_delays_the_next_grant() -> None:
    history = History(DEPLOY)
    pen, last = history.pen, history.claim(2)
    history.grant(last)
    pen.remove(1, 3)
    pen.write(3, history.certify(history.slot, Abort(history.run, "t", Ending("failure")), (2, 3)))
    assert load_state(pen).abort_count == 1


# -- runs ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", ["abort", "seal"])
def test_a_voter_without_the_submit_role_cannot_start_a_job(kind: str) -> None:
    pen = make_sole_voter()
    pen.write(1, sign_alone(pen, 1, Slot("", 1), 0, VoterChange((PEERS[3],))))
    id = run_of(pen.write(3, replace(submit(), rules=RULES_V3, epoch=1)))
    value = Abort(id, "other", Ending("failure")) if kind == "abort" else Seal(id, "success", 1, {})
    pen.write(3, sign_alone(pen, 3, Slot(id, 1), 1, value))
    stage = start(pen, 1, slots=2)
    effects = untimed(stage.wait(30.0))
    assert not of(effects, StartTask)
    run, state = load_run(pen, id)
    assert run.get_view("t", state.authority).status == "cancelled"


def test_a_voter_without_the_submit_role_cannot_start_a_job_by_granting_its_claim() -> None:
    pen = make_sole_voter()
    pen.write(1, sign_alone(pen, 1, Slot("", 1), 0, VoterChange((PEERS[3],))))
    id = run_of(pen.write(3, replace(submit(DEPLOY), rules=RULES_V3, epoch=1)))
    claimed = pen.write(1, claim(id))
    pen.write(3, sign_alone(pen, 3, Slot("", 2), 1, Grant(id, "t", claimed.cid, {}, (), 1, 12_000)))
    result = PredeterminedResults(load_state(pen), str).get((id, "t"))
    assert result is not None
    assert result.status == "cancelled"


def test_only_the_granted_job_continues_if_a_removal_covers_the_submission() -> None:
    history = History()
    pen = history.pen
    history.run = run_of(pen.write(3, replace(submit(DEPLOY, spec("next")), rules=RULES_V3, epoch=1)))
    history.slot = Slot("", 2)
    history.grant(history.claim(2))
    pen.remove(1, 3, pen.entries[3])

    def get_statuses() -> list[str | None]:
        run, state = load_run(pen, history.run)
        return [run.get_view(task, state.authority).status for task in ("t", "next")]

    assert get_statuses() == [None, None], "the same events must have the same meaning as in 0.3.0"
    started = of(untimed(start(pen, 1, slots=2).wait(8.0)), StartTask)
    assert history.run not in {task.run for task in started}
    assert get_statuses()[1] == "cancelled"


def test_a_run_that_names_a_future_epoch_is_not_decided_endlessly() -> None:
    pen = make_sole_voter()
    pen.write(2, cancel(run_of(pen.write(2, replace(submit(DEPLOY), rules=RULES_V3, epoch=MS_MAX)))))
    stage = start(pen, 1)
    assert not stage.written(untimed(stage.wait(10.0)), Decision)


@pytest.mark.parametrize(("count", "grants"), [(3, 1), (65, 0)])
def test_a_job_with_too_many_groups_gets_no_unreadable_grant(count: int, grants: int) -> None:
    pen = make_sole_voter()
    opening, call = (
        replace(spec("open", deferred=True), role="open"),
        replace(spec("call", "open", deferred=True), role="close"),
    )
    id = run_of(pen.write(2, replace(submit(opening, call, care="at-most-once"), rules=RULES_V3)))
    locks = [replace(spec(f"l{n}", group=ConcurrencyGroup(f"g{n}", False, 1)), role="lock") for n in range(count)]
    opened = pen.write(3, claim(id, "open"))
    pen.write(3, expand(id, opened, *locks, spec("t"), task="open"), done(id, opened, task="open"))
    claimed = pen.write(3, claim(id))
    stage = start(pen, 1)
    stage.wait(5.0)
    stage.connect(3)
    stage.sync_events(by=3)
    stage.announce(3, claims=[claimed])
    stage.wait(4.0)
    assert_readable(pen)
    assert sum(isinstance(op, Decision) for event in pen.events for op in event.ops) == grants


def test_a_later_expansion_does_not_change_a_final_run() -> None:
    history = History(spec("t", deferred=True))
    outcomes = {"t": history.finish(3, "t", "success", spec("a"))}
    claimed = history.pen.events[-2]
    history.decide(history.build_seal("success", {**outcomes, "a": history.finish(2, "a")}))
    history.pen.remove(1, 3)
    for number in range(40):  # one of them has the least CID
        history.pen.write(3, expand(history.run, claimed, spec(f"b{number}")))
    assert list(load_run(history.pen, history.run)[0].specs) == ["a"]


def test_a_task_name_with_the_same_key_does_not_reopen_a_final_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run_decisions, "compute_task_key", lambda _: compute_task_key("t"))
    history = History()
    history.decide(history.build_seal("success", {"t": history.finish(3)}))
    history.pen.join(OBSERVER, "observe")
    history.claim(OBSERVER, "collision")
    run, state = load_run(history.pen, history.run)
    assert not run.awaits_seal(state.authority)


@pytest.mark.parametrize("has_failed", [False, True])
def test_no_attempt_follows_the_last_possible_one(has_failed: bool) -> None:
    pen = make_sole_voter()
    id = run_of(pen.write(2, submit(retries=1)))
    last = pen.write(3, claim(id))
    for attempt in range(2, ATTEMPT_MAX + 1):
        last = pen.write(3, claim(id, attempt=attempt, supersedes=last), parents=[last], prev=last)
    if has_failed:
        pen.write(3, done(id, last, "failure", attempt=ATTEMPT_MAX))
    run, state = load_run(pen, id)
    assert run.get_status(state.authority) == "failure"


# -- votes --------------------------------------------------------------------------------------------------------


def start_voter(history: History) -> ReplicaHarness:
    stage = start(history.pen, 1)
    stage.wait(5.0)
    stage.connect(2)
    stage.announce(2)
    stage.sync_events(by=2)
    return stage


def test_the_greatest_ballot_does_not_make_a_voter_send_invalid_frames() -> None:
    history = History()
    stage = start_voter(history)
    stage.deliver_message(2, VoteRequest(history.slot, 1, Ballot(MS_MAX, 0, PEERS[2]), None))
    history.finish(2)
    effects = stage.sync_events(*history.pen.events[-2:], by=2) + untimed(stage.wait(4.0))
    assert any(isinstance(message, VoteRequest) for _, message in sends(effects))


@pytest.mark.parametrize(("count", "is_accepted"), [(10, True), (200, False)])
def test_a_voter_accepts_only_a_value_that_fits_into_an_event(count: int, is_accepted: bool) -> None:
    history = History()
    seal = history.build_seal("failure", {str(n): Ending("failure", f"{n:0400}") for n in range(count)})
    effects = start_voter(history).deliver_message(2, VoteRequest(history.slot, 1, Ballot(1, 0, PEERS[2]), seal))
    assert any(isinstance(message, Vote) for _, message in sends(effects)) == is_accepted


# -- transitions --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("positions", [(1, 2, 3), (MS_MAX,) * 3])
def test_a_cycle_of_transitions_is_not_confirmed_endlessly(positions: tuple[int, ...]) -> None:
    pen = make_sole_voter()
    links = zip((("", "a"), ("a", "b"), ("b", "a")), positions, strict=True)
    pen.write(2, Observe(tuple(Transition("any", "main", *link, position, {}) for link, position in links)))
    stage = start(pen, 1)
    assert 1 <= len(stage.written(untimed(stage.wait(10.0)), Decision)) <= 2
