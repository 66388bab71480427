"""A quiet server must notice a shared credential or setting, and a copy that is encrypted for it."""

import pytest

from coterie_protocols.clock.ops import Note
from coterie_protocols.effects import ViewChanged
from protocols.builders import EventBuilder
from protocols.replica_harness import ReplicaHarness


@pytest.mark.parametrize("topic", ["shared/servers/index", "resealed/servers/index"])
def test_a_value_for_the_servers_changes_the_view(topic: str) -> None:
    pen = EventBuilder()
    pen.join(2)
    stage = ReplicaHarness(pen, 2)
    assert ViewChanged(None) not in stage.deliver_events(pen.write(1, Note("other", {"key": "text"})))
    assert ViewChanged(None) in stage.deliver_events(pen.write(1, Note(topic, {"key": "text"})))
