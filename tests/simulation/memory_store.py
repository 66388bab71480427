"""The `Store` port in memory, for the simulation and as the model that the SQLite store is checked against."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from coterie.store.errors import StoreFailed
from coterie_protocols.clock.event import DIGEST_BYTES, Event, Header, ShortFrontier, Tip, hash_author
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.encoding import Cid, get_event_digest
from coterie_protocols.identity import PeerId


class _Aside:
    """Reads what a store holds aside."""

    def __init__(self, store: "MemoryStore") -> None:
        self._store = store

    def header(self, cid: Cid) -> Header | None:
        """The header of an event there."""
        held = self._store._held_aside
        return None if held is None else held.header(cid)

    def event(self, cid: Cid) -> Event | None:
        """The whole of it."""
        held = self._store._held_aside
        return None if held is None else held.event(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterator[bytes]:
        """The hashes of an author's events there."""
        held = self._store._held_aside
        return iter(()) if held is None else held.digests(author, after, until)


class MemoryStore:
    """Events in a list. What `append` took is durable: it outlives `crash`, as a synced disk outlives its process."""

    def __init__(self) -> None:
        self._events: list[Event | None] = []  # the position of an event is its index + 1; None: it was dropped
        self._positions: dict[Cid, int] = {}
        self._named: dict[bytes, Header] = {}  # by the first bytes of their digests
        self._tips: dict[PeerId, list[Tip]] = {}  # the ends of all branches
        self._notes: dict[str, str] = {}
        self._failures: list[StoreFailed] = []
        self._closed = False
        self._excerpt: PartialSnapshot | None = None
        self._held_aside: MemoryStore | None = None
        self.staged = _Aside(self)

    def append(self, events: Sequence[Event]) -> None:
        """Takes all of the events or, when it fails, none."""
        self._require_open()
        if self._failures:
            raise self._failures.pop(0)
        fresh = {event.cid: event for event in events if event.cid not in self._positions}
        lengths = len(self._events), len(fresh)
        self._check_chains(fresh)
        for event in fresh.values():
            self._events.append(event)
            self._positions[event.cid] = len(self._events)
            self._named[get_event_digest(event.cid)[:DIGEST_BYTES]] = event.header
            self._advance(event.header)
        assert len(self._events) == sum(lengths)

    def header(self, cid: Cid) -> Header | None:
        """The header of a stored event."""
        self._require_open()
        event = self.event(cid)
        return None if event is None else event.header

    def event(self, cid: Cid) -> Event | None:
        """A stored event."""
        self._require_open()
        position = self._positions.get(cid)
        return None if position is None else self._events[position - 1]

    def replay(self) -> Iterator[bytes]:
        """The events stored at the time of this call."""
        self._require_open()
        return iter([event.data for event in self._events if event is not None])

    def read_missing(self, have: ShortFrontier, after: int, bytes_max: int) -> tuple[int, list[bytes]]:
        """Reads as the port says; covered is what can be reached by `prev` from the tips of `have`."""
        self._require_open()
        covers = self._coverage(have)
        taken: list[bytes] = []
        size = 0
        for position in range(after + 1, len(self._events) + 1):
            event = self._events[position - 1]
            if event is None or any(covered(event.header) for covered in covers.get(event.header.author, ())):
                continue
            size += len(event.data)
            if taken and size > bytes_max:
                break
            taken.append(event.data)
            after = position
        return after, taken

    def select(self, events: Iterable[Cid]) -> list[bytes]:
        """Those of the events that are stored, in the order of insertion."""
        positions = sorted(self._positions[cid] for cid in events if cid in self._positions)
        return [event.data for position in positions if (event := self._events[position - 1]) is not None]

    def count(self) -> int:
        """The number of stored events."""
        return len(self._positions)

    def get_last(self) -> tuple[int, bytes]:
        """The position of the last event, and its hash."""
        last = self._events[-1] if self._events else None
        return len(self._events), b"" if last is None else get_event_digest(last.cid)

    def get_frontier_at(self, position: int) -> tuple[dict[PeerId, int], int]:
        """By author the greatest number of an event up to a position, and the greatest Lamport time there."""
        headers = [event.header for event in self._events[:position] if event is not None]
        seqs: dict[PeerId, int] = {}
        for header in headers:
            seqs[header.author] = max(header.seq, seqs.get(header.author, 0))
        return seqs, max((header.lamport for header in headers), default=0)

    def get_first_seqs_after(self, position: int) -> dict[PeerId, int]:
        """By author the least number of an event that was stored after a position."""
        seqs: dict[PeerId, int] = {}
        for header in (event.header for event in self._events[position:] if event is not None):
            seqs[header.author] = min(header.seq, seqs.get(header.author, header.seq))
        return seqs

    def digests(self, author: PeerId, after: int, until: int) -> Iterator[bytes]:
        """The hashes of an author's events with numbers in between."""
        own = (event for event in self._events if event is not None and event.header.author == author)
        return (get_event_digest(event.cid) for event in own if after < event.header.seq <= until)

    def stage(self, events: Sequence[Event]) -> None:
        """Keeps events beside the others."""
        self._held_aside = self._held_aside or MemoryStore()
        self._held_aside.append(events)

    def discard_staged(self) -> None:
        """Drops them."""
        self._held_aside = None

    def promote_staged(self, checkpoints: Sequence[Cid], excerpt: PartialSnapshot | None = None) -> None:
        """Puts them in the place of the others."""
        new = self._held_aside or MemoryStore()
        before = len(self._events)  # positions go on, so that whoever reads on at one misses nothing
        self._events = [*[None] * before, *new._events]
        self._positions = {cid: before + position for cid, position in new._positions.items()}
        self._named, self._tips = new._named, new._tips
        self._notes["checkpoints"] = " ".join(checkpoints)
        self._excerpt = excerpt
        self._held_aside = None

    def get_partial_snapshot(self) -> PartialSnapshot | None:
        """The place of an excerpt."""
        return self._excerpt

    def get_checkpoints(self) -> tuple[Event, ...]:
        """The checkpoints by which events were dropped."""
        checkpoints = [self.event(Cid(cid)) for cid in self._notes.get("checkpoints", "").split()]
        return tuple(event for event in checkpoints if event is not None)

    def prune(self, seqs: Mapping[PeerId, int], lasts: Callable[[Event], bool]) -> Iterator[list[Event]]:
        """Drops events, a few at a time."""
        ends = {tip.cid for tips in self._tips.values() for tip in tips}
        for index, event in enumerate(self._events):
            if event is None or event.cid in ends or event.header.seq > seqs.get(event.header.author, 0):
                continue
            if not lasts(event):
                self._events[index] = None
                del self._positions[event.cid]
                yield [event]

    def reclaim_space(self) -> bool:
        """Memory takes care of itself."""
        return False

    def set_metadata(self, key: str, value: str) -> None:
        """Keeps a fact."""
        self._require_open()
        self._notes[key] = value

    def get_metadata(self, key: str) -> str | None:
        """The fact that was kept."""
        self._require_open()
        return self._notes.get(key)

    def quick_check(self) -> tuple[str, ...]:
        """Memory has no file that could be damaged."""
        return ()

    def close(self) -> None:
        """Ends the use; `crash` opens the store again, as a new process would."""
        self._closed = True

    def crash(self) -> None:
        """The process died and another opens the store: all that was appended is there, planned failures are not."""
        self._failures.clear()
        self._closed = False
        self._held_aside = None

    def fail_next_append(self, failure: StoreFailed | None = None) -> None:
        """The next append raises `failure` (a full disk) and takes nothing; several calls make several fail."""
        self._failures.append(failure or StoreFailed("no room is left for the store", "free space"))

    def _require_open(self) -> None:
        if self._closed:
            raise RuntimeError("the store is closed")

    def _check_chains(self, fresh: Mapping[Cid, Event]) -> None:
        earlier: set[Cid] = set()
        for cid, event in fresh.items():
            header = event.header
            if header.prev is not None:
                prev = fresh[header.prev].header if header.prev in earlier else self.header(header.prev)
                own = [fresh[each].header for each in earlier if fresh[each].header.author == header.author]
                before = [*own, *self._tips.get(header.author, ())]
                gap = prev is None and bool(before)
                if not gap and (prev is None or prev.author != header.author or prev.seq != header.seq - 1):
                    raise ValueError(f"{cid} does not follow on a stored event of its author")
            earlier.add(cid)

    def _advance(self, header: Header) -> None:
        branches = self._tips.setdefault(header.author, [])
        gap = header.prev is not None and self.header(header.prev) is None  # others forgot what was in between
        branches[:] = [tip for tip in branches if tip.cid != header.prev and not (gap and tip.seq < header.seq)]
        branches.append(Tip(header.seq, header.cid))

    def _coverage(self, have: ShortFrontier) -> dict[PeerId, list[Callable[[Header], bool]]]:
        authors: dict[bytes, list[PeerId]] = {}
        for author in self._tips:
            authors.setdefault(hash_author(author), []).append(author)
        named = Counter(tip.author for tip in have)
        covers: dict[PeerId, list[Callable[[Header], bool]]] = {}
        for tip in have:
            held = self._named.get(tip.digest)
            alike = authors.get(tip.author, [])
            if held is not None and held.author in alike and held.seq == tip.seq:
                covers.setdefault(held.author, []).append(self._up_to(held))
            elif len(alike) == named[tip.author] == 1 and all(last.seq < tip.seq for last in self._tips[alike[0]]):
                covers[alike[0]] = [lambda _: True]
        return covers

    def _up_to(self, last: Header) -> Callable[[Header], bool]:
        if len(self._tips[last.author]) == 1:
            return lambda header: header.seq <= last.seq
        chain = self._chain(last.cid)
        return lambda header: header.cid in chain

    def _chain(self, last: Cid) -> set[Cid]:
        chain: set[Cid] = set()
        at: Cid | None = last
        while at is not None and (event := self.event(at)) is not None:
            chain.add(at)
            at, author, seq = event.header.prev, event.header.author, event.header.seq
        if at is not None:  # the rest lies below events that are forgotten
            held = (event.header for event in self._events if event is not None)
            chain |= {header.cid for header in held if header.author == author and header.seq < seq}
        return chain
