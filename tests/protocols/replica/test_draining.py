"""A machine that drains finishes what it runs, claims nothing new, and says so."""

import pytest

from coterie_protocols.clock.ops import Claim, Release
from coterie_protocols.effects import Drain, Effect, Reply, StartTask, StopTask
from coterie_protocols.errors import NotAllowed, NotFound, TryLater
from coterie_protocols.stimuli import DrainRequested, WorkerWaiting
from coterie_protocols.sync.messages import DrainCommand
from protocols.building import Pen, key, submit
from protocols.stage import Stage, broadcasts, of, sends, untimed

FOUNDER, ANNA = 1, 2


def drain(stage: Stage, member: int, on: bool = True) -> list[Effect]:
    """The user asks for it."""
    return stage.handle(DrainRequested(7, key(member).peer_id, on))


def both(me: int) -> Stage:
    """The founder, and Anna, who is no admin."""
    pen = Pen()
    pen.join(ANNA)
    return Stage(pen, me)


def test_it_claims_nothing_until_that_is_over() -> None:
    stage = Stage(Pen(), FOUNDER)
    said = broadcasts(drain(stage, FOUNDER) + untimed(stage.wait(1.0)))[0]
    assert (said.draining, said.slots) == (True, 0)
    stage.handle(WorkerWaiting(1, 1, frozenset()))
    stage.handle_submission(submit())
    assert not stage.written(untimed(stage.wait(60.0)), Claim)
    effects = drain(stage, FOUNDER, on=False) + untimed(stage.wait(5.0))
    assert stage.written(effects, Claim)
    assert [each.draining for each in broadcasts(effects)][-1] is False


def test_what_runs_goes_on_and_what_has_not_started_is_given_back() -> None:
    stage = Stage(Pen(), FOUNDER)
    _, effects = stage.handle_submission(submit())
    assert of(effects + untimed(stage.wait(5.0)), StartTask)
    assert not of(drain(stage, FOUNDER) + untimed(stage.wait(5.0)), StopTask)

    pen = Pen()
    pen.join(ANNA)
    stage = Stage(pen, FOUNDER)
    stage.connect(ANNA, slots=0)
    _, effects = stage.handle_submission(submit())
    assert stage.written(effects, Claim)
    assert not of(effects, StartTask)
    assert stage.written(drain(stage, FOUNDER), Release)


def test_after_a_start_it_drains_only_if_that_is_kept() -> None:
    for draining in (True, False):
        stage = Stage(Pen(), FOUNDER)
        stage.replica.start(stage.instant(), (), draining=draining)
        _, effects = stage.handle_submission(submit())
        assert bool(stage.written(effects + untimed(stage.wait(5.0)), Claim)) != draining


def test_an_admin_is_heeded_and_nobody_else() -> None:
    stage = both(ANNA)
    stage.connect(FOUNDER)
    (heeded,) = of(stage.tell(FOUNDER, DrainCommand(on=True, persistent=True)), Drain)
    assert heeded == Drain(on=True, persistent=True, by=key(FOUNDER).peer_id)
    stage = both(FOUNDER)
    stage.connect(ANNA)
    assert not of(stage.tell(ANNA, DrainCommand(on=True, persistent=False)), Drain)


def test_an_admin_asks_a_member_that_is_connected() -> None:
    stage = both(FOUNDER)
    (answer,) = of(drain(stage, ANNA), Reply)
    assert isinstance(answer.error, TryLater)
    stage.connect(ANNA)
    assert (key(ANNA).peer_id, DrainCommand(on=True, persistent=False)) in sends(drain(stage, ANNA))


@pytest.mark.parametrize(("member", "error"), [(FOUNDER, NotAllowed), (3, NotFound)])
def test_others_are_told_why_not(member: int, error: type[Exception]) -> None:
    stage = both(ANNA)
    stage.connect(FOUNDER)
    (answer,) = of(drain(stage, member), Reply)
    assert isinstance(answer.error, error)
