"""In a quiet coterie, nothing else wakes a service that waits for a note, such as a shared credential."""

import pytest

from coterie_protocols.clock.ops import Note
from coterie_protocols.effects import ViewChanged
from protocols.builders import EventBuilder
from protocols.replica_harness import ReplicaHarness


@pytest.mark.parametrize("topic", ["shared/servers/index", "resealed/servers/index", "a topic of a new feature"])
def test_every_note_changes_the_view(topic: str) -> None:
    pen = EventBuilder()
    pen.join(2)
    stage = ReplicaHarness(pen, 2)
    assert ViewChanged(None) not in stage.deliver_events(pen.write(1))
    assert ViewChanged(None) in stage.deliver_events(pen.write(1, Note(topic, {"key": "text"})))
