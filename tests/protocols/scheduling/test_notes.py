"""Tests the notes that members write for each other: the newest counts, if its author may submit."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.clock.ops import Note
from coterie_protocols.effects import Reply
from coterie_protocols.errors import NotAllowed
from coterie_protocols.scheduling.notes import NoteValue
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import NoteWritten
from protocols.building import Pen
from protocols.histories import Observer
from protocols.scheduling.test_state import observe
from protocols.stage import Stage, of


def texts(state: State, topic: str = "t") -> dict[str, str]:
    return {key: noted.text for key, noted in state.get_notes(topic).items()}


def test_the_newest_note_under_a_key_counts_and_an_empty_one_is_none() -> None:
    pen = Pen()
    pen.join(2)
    pen.write(1, Note("t", {"a": "1", "b": "1", "c": "1"}))
    pen.write(2, Note("t", {"a": "2", "b": ""}), Note("other", {"a": "3"}))
    assert texts(observe(pen).state) == {"a": "2", "c": "1"}
    assert texts(observe(pen).state, "other") == {"a": "3"}
    assert texts(observe(pen).state, "none") == {}


def test_a_member_that_may_not_submit_hides_no_note() -> None:
    pen = Pen()
    pen.join(2, "work")
    pen.write(1, Note("t", {"a": "1"}))
    pen.write(2, Note("t", {"a": "2"}))
    assert texts(observe(pen).state) == {"a": "1"}
    [answer] = of(Stage(pen, 2).handle(NoteWritten(1, Note("t", {"a": "3"}))), Reply)
    assert isinstance(answer.error, NotAllowed)


def test_this_machine_notes_something_with_its_time() -> None:
    stage = Stage(Pen(), 1)
    assert of(stage.handle(NoteWritten(1, Note("t", {"a": "1"}))), Reply) == [Reply(1, None)]
    assert stage.replica.state.get_notes("t") == {"a": NoteValue("1", stage.instant().wall_ms)}


@given(st.integers(0, 2**32))
def test_notes_that_come_in_any_order_say_the_same(seed: int) -> None:
    pen = Pen()
    start = pen.join(2)
    for at in range(6):  # three pairs that know nothing of each other
        pen.write(1 + at % 2, Note("t", {"a": str(at), str(at % 3): str(at)}), parents=[start] if at < 2 else None)
    shuffled = Observer(pen.coterie)
    shuffled.receive_all(pen.events, Random(seed))
    assert shuffled.state.get_notes("t") == observe(pen).state.get_notes("t")
    assert len(texts(shuffled.state)) == 4
