"""A bounded pool of events that are waiting for their predecessors. Sync redelivers events that do not fit."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

PENDING_MAX: Final = 4096
PENDING_PER_AUTHOR_MAX: Final = 1000


class PendingPool:
    """The pending events, and the predecessors that each of them lacks."""

    def __init__(self) -> None:
        self._events: dict[Cid, Event] = {}
        self._missing_by_event: dict[Cid, Sequence[Cid]] = {}
        self._count_by_author = Counter[PeerId]()
        self._dependents: dict[Cid, list[Cid]] = {}  # missing event -> events that wait for it

    def __len__(self) -> int:
        return len(self._events)

    def __contains__(self, cid: Cid) -> bool:
        return cid in self._events

    def get_missing(self) -> tuple[Cid, ...]:
        """Return the CIDs of the events that pending events wait for and that are not pending themselves."""
        return tuple(cid for cid in self._dependents if cid not in self._events)

    def add(self, event: Event, missing: Sequence[Cid]) -> None:
        """Hold `event` until all events in `missing` have arrived. Do nothing if the pool is full."""
        author = event.header.author
        if len(self._events) >= PENDING_MAX or self._count_by_author[author] >= PENDING_PER_AUTHOR_MAX:
            return
        self._events[event.cid] = event
        self._missing_by_event[event.cid] = missing
        self._count_by_author[author] += 1
        for cid in missing:
            self._dependents.setdefault(cid, []).append(event.cid)

    def remove(self, event: Event) -> None:
        """Remove `event` from the pool."""
        del self._events[event.cid], self._missing_by_event[event.cid]
        self._count_by_author[event.header.author] -= 1

    def pop_dependents(self, predecessor: Cid) -> Iterator[Event]:
        """Yield the events that were waiting for `predecessor`.

        They may still lack other predecessors, and stay in the pool until `remove` is called.
        """
        for cid in self._dependents.pop(predecessor, ()):
            if event := self._events.get(cid):
                yield event

    def drop_pruned(self, is_pruned: Callable[[Header], bool]) -> None:
        """Drop the events that were pruned while they were pending."""
        for event in [event for event in self._events.values() if is_pruned(event.header)]:
            self.remove(event)

    def drop_descendants(self, rejected: Cid) -> None:
        """Drop all events that depend on a rejected event, because they can never be inserted."""
        queue = [rejected]
        while queue:
            for event in self.pop_dependents(queue.pop()):
                queue.append(event.cid)
                for predecessor in self._missing_by_event[event.cid]:
                    dependents = [cid for cid in self._dependents.pop(predecessor, ()) if cid != event.cid]
                    if dependents:
                        self._dependents[predecessor] = dependents
                self.remove(event)
