"""Collects the events that prove membership, even to members that were offline when a peer joined.

The proof consists of entries (the first event of each member) and one witness per entry. A witness is an event of
another member that has the entry as a parent. An entry with a witness is accepted without checking its invitation.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from coterie_protocols.clock.event import Event
from coterie_protocols.clock.ops import Genesis, Join, Remove, SetRoles
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.entries import grants_admin
from coterie_protocols.scheduling.state import State
from coterie_protocols.sync.messages import EVENTS_FRAME_BYTES, Events

NON_MEMBER_EVENTS_MAX: Final = 8
"""The maximum number of events in a frame from a non-member."""
PRESENTED_ENTRIES_MAX: Final = 32
"""The maximum number of entries that a peer presents. Members that know none of these entries learn about the peer from
other members.
"""


CredentialsSnapshot = tuple[dict[Cid, Event], dict[Cid, Event], dict[Cid, Event]]


class Credentials:
    """The entries of all peers and their witnesses. `present` and `get_lineage` refer to the local peer `me`."""

    def __init__(self, me: PeerId, state: State) -> None:
        self._me = me
        self._state = state
        self._entries: dict[Cid, Event] = {}
        self._witnesses: dict[Cid, Event] = {}
        self._revocations: dict[Cid, Event] = {}

    def snapshot(self) -> CredentialsSnapshot:
        """Return the collected events, for `restore` in another replica of this peer."""
        return self._entries, self._witnesses, self._revocations

    def restore(self, snapshot: CredentialsSnapshot) -> None:
        self._entries, self._witnesses, self._revocations = snapshot

    def add_event(self, event: Event) -> None:
        """Record an event that was inserted into the clock."""
        if any(isinstance(op, Remove | SetRoles) for op in event.ops):
            self._revocations[event.cid] = event
        if event.header.prev is None:
            self._entries[event.cid] = event
            return
        for cid in event.header.parents if len(event.data) <= EVENTS_FRAME_BYTES else ():
            if cid in self._entries and is_witness(event, self._entries[cid]):
                current = self._witnesses.get(cid, event)
                # Prefer the smallest witness, because it is sent often.
                self._witnesses[cid] = min(current, event, key=lambda witness: len(witness.data))

    def find_invitees(self, invite: PeerId) -> Iterator[tuple[PeerId, Join]]:
        """Yield the peers that joined with an invitation, whether or not they are members."""
        for entry in self._entries.values():
            if isinstance(join := entry.ops[0], Join) and join.certificate.invite == invite:
                yield entry.header.author, join

    def get_entry(self, member: PeerId) -> Event:
        """Return the event that made a peer a member."""
        record = self._state.get_member_record(member)
        assert record is not None, "the peer has an entry"
        return self._entries[record.entry]

    def get_revocation(self, cid: Cid) -> Event:
        """Return the event that removed a peer or revoked its invitation, or the peer's entry if it was never valid."""
        return self._revocations.get(cid) or self._entries[cid]

    def get_witnesses(self) -> set[Cid]:
        return {event.cid for event in self._witnesses.values()}

    def has_witness(self, entry: Cid) -> bool:
        """Return whether another member has written an event with the entry as a parent."""
        return entry in self._witnesses

    def get_lineage(self) -> tuple[Event, ...]:
        """Return the entries that made this peer a member: the genesis, each issuer's entry, and its own."""
        return self._build_chain(self._get_own_entry())

    def get_admin_lineage(self, issuer: PeerId) -> tuple[Event, ...]:
        """Return the chain of entries from the genesis to the entry that made `issuer` an admin."""
        entries = (entry for entry in self._entries.values() if entry.header.author == issuer)
        return self._build_chain(
            next(entry for entry in entries if isinstance(op := entry.ops[0], Genesis | Join) and grants_admin(op))
        )

    def get_lineage_of(self, member: PeerId) -> tuple[Event, ...]:
        """Return the chain of entries from the genesis to a member's, or none if the peer has no effective entry."""
        return self._build_chain(self.get_entry(member)) if self._state.get_member_record(member) else ()

    def _build_chain(self, entry: Event) -> tuple[Event, ...]:
        chain = [entry]
        while (issuer := self._find_issuer_entry(chain[-1])) is not None:
            chain.append(issuer)
        return tuple(reversed(chain))

    def _get_own_entry(self) -> Event:
        """Return this peer's effective entry, or its first entry if none is effective."""
        if self._me in self._state.members:
            return self.get_entry(self._me)
        return next(entry for entry in self._entries.values() if entry.header.author == self._me)

    def _find_issuer_entry(self, entry: Event) -> Event | None:
        """Return the entry that made the issuer of this entry's certificate an admin."""
        join = entry.ops[0]
        if not isinstance(join, Join):
            return None
        parents = (self._entries.get(cid) for cid in entry.header.parents)
        return next(parent for parent in parents if parent and parent.header.author == join.certificate.issuer)

    def introduce(self, member: PeerId) -> Events:
        """Return the events that introduce a member to peers that already know us."""
        return Events(tuple(event.data for event in self._pair_with_witness(self.get_entry(member))))

    def present(self) -> Iterator[Events]:
        """Yield the frames that prove our membership. Each entry is in the same frame as its witness."""
        batch = list[bytes]()
        for entry in self._collect_required_entries()[-PRESENTED_ENTRIES_MAX:]:
            encoded = [event.data for event in self._pair_with_witness(entry)]
            size = sum(map(len, (*batch, *encoded)))
            if batch and (len(batch) + len(encoded) > NON_MEMBER_EVENTS_MAX or size > EVENTS_FRAME_BYTES):
                yield Events(tuple(batch))
                batch = []
            batch += encoded
        yield Events(tuple(batch))

    def _pair_with_witness(self, entry: Event) -> Iterable[Event]:
        return (entry, self._witnesses[entry.cid]) if entry.cid in self._witnesses else (entry,)

    def _collect_required_entries(self) -> list[Event]:
        """Return all entries that our entry depends on, through a certificate or a witness, dependencies first."""
        entries = dict[Cid, Event]()
        stack, seen = [(self._get_own_entry(), False)], set[Cid]()
        while stack:
            entry, is_ready = stack.pop()
            if is_ready:
                entries[entry.cid] = entry
            elif entry.cid not in seen:
                seen.add(entry.cid)
                stack += [(entry, True), *((dependency, False) for dependency in self._get_dependencies(entry))]
        return list(entries.values())

    def _get_dependencies(self, entry: Event) -> Iterator[Event]:
        if issuer := self._find_issuer_entry(entry):
            yield issuer
        witness = self._witnesses.get(entry.cid)
        if witness and self._state.get_member_record(witness.header.author):
            yield self.get_entry(witness.header.author)


def is_witness(event: Event, entry: Event) -> bool:
    """Return whether the event is a witness for the entry.

    An author's first event is never a witness. That event always has the issuer's entry as a parent, so the link proves
    nothing.
    """
    event_header, entry_header = event.header, entry.header
    is_parent = entry.cid in event_header.parents and event_header.coterie == entry_header.coterie
    return is_parent and event_header.prev is not None and event_header.author != entry_header.author
