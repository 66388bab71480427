"""Notes: replicated key-value entries, grouped by topic.

The holder of a singleton task records its progress in notes, such as the last seen commit of a branch, so that the next
holder can resume. The newest note by any member with the `submit` role wins, and an empty string deletes the key. Every
member may publish its own name, regardless of its roles.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Note, Op
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority

NAMES: Final = "names"
"""The topic under which each member publishes its name, keyed by its own peer id."""


def is_name(op: Op) -> bool:
    return isinstance(op, Note) and op.topic == NAMES


class Noted(NamedTuple):
    """The text of a note, and the time at which it was written (Unix milliseconds)."""

    text: str
    time_ms: int


class Notes:
    """Stores the newest note per key and author, because any author may later turn out to be unauthorized."""

    def __init__(self) -> None:
        self._said: dict[str, dict[str, dict[PeerId, tuple[tuple[int, Cid, int], Noted, Header]]]] = {}

    def take(self, header: Header, index: int, op: Note, authority: Authority) -> None:
        """Record op `index` of an event. An unauthorized note never replaces an earlier one."""
        order = header.lamport, header.cid, index
        topic = self._said.setdefault(op.topic, {})
        for key, text in op.texts.items():
            is_authorized = _counts(header, op.topic, key, authority)
            by_author = topic.setdefault(key, {})
            if header.author not in by_author or (is_authorized and by_author[header.author][0] < order):
                by_author[header.author] = order, Noted(text, header.time_ms), header

    def events(self) -> set[Cid]:
        """Return the events that contain the newest notes."""
        keys = (by_author for topic in self._said.values() for by_author in topic.values())
        return {header.cid for by_author in keys for _, _, header in by_author.values()}

    def about(self, topic: str, authority: Authority) -> Mapping[str, Noted]:
        """Return the notes of a topic by key."""
        values = {key: self.under(topic, key, authority) for key in self._said.get(topic, {})}
        return {key: value for key, value in values.items() if value is not None}

    def under(self, topic: str, key: str, authority: Authority) -> Noted | None:
        """Return the effective note for a key, or None if the key has no value."""
        by_author = self._said.get(topic, {}).get(key, {})
        authorized = [entry for entry in by_author.values() if _counts(entry[2], topic, key, authority)]
        value = max(authorized, key=lambda entry: entry[0])[1] if authorized else None
        return value if value and value.text else None


def _counts(header: Header, topic: str, key: str, authority: Authority) -> bool:
    """Return whether the author was allowed to write this note."""
    if topic == NAMES:
        return key == header.author and not authority.voids(header)
    return authority.allows(header, "submit")
