"""Tests for workflow registrations: the newest op for a name wins if its author may submit."""

from dataclasses import replace

from coterie_protocols.clock.ops import TriggerKey, Unregister
from coterie_protocols.effects import Reply, StartTask, ViewChanged
from coterie_protocols.errors import NotFound
from coterie_protocols.policy import Policy
from coterie_protocols.stimuli import RegistrationChanged
from protocols.builders import EventBuilder, key, register, run_of, submit
from protocols.replica_harness import ReplicaHarness, of, scheduling, untimed
from protocols.scheduling.test_state import observe

NIGHTLY = register("nightly", ("0 5 * * *", "UTC"))


def test_newer_registration_replaces_the_older() -> None:
    pen = EventBuilder()
    pen.join(2, "work")
    pen.write(1, register("nightly"), register("other"))
    newer = pen.write(1, NIGHTLY)
    pen.write(2, register("nightly"), Unregister("other"))
    registrations = observe(pen).state.registrations
    assert registrations["nightly"].op == NIGHTLY
    assert registrations["nightly"].header.cid == newer.cid
    assert list(registrations) == ["nightly", "other"]


def test_register_and_unregister() -> None:
    stage = ReplicaHarness(EventBuilder(), 1)
    effects = stage.handle(RegistrationChanged(1, NIGHTLY))
    assert of(effects, Reply) == [Reply(1, None)]
    assert ViewChanged(None) in effects
    assert stage.replica.state.registrations["nightly"].op == NIGHTLY
    assert of(stage.handle(RegistrationChanged(2, Unregister("nightly"))), Reply) == [Reply(2, None)]
    assert not stage.replica.state.registrations
    (reply,) = of(stage.handle(RegistrationChanged(3, Unregister("nightly"))), Reply)
    assert isinstance(reply.error, NotFound)


def test_triggered_run_is_owned_by_its_submitter_and_its_registrant() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3)
    pen.join(4, "work")
    pen.write(3, NIGHTLY)
    pen.write(4, NIGHTLY)  # invalid, because the author may not submit
    run = run_of(pen.write(1, submit(occasion=TriggerKey("nightly", "schedule/0 5 * * */1"))))
    pen.write(3, Unregister("nightly"))
    pen.write(1, NIGHTLY)
    one, three = key(1).peer_id, key(3).peer_id
    for allowed, starts in (((one,), False), ((three,), False), ((one, three), True)):
        stage = ReplicaHarness(pen, 2, scheduling(policy=Policy(submitters=allowed)), settled=False)
        started = [start.owners for start in of(untimed(stage.wait(60.0)), StartTask) if start.run == run]
        assert started == [(one, three)] * starts


def test_latest_shared_registration_wins() -> None:
    pen = EventBuilder()
    pen.join(2)
    pen.join(3, "work")
    shared = replace(NIGHTLY, shared=True)
    pen.write(1, shared, replace(shared, name="own"), replace(shared, name="gone"))
    own = pen.write(1, replace(NIGHTLY, name="own"))
    newest = pen.write(2, shared, Unregister("gone", shared=True))
    pen.write(3, Unregister("nightly", shared=True))  # invalid, because the author may not submit
    pen.write(2, replace(shared, name="own"))
    state = observe(pen).state
    assert {name: registration.header.cid for name, registration in state.registrations.items()} == {
        "nightly": newest.cid,
        "own": own.cid,
    }
    pen.write(1, Unregister("own"))
    assert observe(pen).state.registrations["own"].op.shared


def test_shared_workflows_do_not_affect_the_digest() -> None:
    pen = EventBuilder()
    before = observe(pen).state.digest()
    pen.write(1, replace(NIGHTLY, shared=True))
    assert observe(pen).state.digest() == before
