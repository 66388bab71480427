"""A machine notes its name where others cannot read it from its entry, and those that come later know it by that."""

from coterie_protocols.clock.ops import Note
from coterie_protocols.effects import Save
from coterie_protocols.replica.name_publisher import PUBLISH_DELAY_S
from coterie_protocols.scheduling.notes import NAMES_TOPIC
from protocols.building import Pen, key
from protocols.stage import Stage, Timed

FOUNDER, ANNA, BEN = 1, 2, 3


def notes(happened: Timed) -> list[Note]:
    """The notes that were written."""
    return [op for _, each in happened if isinstance(each, Save) for op in each.event.ops if isinstance(op, Note)]


def name(stage: Stage, member: int) -> str:
    """The name of a member, as this peer knows it."""
    return stage.replica.scheduler.get_name(key(member).peer_id)


def test_a_founder_notes_its_name_once_and_later_members_know_it() -> None:
    pen = Pen()
    pen.join(ANNA)
    founder = Stage(pen, FOUNDER)
    assert notes(founder.wait(60.0)) == []  # nobody would hear it
    founder.connect(ANNA)
    assert notes(founder.wait(PUBLISH_DELAY_S + 1.0)) == [Note(NAMES_TOPIC, {key(FOUNDER).peer_id: "peer 1"})]
    pen.join(BEN)
    assert name(Stage(pen, BEN), FOUNDER) == "peer 1"
    again = Stage(pen, FOUNDER)
    again.connect(ANNA)
    assert notes(again.wait(60.0)) == []


def test_whose_entry_has_its_name_notes_nothing() -> None:
    pen = Pen()
    pen.join(ANNA)
    stage = Stage(pen, ANNA)
    stage.connect(FOUNDER)
    assert notes(stage.wait(60.0)) == []


def test_a_renamed_machine_that_may_only_read_is_known_by_its_new_name() -> None:
    pen = Pen()
    pen.join(ANNA, "observe")
    pen.write(ANNA, Note(NAMES_TOPIC, {key(ANNA).peer_id: "desk"}))
    stage = Stage(pen, FOUNDER)
    assert name(stage, ANNA) == "desk"
    stage.announce(ANNA)  # by a daemon that started long ago
    assert name(stage, ANNA) == "desk"


def test_nobody_names_others_or_goes_on_after_its_removal() -> None:
    pen = Pen()
    pen.join(ANNA)
    pen.join(BEN)
    pen.write(FOUNDER, Note(NAMES_TOPIC, {key(BEN).peer_id: "nobody"}))
    pen.write(ANNA, Note(NAMES_TOPIC, {key(ANNA).peer_id: "desk", key(BEN).peer_id: "desk"}))
    pen.remove(FOUNDER, ANNA)
    pen.write(ANNA, Note(NAMES_TOPIC, {key(ANNA).peer_id: "laptop"}))
    stage = Stage(pen, FOUNDER)
    assert (name(stage, ANNA), name(stage, BEN)) == ("desk", "peer 3")
