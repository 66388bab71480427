"""Tests that a draining machine finishes its jobs, claims no new ones, and announces that it is draining."""

import pytest

from coterie_protocols.clock.ops import Claim, Release
from coterie_protocols.effects import Drain, Effect, Reply, StartTask, StopTask
from coterie_protocols.errors import NotAllowed, NotFound, TryLater
from coterie_protocols.stimuli import DrainRequested, WorkerWaiting
from coterie_protocols.sync.messages import DrainCommand
from protocols.builders import EventBuilder, key, submit
from protocols.replica_harness import ReplicaHarness, broadcasts, of, sends, untimed

FOUNDER, ANNA = 1, 2


def drain(stage: ReplicaHarness, member: int, on: bool = True) -> list[Effect]:
    """Request a drain as the user."""
    return stage.handle(DrainRequested(7, key(member).peer_id, on))


def make_pair(me: int) -> ReplicaHarness:
    """Return the harness for one of two members: the founder, or Anna, who is not an admin."""
    pen = EventBuilder()
    pen.join(ANNA)
    return ReplicaHarness(pen, me)


def test_claims_nothing_while_draining() -> None:
    stage = ReplicaHarness(EventBuilder(), FOUNDER)
    announcement = broadcasts(drain(stage, FOUNDER) + untimed(stage.wait(1.0)))[0]
    assert (announcement.draining, announcement.slots) == (True, 0)
    stage.handle(WorkerWaiting(1, 1, frozenset()))
    stage.handle_submission(submit())
    assert not stage.written(untimed(stage.wait(60.0)), Claim)
    effects = drain(stage, FOUNDER, on=False) + untimed(stage.wait(5.0))
    assert stage.written(effects, Claim)
    assert [broadcast.draining for broadcast in broadcasts(effects)][-1] is False


def test_running_tasks_continue_and_unstarted_claims_are_released() -> None:
    stage = ReplicaHarness(EventBuilder(), FOUNDER)
    _, effects = stage.handle_submission(submit())
    assert of(effects + untimed(stage.wait(5.0)), StartTask)
    assert not of(drain(stage, FOUNDER) + untimed(stage.wait(5.0)), StopTask)

    pen = EventBuilder()
    pen.join(ANNA)
    stage = ReplicaHarness(pen, FOUNDER)
    stage.connect(ANNA, slots=0)
    _, effects = stage.handle_submission(submit())
    assert stage.written(effects, Claim)
    assert not of(effects, StartTask)
    assert stage.written(drain(stage, FOUNDER), Release)


def test_drain_survives_a_restart_only_if_persistent() -> None:
    for draining in (True, False):
        stage = ReplicaHarness(EventBuilder(), FOUNDER)
        stage.replica.start(stage.instant(), (), draining=draining)
        _, effects = stage.handle_submission(submit())
        assert bool(stage.written(effects + untimed(stage.wait(5.0)), Claim)) != draining


def test_only_drain_commands_from_admins_are_applied() -> None:
    stage = make_pair(ANNA)
    stage.connect(FOUNDER)
    (effect,) = of(stage.deliver_message(FOUNDER, DrainCommand(on=True, persistent=True)), Drain)
    assert effect == Drain(on=True, persistent=True, by=key(FOUNDER).peer_id)
    stage = make_pair(FOUNDER)
    stage.connect(ANNA)
    assert not of(stage.deliver_message(ANNA, DrainCommand(on=True, persistent=False)), Drain)


def test_draining_another_member_requires_a_connection() -> None:
    stage = make_pair(FOUNDER)
    (reply,) = of(drain(stage, ANNA), Reply)
    assert isinstance(reply.error, TryLater)
    stage.connect(ANNA)
    assert (key(ANNA).peer_id, DrainCommand(on=True, persistent=False)) in sends(drain(stage, ANNA))


@pytest.mark.parametrize(("member", "error"), [(FOUNDER, NotAllowed), (3, NotFound)])
def test_invalid_drain_requests_return_errors(member: int, error: type[Exception]) -> None:
    stage = make_pair(ANNA)
    stage.connect(FOUNDER)
    (reply,) = of(drain(stage, member), Reply)
    assert isinstance(reply.error, error)
