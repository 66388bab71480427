"""Read access to the accepted events, and queries about their ancestry. Only `Clock` modifies the graph."""

from collections.abc import Iterable
from typing import Protocol

from coterie_protocols.clock.event import SEQ_MAX, Event, Header, Tip
from coterie_protocols.clock.genesis_and_join import EventRef
from coterie_protocols.clock.horizon import Horizon
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId


class EventReader(Protocol):
    """Read access to stored events, which the clock does not hold in memory."""

    def header(self, cid: Cid) -> Header | None:
        """Return the header of a stored event, or None if the event is not stored."""
        ...

    def event(self, cid: Cid) -> Event | None:
        """Return a stored event, or None if the event is not stored."""
        ...

    def digests(self, author: PeerId, after: int, until: int) -> Iterable[bytes]:
        """Return the hashes of an author's stored events with `after < seq <= until`."""
        ...


class EmptyEventReader:
    """An `EventReader` for an empty store."""

    def header(self, cid: Cid) -> Header | None:
        return None

    def event(self, cid: Cid) -> Event | None:
        return None

    def digests(self, author: PeerId, after: int, until: int) -> Iterable[bytes]:
        return ()


class EventGraph:
    """The accepted events of a coterie, linked by their parents and by each author's log."""

    def __init__(self, coterie: Cid, store: EventReader) -> None:
        self.coterie = coterie
        self.forks: dict[PeerId, int] = {}
        self.entries: dict[PeerId, dict[Cid, bool]] = {}  # author -> entry CID -> whether it grants the admin role
        self._branches: dict[Cid, list[Cid]] = {}  # tip -> the forked part of its log, newest first
        self._store = store
        self._recent: dict[Cid, Header] = {}
        self.horizon = Horizon()
        self.checkpoint_lamport = 0
        """The greatest Lamport time below the horizon of any known checkpoint.

        Other peers may have pruned the events up to this time, in which case their responses omit those events.
        """
        self.greatest_lamport = 0

    def header(self, cid: Cid) -> Header | None:
        """Return the header of an inserted event, or None if the event is unknown."""
        return self._recent.get(cid) or self._store.header(cid)

    def load_event(self, cid: Cid) -> Event | None:
        """Return an event from the store, or None if it is not stored (yet)."""
        return self._store.event(cid)

    def has_event(self, cid: Cid) -> bool:
        """Return whether the event has been inserted."""
        return self.header(cid) is not None

    def entered_as_admin(self, peer: PeerId) -> bool:
        """Return whether an entry made the peer an admin, which is required for others to accept its invitations."""
        return any(self.entries.get(peer, {}).values())

    def is_ancestor(self, older: Cid, newer: Header, *, include_below_horizon: bool = False) -> bool:
        """Return whether `older` is in the causal past of `newer`. The search stops at the Lamport time of `older`.

        Paths through events below the horizon are ignored unless `include_below_horizon` is set.
        """
        target = self.header(older)
        return target is not None and self.has_any_ancestor(
            newer, (target,), include_below_horizon=include_below_horizon
        )

    def precedes(self, older: Header, newer: Header) -> bool:
        """Return whether `older` precedes `newer`.

        The result is that of `is_ancestor`, except that an event below the horizon precedes all events with a greater
        Lamport time.
        """
        if self.horizon.covers(older):
            return older.lamport < newer.lamport
        return self.is_ancestor(older.cid, newer)

    def is_valid_tip(self, tip: Tip, author: PeerId) -> bool:
        """Return whether `tip` identifies a known event of `author`."""
        header = self.header(tip.cid)
        return header is not None and (header.author, header.seq) == (author, tip.seq)

    def is_covered_by(self, event: Header, tip: Tip) -> bool:
        """Return whether `event` is the event `tip` or precedes it in the log. Both must have the same author.

        The `prev` chain is followed only in the forked part of a log. The genesis precedes every branch.
        """
        if event.seq > tip.seq:
            return False
        if event.coterie is None or event.seq < self.forks.get(event.author, SEQ_MAX + 1):
            return True
        branch = self._branches.setdefault(tip.cid, [tip.cid])
        while len(branch) <= tip.seq - event.seq:
            header = self.header(branch[-1])
            if header is None or header.prev is None:  # a second entry can fork a log after it was pruned
                return self.horizon.covers(event)
            branch.append(header.prev)
        return branch[tip.seq - event.seq] == event.cid

    def has_any_ancestor(
        self, newer: Header, older: Iterable[EventRef], *, include_below_horizon: bool = False
    ) -> bool:
        """Return whether any event in `older` is in the causal past of `newer`, using a single traversal."""
        targets = {event.cid: event.lamport for event in older if event.lamport < newer.lamport}
        if not targets:
            return False
        least_lamport = min(targets.values())
        seen: set[Cid] = set()
        stack = [newer]
        while stack:
            header = stack.pop()
            for cid in header.parents if header.prev is None else (*header.parents, header.prev):
                if cid in targets:
                    return True
                parent = self.header(cid)
                if cid in seen or parent is None or parent.lamport <= least_lamport:
                    continue
                if self.horizon.covers(parent) and not include_below_horizon:
                    continue
                seen.add(cid)
                stack.append(parent)
        return False
