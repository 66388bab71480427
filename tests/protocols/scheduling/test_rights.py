"""Members are refused what others began; `vectors/rights.json` shows what becomes of those who do it all the same."""

import pytest

from coterie_protocols.clock.ops import Cancel, Register, TriggerKey, Unregister
from coterie_protocols.effects import Effect, Reply
from coterie_protocols.errors import NotAllowed
from coterie_protocols.stimuli import RegistrationChanged, RunCancelled
from protocols.building import key, register, run_of, submit
from protocols.right_vectors import ANNA, BEN, BREAKING, FOUNDER, coterie
from protocols.stage import Stage, of, untimed


def answer(effects: list[Effect]) -> Reply:
    """The one answer."""
    (found,) = of(effects, Reply)
    return found


def test_who_may_not_cancel_a_run_is_told_who_may_and_nothing_is_written() -> None:
    pen = coterie()
    run = run_of(pen.write(ANNA, submit()))
    stage = Stage(pen, BEN)
    stage.connect(ANNA)
    effects = stage.handle(RunCancelled(1, run, "mine is urgent"))
    error = answer(effects).error
    assert isinstance(error, NotAllowed)
    assert error.message == f"run {run} was submitted by peer 2"
    assert error.hint == "run the command on one of these machines: peer 2, the founder of home"
    assert not stage.written(effects, Cancel)


@pytest.mark.parametrize("me", [ANNA, FOUNDER])
def test_who_submitted_a_run_and_admins_may_cancel_it(me: int) -> None:
    pen = coterie()
    run = run_of(pen.write(ANNA, submit()))
    stage = Stage(pen, me)
    assert answer(stage.handle(RunCancelled(1, run, "enough"))).run == run
    found = stage.replica.state.run(run)
    assert found is not None
    assert found.get_status(stage.replica.state.authority) == "cancelled"


def test_who_registered_a_workflow_may_cancel_the_runs_that_others_started_of_it() -> None:
    pen = coterie()
    pen.write(ANNA, register("nightly"))
    run = run_of(pen.write(BEN, submit(occasion=TriggerKey("nightly", "schedule/1"))))
    assert answer(Stage(pen, ANNA).handle(RunCancelled(1, run, "enough"))).run == run


@pytest.mark.parametrize("op", [register("nightly"), Unregister("nightly")])
def test_a_name_that_another_registered_is_refused_with_a_way_on(op: Register | Unregister) -> None:
    pen = coterie()
    pen.write(ANNA, register("nightly"))
    stage = Stage(pen, BEN)
    error = answer(stage.handle(RegistrationChanged(1, op))).error
    assert isinstance(error, NotAllowed)
    assert error.message == "the workflow 'nightly' was registered by peer 2"
    assert ("--name NAME" in (error.hint or "")) == isinstance(op, Register)
    assert answer(stage.handle(RegistrationChanged(2, register("mine")))).error is None


def test_where_the_first_release_founded_the_coterie_all_stays_as_it_was() -> None:
    pen = coterie(rules=False)
    run = run_of(pen.write(ANNA, submit()))
    pen.write(ANNA, register("nightly"))
    stage = Stage(pen, BEN)
    assert answer(stage.handle(RunCancelled(1, run, "mine is urgent"))).error is None
    assert answer(stage.handle(RegistrationChanged(2, Unregister("nightly")))).error is None


def test_a_group_has_its_way_though_nobody_who_submitted_anything_is_up() -> None:
    pen = coterie()
    speaker = min((ANNA, BEN), key=lambda number: key(number).peer_id)
    other = ANNA + BEN - speaker
    old, _ = (pen.write(other, submit(group=BREAKING)) for _ in range(2))
    stage = Stage(pen, speaker, settled=False)
    happened = stage.first + untimed(stage.wait(60.0))
    assert [op.run for _, op in stage.written(happened, Cancel)] == [run_of(old)], "once"
    state = stage.replica.state
    assert [run.get_status(state.authority) for run in state.runs] == ["cancelled", "queued"]
