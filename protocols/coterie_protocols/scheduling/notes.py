"""Notes: replicated key-value entries, grouped by topic.

The holder of a singleton task records its progress in notes, such as the last seen commit of a branch, so that the next
holder can resume. The newest note by any member with the `submit` role wins, and an empty string deletes the key. Every
member may publish its own name and version, whatever its roles. Only authorized pollers may write about repositories.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Note, Op
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.repositories import TOPIC_PREFIX as REPOSITORY_TOPIC_PREFIX

NAMES_TOPIC: Final = "names"
"""The topic under which each member publishes its name, keyed by its own peer id."""
VERSIONS_TOPIC: Final = "versions"
"""The topic under which each member publishes its protocol version after an upgrade, keyed by its own peer id."""
SHARED_TOPIC_PREFIX: Final = "shared/"
"""The topics of shared secrets, variables and environment rules, which only admins may write."""
RESEALED_TOPIC_PREFIX: Final = "resealed/"
"""The topics of re-encrypted copies of shared secrets, which the members that can decrypt them may write."""


def is_name_note(op: Op) -> bool:
    return isinstance(op, Note) and op.topic == NAMES_TOPIC


def is_authorized_poller(header: Header, authority: Authority) -> bool:
    """Return whether an event's author may record repositories and vouch for their commits.

    Besides `submit`, this takes the `work` or the `admin` role: those members can already read the secrets of jobs.
    """
    return authority.had_role(header, "submit") and (
        authority.had_role(header, "work") or authority.had_role(header, "admin")
    )


class NoteValue(NamedTuple):
    """The text of a note, and the time at which it was written (Unix milliseconds)."""

    text: str
    time_ms: int


class NoteIndex:
    """Stores the newest note per key and author, because any author may later turn out to be unauthorized."""

    def __init__(self) -> None:
        self._notes: dict[str, dict[str, dict[PeerId, tuple[tuple[int, Cid, int], NoteValue, Header]]]] = {}

    def add(self, header: Header, index: int, op: Note, authority: Authority) -> None:
        """Record op `index` of an event. An unauthorized note never replaces an earlier one."""
        order = header.lamport, header.cid, index
        topic = self._notes.setdefault(op.topic, {})
        for key, text in op.entries.items():
            is_authorized = _is_authorized(header, op.topic, key, authority)
            by_author = topic.setdefault(key, {})
            if header.author not in by_author or (is_authorized and by_author[header.author][0] < order):
                by_author[header.author] = order, NoteValue(text, header.time_ms), header

    def get_events(self) -> set[Cid]:
        """Return the events that contain the newest notes."""
        keys = (by_author for topic in self._notes.values() for by_author in topic.values())
        return {header.cid for by_author in keys for _, _, header in by_author.values()}

    def get_topic(self, topic: str, authority: Authority) -> Mapping[str, NoteValue]:
        """Return the notes of a topic by key."""
        values = {key: self.get(topic, key, authority) for key in self._notes.get(topic, {})}
        return {key: value for key, value in values.items() if value is not None}

    def get(self, topic: str, key: str, authority: Authority) -> NoteValue | None:
        """Return the effective note for a key, or None if the key has no value."""
        by_author = self._notes.get(topic, {}).get(key, {})
        authorized = [entry for entry in by_author.values() if _is_authorized(entry[2], topic, key, authority)]
        value = max(authorized, key=lambda entry: entry[0])[1] if authorized else None
        return value if value and value.text else None


def _is_authorized(header: Header, topic: str, key: str, authority: Authority) -> bool:
    """Return whether the author was allowed to write this note."""
    if topic in (NAMES_TOPIC, VERSIONS_TOPIC):
        return key == header.author and not authority.is_after_removal(header)
    if topic.startswith(SHARED_TOPIC_PREFIX):
        return authority.had_role(header, "admin") and authority.had_role(header, "submit")
    if topic.startswith((REPOSITORY_TOPIC_PREFIX, RESEALED_TOPIC_PREFIX)):
        return is_authorized_poller(header, authority)
    return authority.had_role(header, "submit")
