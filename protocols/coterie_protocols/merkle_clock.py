"""An in-memory Merkle clock for use as a library, without a daemon."""

from collections.abc import Iterable, Mapping
from typing import cast

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Event, Frontier, Header, decode_event_untrusted
from coterie_protocols.clock.genesis_and_join import create_genesis
from coterie_protocols.clock.ops import Op
from coterie_protocols.encoding import Cid, get_event_digest
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId, SigningKey


class MerkleClock:
    """A complete in-memory clock that can be appended to, merged, verified and serialized.

    >>> clock = MerkleClock.found(key, "home", nonce, time_ms)      # doctest: +SKIP
    >>> clock.append(key, [Cancel(run, "obsolete")], time_ms)       # doctest: +SKIP
    """

    def __init__(self, coterie: Cid) -> None:
        self._clock = Clock(coterie, self)
        self._events: dict[Cid, Event] = {}

    @classmethod
    def found(cls, key: SigningKey, name: str, nonce: bytes, time_ms: int) -> "MerkleClock":
        """Create a coterie and return its clock, which contains only the genesis."""
        genesis = create_genesis(key, name, nonce, time_ms)
        clock = cls(genesis.cid)
        clock.insert(genesis)
        return clock

    @property
    def coterie(self) -> Cid:
        """The coterie id."""
        return self._clock.coterie

    @property
    def causality(self) -> Clock:
        """The causal order of the events, in the form that `scheduling.state.State` requires."""
        return self._clock

    @property
    def heads(self) -> tuple[Cid, ...]:
        """The events without children, newest first."""
        return tuple(head.cid for head in self._clock.heads)

    @property
    def frontier(self) -> Frontier:
        """The last event of each author."""
        return dict(self._clock.frontier)

    @property
    def fingerprint(self) -> bytes:
        """A hash of the set of events. Clocks with the same events have the same fingerprint."""
        return self._clock.fingerprint

    @property
    def events(self) -> tuple[Event, ...]:
        """All events, parents first."""
        return tuple(self._events.values())

    def header(self, cid: Cid) -> Header | None:
        """Return the header of an event, or None if the event is not in this clock."""
        event = self._events.get(cid)
        return None if event is None else event.header

    def event(self, cid: Cid) -> Event | None:
        """Return an event, or None if it is not in this clock."""
        return self._events.get(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterable[bytes]:
        """Return the hashes of an author's events with `after < seq <= until`."""
        authored = (event for event in self._events.values() if event.header.author == author)
        return (get_event_digest(event.cid) for event in authored if after < event.header.seq <= until)

    def append(self, key: SigningKey, ops: Iterable[Op], time_ms: int) -> Event:
        """Create and insert a member's next event, with the current heads as parents."""
        event = self._clock.write(key, tuple(ops), time_ms)
        self._events[event.cid] = event
        return event

    def insert(self, event: Event) -> list[Event]:
        """Insert a received event, and return all events inserted as a result. Raise BadMessage if it is invalid."""
        inserted = self._clock.insert(event)
        self._events.update((new_event.cid, new_event) for new_event in inserted)
        return inserted

    def merge(self, other: "MerkleClock") -> int:
        """Insert the events of `other` that this clock lacks, and return their number."""
        return sum(len(self.insert(event)) for event in other.events)

    def verify(self) -> None:
        """Verify the signature, CID and causal order of every event again. Raise BadMessage on the first error."""
        rebuilt = MerkleClock(self.coterie)
        for event in self.events:
            if not rebuilt.insert(decode_event_untrusted(event.data)):
                raise BadMessage(f"event {event.cid} precedes its parents")
        if rebuilt.fingerprint != self.fingerprint:
            raise BadMessage("the fingerprint does not match the events")

    def to_dict(self) -> dict[str, object]:
        """Return a JSON-serializable dictionary with the coterie id and the hex-encoded events, parents first."""
        return {"coterie": self.coterie, "events": [event.data.hex() for event in self.events]}

    @classmethod
    def from_dict(cls, value: Mapping[str, object]) -> "MerkleClock":
        """Rebuild a clock from the result of `to_dict`, verifying every event. Raise BadMessage if it is invalid."""
        coterie, events = value.get("coterie"), value.get("events")
        if not isinstance(coterie, str) or not isinstance(events, list):
            raise BadMessage("not a serialized clock")
        clock = cls(Cid(coterie))
        for text in cast(list[object], events):
            try:
                data = bytes.fromhex(cast(str, text))
            except (TypeError, ValueError):
                raise BadMessage("an event is not valid hex") from None
            if not clock.insert(decode_event_untrusted(data)):
                raise BadMessage("an event is duplicated or precedes its parents")
        return clock
