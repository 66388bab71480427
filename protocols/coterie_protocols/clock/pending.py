"""A bounded pool of events that are waiting for their predecessors. Sync redelivers events that do not fit."""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId

PENDING_MAX: Final = 4096
PENDING_PER_AUTHOR_MAX: Final = 1000


class Pending:
    """The pending events, and the predecessors that each of them lacks."""

    def __init__(self) -> None:
        self._events: dict[Cid, Event] = {}
        self._lacking: dict[Cid, Sequence[Cid]] = {}
        self._by_author = Counter[PeerId]()
        self._waiting: dict[Cid, list[Cid]] = {}  # missing event -> events that wait for it

    def __len__(self) -> int:
        return len(self._events)

    def __contains__(self, cid: Cid) -> bool:
        return cid in self._events

    def missing(self) -> tuple[Cid, ...]:
        """Return the CIDs of the events that pending events wait for and that are not pending themselves."""
        return tuple(cid for cid in self._waiting if cid not in self._events)

    def add(self, event: Event, missing: Sequence[Cid]) -> None:
        """Hold `event` until all events in `missing` have arrived. Do nothing if the pool is full."""
        author = event.header.author
        if len(self._events) >= PENDING_MAX or self._by_author[author] >= PENDING_PER_AUTHOR_MAX:
            return
        self._events[event.cid] = event
        self._lacking[event.cid] = missing
        self._by_author[author] += 1
        for cid in missing:
            self._waiting.setdefault(cid, []).append(event.cid)

    def remove(self, event: Event) -> None:
        """Remove `event` from the pool."""
        del self._events[event.cid], self._lacking[event.cid]
        self._by_author[event.header.author] -= 1

    def waiting_for(self, predecessor: Cid) -> Iterator[Event]:
        """Yield the events that were waiting for `predecessor`.

        They may still lack other predecessors, and stay in the pool until `remove` is called.
        """
        for cid in self._waiting.pop(predecessor, ()):
            if event := self._events.get(cid):
                yield event

    def drop(self, is_pruned: Callable[[Header], bool]) -> None:
        """Drop the events that were pruned while they were pending."""
        for event in [event for event in self._events.values() if is_pruned(event.header)]:
            self.remove(event)

    def drop_descendants(self, rejected: Cid) -> None:
        """Drop all events that depend on a rejected event, because they can never be inserted."""
        queue = [rejected]
        while queue:
            for event in self.waiting_for(queue.pop()):
                queue.append(event.cid)
                for predecessor in self._lacking[event.cid]:
                    dependents = [cid for cid in self._waiting.pop(predecessor, ()) if cid != event.cid]
                    if dependents:
                        self._waiting[predecessor] = dependents
                self.remove(event)
