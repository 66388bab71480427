"""Publishes this machine's name in a note if the machine's entry does not contain that name.

A founder's entry, for example, contains only the name of the coterie. The note lets peers that join later learn the
name even if the machine is offline or gone by then.
"""

from typing import Final

from coterie_protocols.clock.ops import Note
from coterie_protocols.identity import PeerId
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.notes import NAMES_TOPIC
from coterie_protocols.scheduling.state import State

PUBLISH_DELAY_S: Final = 10.0
"""How long another member must be connected before the name is published.

The delay gives a cloned machine time to detect its duplicate identity.
"""


class NamePublisher:
    """Publishes the name at most once per start. Times are monotonic seconds."""

    def __init__(self, me: PeerId, name: str, state: State, presence: Presence) -> None:
        self._me = me
        self._name = name
        self._state = state
        self._presence = presence
        self._due = float("inf")
        self._is_published = False

    def publish_when_due(self, reaction: Reaction, *, has_duplicate: bool) -> None:
        """Add the note to the ops to be written, if it is due."""
        if self._is_published:
            return
        members = self._state.members
        if self._state.get_name(self._me) == self._name:
            self._is_published = True
        elif has_duplicate or self._me not in members or not self._presence.list_connected(members):
            self._due = float("inf")
        else:
            self._due = min(self._due, reaction.now.monotonic + PUBLISH_DELAY_S)
            if self._due <= reaction.now.monotonic:
                reaction.ops.append(Note(NAMES_TOPIC, {self._me: self._name}))
                self._is_published = True

    def deadline(self) -> float:
        """Return the time at which to write the note, or infinity if it is not needed or no member is connected."""
        return float("inf") if self._is_published else self._due
