"""Notes: replicated key-value entries, grouped by topic.

The holder of a singleton task records its progress in notes, such as the last seen commit of a branch, so that the next
holder can resume. The newest authorized note wins, and an empty string deletes the key. `is_note_authorized` has the
rule for each topic.
"""

from bisect import insort
from collections.abc import Container, Iterator, Mapping
from itertools import chain
from typing import Final, NamedTuple

from coterie_protocols.clock.event import Header
from coterie_protocols.clock.horizon import Horizon
from coterie_protocols.clock.ops import Note, Op
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.scheduling.named_state.addresses import STATE_TOPIC_PREFIX, list_writing_roles
from coterie_protocols.scheduling.repositories import DISCOVERY_TOPIC_PREFIXES, DISPATCH_TOPIC, is_record_topic
from coterie_protocols.scheduling.repositories import TOPIC_PREFIX as REPOSITORY_TOPIC_PREFIX

NAMES_TOPIC: Final = "names"
"""The topic under which each member publishes its name, keyed by its own peer id."""
VERSIONS_TOPIC: Final = "versions"
"""The topic under which each member publishes its protocol version after an upgrade, keyed by its own peer id."""
X64_LABELS_TOPIC: Final = "x64 labels"
"""The topic under which each member lists the labels of x64 runners that it offers, keyed by its own peer id."""
SHARED_TOPIC_PREFIX: Final = "shared/"
"""The topics of shared secrets, variables and environment rules, which only admins may write."""
OIDC_TOPIC: Final = f"{SHARED_TOPIC_PREFIX}oidc"
"""The topic with the issuer of OpenID Connect tokens, and each signer's public keys, keyed by `SLOT/PART/PEER`."""
OIDC_ISSUER_KEY: Final = "issuer"
RESEALED_TOPIC_PREFIX: Final = "resealed/"
"""The topics of re-encrypted copies of shared secrets, which the members that can decrypt them may write."""
SERVERS_SCOPE: Final = "servers/"
"""Follows either prefix in the topics of the credentials and settings that are shared with the servers."""
NOTIFIED_TOPIC_PREFIX: Final = "notify "
"""The topics that record which results were sent to a notification target."""
PINGS_TOPIC: Final = "pings"
"""The topic under which each member lists the monitoring URLs that it can ping, keyed by `FINGERPRINT/PEER`."""
LINK_URLS_TOPIC: Final = "run link urls"
"""The topic under which a member that serves run links publishes its URL, keyed by its own peer id."""
LINK_GENERATIONS_TOPIC: Final = "run link generations"
"""The topic whose notes are part of what a run link signs, keyed by a run's id or ALL_RUNS."""
SIGN_OUTS_TOPIC_PREFIX: Final = "sign-outs/"
"""The topics, one for each person, under which each member counts their sign-outs, keyed by its own peer id."""
PAUSES_TOPIC: Final = "paused jobs"
"""The topic under which each member lists the jobs that are paused on it, keyed by `SLOT/PEER`."""
DELIVERED_TOPIC: Final = "delivered runs"
"""The topic that releases the runs which are kept until their delivery. It has the time of each one's end, by id."""
FREED_TOPIC: Final = "freed runs"
"""The topic whose keys are the ids of the runs whose files are to be deleted."""
ALL_RUNS: Final = "*"
LINK_REVOKED: Final = "revoked"


def is_pause_note(op: Op) -> bool:
    return isinstance(op, Note) and op.topic == PAUSES_TOPIC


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


_Entry = tuple[tuple[int, Cid, int], NoteValue, Header]


class NoteIndex:
    """Stores the newest note per key and author, because any author may later turn out to be unauthorized.

    Protective topics keep all notes until they are pruned. A removal can void a note, and a higher-ranking admin can
    void that removal, so which of an author's notes counts is not known when they arrive.
    """

    def __init__(self) -> None:
        self._notes: dict[str, dict[str, dict[PeerId, _Entry]]] = {}
        self._replaced: dict[tuple[str, str, PeerId], list[_Entry]] = {}
        """By topic, key and author, oldest first."""
        self._resolved: dict[str, tuple[Authority, Mapping[str, NoteValue]]] = {}
        """The results of `get_topic`. Idle services read the notes of every repository every few seconds."""

    def clear_cache(self) -> None:
        """Call this for each event. It may fork a log, on whose order an author's past roles depend."""
        self._resolved.clear()

    def add(self, header: Header, index: int, op: Note, authority: Authority) -> None:
        """Record op `index` of an event. An unauthorized note never displaces an earlier one."""
        order, keeps_all = (header.lamport, header.cid, index), _is_protective(op.topic)
        topic = self._notes.setdefault(op.topic, {})
        self._resolved.pop(op.topic, None)
        for key, text in op.entries.items():
            by_author = topic.setdefault(key, {})
            entry: _Entry = order, NoteValue(text, header.time_ms), header
            known = by_author.setdefault(header.author, entry)
            if known[0] != order and (keeps_all or is_note_authorized(header, op.topic, key, text, authority)):
                older, by_author[header.author] = (known, entry) if known[0] < order else (entry, known)
                if keeps_all:
                    insort(self._replaced.setdefault((op.topic, key, header.author), []), older, key=_get_order)

    def prune(self, horizon: Horizon, authority: Authority) -> None:
        """Forget the notes that a valid note below the horizon has replaced."""
        self.clear_cache()
        for (topic, key, author), entries in self._replaced.items():
            for position, (_, value, header) in reversed(list(enumerate((*entries, self._notes[topic][key][author])))):
                if horizon.covers(header) and is_note_authorized(header, topic, key, value.text, authority):
                    del entries[:position]
                    break
        self._replaced = {name: entries for name, entries in self._replaced.items() if entries}

    def forget_releases(self, horizon: Horizon, runs: Container[str]) -> None:
        """Forget the notes that have released pruned runs, or each run would leave an event behind forever."""
        for topic in (DELIVERED_TOPIC, FREED_TOPIC):
            notes = self._notes.get(topic, {})
            for run in [run for run in notes if run not in runs and run not in horizon.retained_runs]:
                if all(horizon.covers(header) for _, _, header in notes[run].values()):
                    del notes[run]
        self.clear_cache()

    def list_authors(self, topic: str, key: str) -> tuple[PeerId, ...]:
        """Return the peers whose own newest note for a key has a value, whether or not it is in effect."""
        by_author = self._notes.get(topic, {}).get(key, {})
        return tuple(sorted(author for author, (_, value, _) in by_author.items() if value.text))

    def get_events(self) -> set[Cid]:
        """Return the events that contain the newest notes, and the replaced ones that can take effect again."""
        keys = (by_author for topic in self._notes.values() for by_author in topic.values())
        replaced = {header.cid for entries in self._replaced.values() for _, _, header in entries}
        return replaced | {header.cid for by_author in keys for _, _, header in by_author.values()}

    def find_missing_from(self, other: "NoteIndex", authority: Authority) -> Iterator[Header]:
        """Yield the events of the authorized notes that are newer than what `other` has from the same author."""
        for topic, keys in self._notes.items():
            for key, by_author in keys.items():
                known = other._notes.get(topic, {}).get(key, {})
                for author, (order, value, header) in by_author.items():
                    is_newer = author not in known or known[author][0] < order
                    if is_newer and is_note_authorized(header, topic, key, value.text, authority):
                        yield header

    def list_topics(self) -> list[str]:
        return list(self._notes)

    def get_topic(self, topic: str, authority: Authority) -> Mapping[str, NoteValue]:
        """Return the notes of a topic by key."""
        if topic not in self._notes:
            return {}
        if topic not in self._resolved or self._resolved[topic][0] is not authority:
            values = {key: self.get(topic, key, authority) for key in self._notes[topic]}
            self._resolved[topic] = authority, {key: value for key, value in values.items() if value is not None}
        return self._resolved[topic][1]

    def get(self, topic: str, key: str, authority: Authority) -> NoteValue | None:
        """Return the effective note for a key, or None if the key has no value."""
        authorized: list[_Entry] = []
        for author, newest in self._notes.get(topic, {}).get(key, {}).items():
            for entry in chain((newest,), reversed(self._replaced.get((topic, key, author), ()))):
                if is_note_authorized(entry[2], topic, key, entry[1].text, authority):
                    authorized.append(entry)
                    break
        value = max(authorized, key=_get_order)[1] if authorized else None
        return value if value and value.text else None


def _get_order(entry: _Entry) -> tuple[int, Cid, int]:
    return entry[0]


def _is_protective(topic: str) -> bool:
    """Return whether losing a note of this topic could grant access. Other topics change too often to keep them all."""
    return (
        topic.startswith((SHARED_TOPIC_PREFIX, SIGN_OUTS_TOPIC_PREFIX))
        or topic == LINK_GENERATIONS_TOPIC
        or is_record_topic(topic)
    )


def is_note_authorized(header: Header, topic: str, key: str, text: str, authority: Authority) -> bool:
    """Return whether the author was allowed to write this note. See SPEC.md section 7.7."""
    if topic in (NAMES_TOPIC, VERSIONS_TOPIC):
        return key == header.author and not authority.is_after_removal(header)
    is_own_key = key.rpartition("/")[2] == header.author
    if topic in (PAUSES_TOPIC, X64_LABELS_TOPIC):
        return is_own_key and authority.had_role(header, "work")
    if topic.startswith(SIGN_OUTS_TOPIC_PREFIX):  # no other member can undo a sign-out
        return key == header.author and any(authority.had_role(header, role) for role in ("admin", "vouch"))
    if topic.startswith(STATE_TOPIC_PREFIX):
        return any(authority.had_role(header, role) for role in list_writing_roles(header.author, topic))
    if not authority.had_role(header, "submit"):
        return False
    if topic == OIDC_TOPIC and key != OIDC_ISSUER_KEY and not is_own_key:
        return False  # a key under another admin's name would outlast the removal of its author
    if topic.startswith(SHARED_TOPIC_PREFIX):
        return authority.had_role(header, "admin")
    if topic.startswith(
        (REPOSITORY_TOPIC_PREFIX, *DISCOVERY_TOPIC_PREFIXES, RESEALED_TOPIC_PREFIX, NOTIFIED_TOPIC_PREFIX)
    ):
        return is_authorized_poller(header, authority)
    if topic == LINK_GENERATIONS_TOPIC:  # any other value could make a revoked link valid again
        return (text == LINK_REVOKED and key != ALL_RUNS) or authority.had_role(header, "admin")
    if topic == LINK_URLS_TOPIC:
        return is_own_key and is_authorized_poller(header, authority)
    if topic == DISPATCH_TOPIC:
        return is_own_key or is_authorized_poller(header, authority)
    return is_own_key or topic != PINGS_TOPIC
