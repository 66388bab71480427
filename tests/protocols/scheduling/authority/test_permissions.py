"""Tests that members cannot change others' runs and workflows. `vectors/rights.json` covers ops written regardless."""

from dataclasses import replace

import pytest

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Cancel, Checkpoint, Register, RunId, Submit, TriggerKey, Unregister
from coterie_protocols.clock.submission import RULES_V3, RULES_V4, ForgeOrder
from coterie_protocols.clock.transitions import HASH_CHARS
from coterie_protocols.effects import Effect, Reply
from coterie_protocols.errors import NotAllowed
from coterie_protocols.stimuli import RegistrationChanged, RunCancelled
from protocols.builders import EventBuilder, cancel, expand, key, register, run_of, spec, submit
from protocols.histories import Observer
from protocols.replica_harness import ReplicaHarness, of, untimed
from protocols.right_vectors import ANNA, BEN, BREAKING, FOUNDER, build_coterie

WORKER = 4
SCHEDULED = replace(submit(occasion=TriggerKey("nightly", "schedule/1")), event="schedule")


def get_reply(effects: list[Effect]) -> Reply:
    """Return the only reply."""
    (result,) = of(effects, Reply)
    return result


def test_unauthorized_cancel_names_who_may_cancel_and_writes_nothing() -> None:
    pen = build_coterie()
    run = run_of(pen.write(ANNA, submit()))
    stage = ReplicaHarness(pen, BEN)
    stage.connect(ANNA)
    effects = stage.handle(RunCancelled(1, run, "mine is urgent"))
    error = get_reply(effects).error
    assert isinstance(error, NotAllowed)
    assert error.message == f"run {run} was submitted by peer 2"
    assert error.hint == "run the command on one of these machines: peer 2, the founder of home"
    assert not stage.written(effects, Cancel)


@pytest.mark.parametrize("me", [ANNA, FOUNDER])
def test_submitter_and_admins_may_cancel_a_run(me: int) -> None:
    pen = build_coterie()
    run = run_of(pen.write(ANNA, submit()))
    stage = ReplicaHarness(pen, me)
    assert get_reply(stage.handle(RunCancelled(1, run, "enough"))).run == run
    result = stage.replica.state.run(run)
    assert result is not None
    assert result.get_status(stage.replica.state.authority) == "cancelled"


def test_registrant_may_cancel_runs_of_its_workflow() -> None:
    pen = build_coterie()
    pen.write(ANNA, register("nightly"))
    run = run_of(pen.write(BEN, submit(occasion=TriggerKey("nightly", "schedule/1"))))
    assert get_reply(ReplicaHarness(pen, ANNA).handle(RunCancelled(1, run, "enough"))).run == run


@pytest.mark.parametrize("op", [register("nightly"), Unregister("nightly")])
def test_name_registered_by_another_member_is_rejected_with_a_hint(op: Register | Unregister) -> None:
    pen = build_coterie()
    pen.write(ANNA, register("nightly"))
    stage = ReplicaHarness(pen, BEN)
    error = get_reply(stage.handle(RegistrationChanged(1, op))).error
    assert isinstance(error, NotAllowed)
    assert error.message == "the workflow 'nightly' was registered by peer 2"
    assert ("--name NAME" in (error.hint or "")) == isinstance(op, Register)
    assert get_reply(stage.handle(RegistrationChanged(2, register("mine")))).error is None


def test_a_false_expansion_gives_no_right_to_cancel_a_job() -> None:
    pen = build_coterie()
    submission = pen.write(ANNA, submit())
    run = run_of(submission)
    pen.write(BEN, expand(run, submission, spec("t", group=BREAKING), spec("u", group=BREAKING)))
    pen.write(BEN, cancel(run, "t"))
    state = ReplicaHarness(pen, FOUNDER).replica.state
    assert [item.get_cancel_op(state.authority, "t") for item in state.runs] == [None]


def test_legacy_coterie_has_no_ownership_checks() -> None:
    pen = build_coterie(rules=False)
    run = run_of(pen.write(ANNA, submit()))
    pen.write(ANNA, register("nightly"))
    stage = ReplicaHarness(pen, BEN)
    assert get_reply(stage.handle(RunCancelled(1, run, "mine is urgent"))).error is None
    assert get_reply(stage.handle(RegistrationChanged(2, Unregister("nightly")))).error is None


def test_concurrency_group_is_enforced_while_the_submitters_are_offline() -> None:
    pen = build_coterie()
    canceller = min((ANNA, BEN), key=lambda number: key(number).peer_id)
    other = ANNA + BEN - canceller
    old, _ = (pen.write(other, submit(group=BREAKING)) for _ in range(2))
    stage = ReplicaHarness(pen, canceller, settled=False)
    happened = stage.first + untimed(stage.wait(60.0))
    assert [op.run for _, op in stage.written(happened, Cancel)] == [run_of(old)], "once"
    state = stage.replica.state
    assert [run.get_status(state.authority) for run in state.runs] == ["cancelled", "queued"]


def is_cancelled(pen: EventBuilder, run: RunId, task: str = "", *, pruned_to: Event | None = None) -> bool:
    observer = Observer(pen.coterie)
    observer.receive_all(pen.events)
    if pruned_to is not None:
        header = pruned_to.header
        observer.state.prune(
            Checkpoint({header.author: header.seq}, header.lamport, 0, bytes(32), (), frozenset([run]))
        )
    found = observer.state.run(run)
    assert found is not None
    return found.get_cancel_op(observer.state.authority, task) is not None


@pytest.mark.parametrize("rules", [RULES_V3, RULES_V4])
def test_a_worker_cannot_cancel_a_scheduled_job_with_a_void_submission(rules: int) -> None:
    pen = build_coterie()
    pen.join(WORKER, "work")
    run = run_of(pen.write(ANNA, replace(SCHEDULED, rules=rules)))
    pen.write(WORKER, SCHEDULED, cancel(run, "t"))
    assert is_cancelled(pen, run, "t") == (rules == RULES_V3)


@pytest.mark.parametrize("rules", [RULES_V3, RULES_V4])
@pytest.mark.parametrize(
    ("op", "task", "may_have_lost_its_cause"),
    [
        (submit(), "", False),
        (submit(), "t", False),
        (submit(group=BREAKING), "", True),
        (submit(group=BREAKING), "t", False),
        (submit(spec("t", group=BREAKING)), "t", True),
        (SCHEDULED, "", True),
        (SCHEDULED, "t", False),
        (submit(occasion=TriggerKey("ci", "push/1")), "", True),
        (
            replace(submit(occasion=TriggerKey("ci", "push/1")), forge_order=ForgeOrder("0" * HASH_CHARS, 1, ())),
            "",
            False,
        ),
    ],
)
def test_pruning_gives_no_right_to_cancel_a_retained_run(
    rules: int, op: Submit, task: str, may_have_lost_its_cause: bool
) -> None:
    pen = build_coterie()
    submission = pen.write(ANNA, replace(op, rules=rules))
    run = run_of(submission)
    pen.write(BEN, cancel(run, task))
    assert not is_cancelled(pen, run, task)
    assert is_cancelled(pen, run, task, pruned_to=submission) == (may_have_lost_its_cause or rules == RULES_V3)
