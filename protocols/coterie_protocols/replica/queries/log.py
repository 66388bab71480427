"""Queries about the event log."""

from collections.abc import Iterable
from dataclasses import dataclass

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Frontier
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.history.pruning import Pruner, PruningBlocker
from coterie_protocols.scheduling.state import State


@dataclass(frozen=True, slots=True)
class LogQueries:
    """A summary of the Merkle clock and of how far it is pruned."""

    _clock: Clock
    _state: State
    _pruner: Pruner

    @property
    def event_count(self) -> int:
        """The number of accepted events."""
        return self._clock.count

    @property
    def pending_count(self) -> int:
        """The number of events that are waiting for their parents."""
        return self._clock.pending_count

    @property
    def heads(self) -> tuple[Cid, ...]:
        """The events that have no children."""
        return tuple(head.cid for head in self._clock.heads)

    @property
    def lamport(self) -> int:
        """The greatest Lamport time of any event."""
        return max((head.lamport for head in self._clock.heads), default=0)

    @property
    def frontier(self) -> Frontier:
        """The latest event of each author."""
        return self._clock.frontier

    @property
    def fingerprint(self) -> bytes:
        """The hash by which peers compare their clocks."""
        return self._clock.fingerprint

    @property
    def size_bytes(self) -> int:
        """The total size of all events."""
        return self._clock.bytes_by_author.total()

    def has_events(self, cids: Iterable[Cid]) -> bool:
        """Return whether all of these events have been accepted, and therefore their ancestors too."""
        return all(map(self._clock.has_event, cids))

    def list_recent(self, limit: int) -> list[Event]:
        """Return the newest stored events, each before its parents."""
        pending = {head.cid: head for head in self._clock.heads}
        events: list[Event] = []
        while pending and len(events) < limit:
            newest = max(pending.values(), key=lambda header: (header.lamport, header.time_ms))
            del pending[newest.cid]
            if event := self._clock.load_event(newest.cid):
                events.append(event)
                pending |= {parent.cid: parent for parent in map(self._clock.header, newest.parents) if parent}
        return events

    def get_author_bytes(self, author: PeerId) -> int:
        """Return the total size of one author's events."""
        return self._clock.bytes_by_author[author]

    def digest(self) -> str:
        """Return a hash of the derived state, which is equal for equal sets of events."""
        return self._state.digest()

    @property
    def is_partial(self) -> bool:
        """Whether this peer started from a partial snapshot and is still receiving older runs."""
        return self._state.is_partial

    @property
    def is_pruned(self) -> bool:
        """Whether the log has a pruning horizon."""
        return bool(self._clock.horizon)

    @property
    def horizon_ms(self) -> int:
        """The Unix time of the pruning horizon; 0 if there is none."""
        return self._clock.horizon.time_ms

    def find_pruning_blocker(self) -> PruningBlocker | None:
        """Return what prevents this peer from pruning old runs."""
        return self._pruner.find_blocker()
