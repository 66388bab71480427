"""An in-memory `Store`, used by the simulation and as the reference model for the SQLite store."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from coterie.node.store.errors import StoreFailed
from coterie_protocols.clock.event import DIGEST_BYTES, Event, Header, ShortFrontier, Tip, hash_author
from coterie_protocols.clock.partial_snapshot import PartialSnapshot
from coterie_protocols.encoding import Cid, get_event_digest
from coterie_protocols.identity import PeerId


class _StagedReader:
    """Reads the staged events of a store."""

    def __init__(self, store: "MemoryStore") -> None:
        self._store = store

    def header(self, cid: Cid) -> Header | None:
        staged = self._store._staged_store
        return None if staged is None else staged.header(cid)

    def event(self, cid: Cid) -> Event | None:
        staged = self._store._staged_store
        return None if staged is None else staged.event(cid)

    def digests(self, author: PeerId, after: int, until: int) -> Iterator[bytes]:
        staged = self._store._staged_store
        return iter(()) if staged is None else staged.digests(author, after, until)


class MemoryStore:
    """A list-backed store. Appended events survive `crash`, like fsynced data."""

    def __init__(self) -> None:
        self._events: list[Event | None] = []  # position = index + 1; None marks a pruned event
        self._positions: dict[Cid, int] = {}
        self._named: dict[bytes, Header] = {}  # keyed by digest prefix
        self._tips: dict[PeerId, list[Tip]] = {}  # the tips of all branches
        self._notes: dict[str, str] = {}
        self._failures: list[StoreFailed] = []
        self._closed = False
        self._excerpt: PartialSnapshot | None = None
        self._staged_store: MemoryStore | None = None
        self.staged = _StagedReader(self)

    def append(self, events: Sequence[Event]) -> None:
        """Append the events atomically."""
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
        self._require_open()
        event = self.event(cid)
        return None if event is None else event.header

    def event(self, cid: Cid) -> Event | None:
        self._require_open()
        position = self._positions.get(cid)
        return None if position is None else self._events[position - 1]

    def replay(self) -> Iterator[bytes]:
        """Iterate over the events stored at the time of the call."""
        self._require_open()
        return iter([event.data for event in self._events if event is not None])

    def read_missing(self, have: ShortFrontier, after: int, bytes_max: int) -> tuple[int, list[bytes]]:
        """Return the events that are not reachable through `prev` from the tips in `have`."""
        self._require_open()
        covers = self._coverage(have)
        batch: list[bytes] = []
        size = 0
        for position in range(after + 1, len(self._events) + 1):
            event = self._events[position - 1]
            if event is None or any(covered(event.header) for covered in covers.get(event.header.author, ())):
                continue
            size += len(event.data)
            if batch and size > bytes_max:
                break
            batch.append(event.data)
            after = position
        return after, batch

    def select(self, events: Iterable[Cid]) -> list[bytes]:
        """Return those of the events that are stored, in insertion order."""
        positions = sorted(self._positions[cid] for cid in events if cid in self._positions)
        return [event.data for position in positions if (event := self._events[position - 1]) is not None]

    def count(self) -> int:
        return len(self._positions)

    def get_last(self) -> tuple[int, bytes]:
        """Return the position and digest of the last event."""
        last = self._events[-1] if self._events else None
        return len(self._events), b"" if last is None else get_event_digest(last.cid)

    def get_frontier_at(self, position: int) -> tuple[dict[PeerId, int], int]:
        """Return each author's highest seq up to a position, and the highest Lamport time."""
        headers = [event.header for event in self._events[:position] if event is not None]
        seqs: dict[PeerId, int] = {}
        for header in headers:
            seqs[header.author] = max(header.seq, seqs.get(header.author, 0))
        return seqs, max((header.lamport for header in headers), default=0)

    def get_first_seqs_after(self, position: int) -> dict[PeerId, int]:
        """Return each author's lowest seq stored after a position."""
        seqs: dict[PeerId, int] = {}
        for header in (event.header for event in self._events[position:] if event is not None):
            seqs[header.author] = min(header.seq, seqs.get(header.author, header.seq))
        return seqs

    def digests(self, author: PeerId, after: int, until: int) -> Iterator[bytes]:
        """Yield the digests of an author's events with `after < seq <= until`."""
        own = (event for event in self._events if event is not None and event.header.author == author)
        return (get_event_digest(event.cid) for event in own if after < event.header.seq <= until)

    def stage(self, events: Sequence[Event]) -> None:
        """Add events to the staging area."""
        self._staged_store = self._staged_store or MemoryStore()
        self._staged_store.append(events)

    def discard_staged(self) -> None:
        self._staged_store = None

    def promote_staged(self, checkpoints: Sequence[Cid], excerpt: PartialSnapshot | None = None) -> None:
        """Replace the log with the staged events."""
        new = self._staged_store or MemoryStore()
        before = len(self._events)  # positions keep increasing, so a reader in progress misses nothing
        self._events = [*[None] * before, *new._events]
        self._positions = {cid: before + position for cid, position in new._positions.items()}
        self._named, self._tips = new._named, new._tips
        self._notes["checkpoints"] = " ".join(checkpoints)
        self._excerpt = excerpt
        self._staged_store = None

    def get_partial_snapshot(self) -> PartialSnapshot | None:
        return self._excerpt

    def get_checkpoints(self) -> tuple[Event, ...]:
        """Return the checkpoints that justify the pruned events."""
        checkpoints = [self.event(Cid(cid)) for cid in self._notes.get("checkpoints", "").split()]
        return tuple(event for event in checkpoints if event is not None)

    def prune(self, seqs: Mapping[PeerId, int], lasts: Callable[[Event], bool]) -> Iterator[list[Event]]:
        """Prune events, yielding them in batches."""
        ends = {tip.cid for tips in self._tips.values() for tip in tips}
        for index, event in enumerate(self._events):
            if event is None or event.cid in ends or event.header.seq > seqs.get(event.header.author, 0):
                continue
            if not lasts(event):
                self._events[index] = None
                del self._positions[event.cid]
                yield [event]

    def reclaim_space(self) -> bool:
        """Return False, because there is no file to shrink."""
        return False

    def set_metadata(self, key: str, value: str) -> None:
        self._require_open()
        self._notes[key] = value

    def get_metadata(self, key: str) -> str | None:
        self._require_open()
        return self._notes.get(key)

    def quick_check(self) -> tuple[str, ...]:
        """Return no problems, because there is no file to corrupt."""
        return ()

    def close(self) -> None:
        """Close the store. `crash` reopens it, as a new process would."""
        self._closed = True

    def crash(self) -> None:
        """Simulate a restart: keep appended events, and discard staged events and injected failures."""
        self._failures.clear()
        self._closed = False
        self._staged_store = None

    def fail_next_append(self, failure: StoreFailed | None = None) -> None:
        """Make the next append raise `failure` (default: a full disk). Repeated calls queue several failures."""
        self._failures.append(failure or StoreFailed("no space is left for the store", "free space"))

    def _require_open(self) -> None:
        if self._closed:
            raise RuntimeError("the store is closed")

    def _check_chains(self, fresh: Mapping[Cid, Event]) -> None:
        earlier: set[Cid] = set()
        for cid, event in fresh.items():
            header = event.header
            if header.prev is not None:
                prev = fresh[header.prev].header if header.prev in earlier else self.header(header.prev)
                own = [
                    fresh[earlier_cid].header
                    for earlier_cid in earlier
                    if fresh[earlier_cid].header.author == header.author
                ]
                before = [*own, *self._tips.get(header.author, ())]
                gap = prev is None and bool(before)
                if not gap and (prev is None or prev.author != header.author or prev.seq != header.seq - 1):
                    raise ValueError(f"{cid} does not follow on a stored event of its author")
            earlier.add(cid)

    def _advance(self, header: Header) -> None:
        branches = self._tips.setdefault(header.author, [])
        gap = header.prev is not None and self.header(header.prev) is None  # the events in between were pruned
        branches[:] = [tip for tip in branches if tip.cid != header.prev and not (gap and tip.seq < header.seq)]
        branches.append(Tip(header.seq, header.cid))

    def _coverage(self, have: ShortFrontier) -> dict[PeerId, list[Callable[[Header], bool]]]:
        authors: dict[bytes, list[PeerId]] = {}
        for author in self._tips:
            authors.setdefault(hash_author(author), []).append(author)
        named = Counter(tip.author for tip in have)
        covers: dict[PeerId, list[Callable[[Header], bool]]] = {}
        for tip in have:
            staged = self._named.get(tip.digest)
            candidates = authors.get(tip.author, [])
            if staged is not None and staged.author in candidates and staged.seq == tip.seq:
                covers.setdefault(staged.author, []).append(self._up_to(staged))
            elif len(candidates) == named[tip.author] == 1 and all(
                last.seq < tip.seq for last in self._tips[candidates[0]]
            ):
                covers[candidates[0]] = [lambda _: True]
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
        if at is not None:  # the rest of the chain precedes pruned events
            staged = (event.header for event in self._events if event is not None)
            chain |= {header.cid for header in staged if header.author == author and header.seq < seq}
        return chain
