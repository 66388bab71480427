"""Tests that a machine publishes its name in a note when its entry does not contain that name."""

from coterie_protocols.clock.ops import Note
from coterie_protocols.effects import Save
from coterie_protocols.replica.members.name_publisher import PUBLISH_DELAY_S
from coterie_protocols.scheduling.notes import NAMES_TOPIC
from protocols.builders import EventBuilder, key
from protocols.replica_harness import ReplicaHarness, Timed

FOUNDER, ANNA, BEN = 1, 2, 3


def notes(happened: Timed) -> list[Note]:
    """Return the notes that were written."""
    return [op for _, effect in happened if isinstance(effect, Save) for op in effect.event.ops if isinstance(op, Note)]


def name(stage: ReplicaHarness, member: int) -> str:
    """Return a member's name as this peer knows it."""
    return stage.replica.scheduler.get_name(key(member).peer_id)


def test_founder_publishes_its_name_once() -> None:
    pen = EventBuilder()
    pen.join(ANNA)
    founder = ReplicaHarness(pen, FOUNDER)
    assert notes(founder.wait(60.0)) == []  # no member is connected
    founder.connect(ANNA)
    assert notes(founder.wait(PUBLISH_DELAY_S + 1.0)) == [Note(NAMES_TOPIC, {key(FOUNDER).peer_id: "peer 1"})]
    pen.join(BEN)
    assert name(ReplicaHarness(pen, BEN), FOUNDER) == "peer 1"
    again = ReplicaHarness(pen, FOUNDER)
    again.connect(ANNA)
    assert notes(again.wait(60.0)) == []


def test_name_is_not_published_if_the_entry_has_it() -> None:
    pen = EventBuilder()
    pen.join(ANNA)
    stage = ReplicaHarness(pen, ANNA)
    stage.connect(FOUNDER)
    assert notes(stage.wait(60.0)) == []


def test_observer_can_publish_a_new_name() -> None:
    pen = EventBuilder()
    pen.join(ANNA, "observe")
    pen.write(ANNA, Note(NAMES_TOPIC, {key(ANNA).peer_id: "desk"}))
    stage = ReplicaHarness(pen, FOUNDER)
    assert name(stage, ANNA) == "desk"
    stage.announce(ANNA)  # by a daemon that started long ago
    assert name(stage, ANNA) == "desk"


def test_ignores_names_set_by_others_or_after_removal() -> None:
    pen = EventBuilder()
    pen.join(ANNA)
    pen.join(BEN)
    pen.write(FOUNDER, Note(NAMES_TOPIC, {key(BEN).peer_id: "nobody"}))
    pen.write(ANNA, Note(NAMES_TOPIC, {key(ANNA).peer_id: "desk", key(BEN).peer_id: "desk"}))
    pen.remove(FOUNDER, ANNA)
    pen.write(ANNA, Note(NAMES_TOPIC, {key(ANNA).peer_id: "laptop"}))
    stage = ReplicaHarness(pen, FOUNDER)
    assert (name(stage, ANNA), name(stage, BEN)) == ("desk", "peer 3")
