"""Interfaces for event storage and signature verification."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from coterie_protocols.clock.clock import EventReader
    from coterie_protocols.clock.event import Event, Header, ShortFrontier, VerifiedSignatures
    from coterie_protocols.clock.partial_snapshot import PartialSnapshot
    from coterie_protocols.encoding import Cid
    from coterie_protocols.identity import PeerId


class SignatureVerifier(Protocol):
    """A verifier that checks signatures in the background. Neither method blocks."""

    def offer(self, frame: bytes) -> None:
        """Submit a queued frame of events for verification."""
        ...

    def get_result(self, frame: bytes) -> VerifiedSignatures:
        """Return whatever has been verified so far in an offered frame that is about to be processed."""
        ...


class Store(Protocol):
    """A store of encoded events in topological order (parents first). All methods are synchronous.

    Any method may raise `StoreFailed`, a UserError, if the store is full, read-only or corrupt. A failed call has no
    partial effect.
    """

    def append(self, events: Sequence[Event]) -> None:
        """Store events durably (with fsync) in one transaction, skipping those that are already stored."""
        ...

    def header(self, cid: Cid) -> Header | None:
        """Return the header of an event, or None if it is not stored."""
        ...

    def event(self, cid: Cid) -> Event | None:
        """Return an event, or None if it is not stored."""
        ...

    def replay(self) -> Iterator[bytes]:
        """Yield all events in insertion order."""
        ...

    def read_missing(self, have: ShortFrontier, after: int, bytes_max: int) -> tuple[int, list[bytes]]:
        """Return about `bytes_max` bytes of the next events that `have` does not cover, in insertion order.

        The result is (position to continue from, events), and an empty list marks the end. A tip in `have` covers the
        `prev` chain that ends at that tip. If a tip is not stored but is ahead of all of its author's stored events,
        the requester is ahead and the tip covers all of those events. Any other unknown tip covers no events, because
        it indicates a fork or a lost tail.
        """
        ...

    def select(self, events: Iterable[Cid]) -> list[bytes]:
        """Return the stored events whose CIDs are in `events`, in insertion order."""
        ...

    def count(self) -> int:
        """Return the number of stored events."""
        ...

    def get_frontier_at(self, position: int) -> tuple[dict[PeerId, int], int]:
        """Return each author's highest sequence number up to `position`, and the highest Lamport time up to it."""
        ...

    def get_last(self) -> tuple[int, bytes]:
        """Return the position and hash of the last event, or 0 and empty bytes if the store is empty."""
        ...

    def get_first_seqs_after(self, position: int) -> dict[PeerId, int]:
        """Return each author's lowest sequence number among the events stored after `position`."""
        ...

    def digests(self, author: PeerId, after: int, until: int) -> Iterable[bytes]:
        """Return the hashes of an author's events with sequence numbers above `after`, up to and including `until`."""
        ...

    @property
    def staged(self) -> EventReader:
        """A reader for the staged events. It remains valid for the lifetime of the store."""
        ...

    def stage(self, events: Sequence[Event]) -> None:
        """Add events to the staging area, in the given order. Their ancestors may have been pruned."""
        ...

    def discard_staged(self) -> None:
        """Delete all staged events."""
        ...

    def promote_staged(self, checkpoints: Sequence[Cid], excerpt: PartialSnapshot | None = None) -> None:
        """Atomically replace all events with the staged ones.

        Also record the pruning checkpoints of the new log and, if it is a partial snapshot, its descriptor.
        """
        ...

    def get_partial_snapshot(self) -> PartialSnapshot | None:
        """Return the descriptor of the stored partial snapshot, or None if the store holds a full clock."""
        ...

    def get_checkpoints(self) -> tuple[Event, ...]:
        """Return the checkpoint events under which events were pruned."""
        ...

    def prune(self, seqs: Mapping[PeerId, int], lasts: Callable[[Event], bool]) -> Iterator[list[Event]]:
        """Delete each author's events up to its sequence number in `seqs`, and yield them in small batches.

        Events for which `lasts` returns true are retained.
        """
        ...

    def reclaim_space(self) -> bool:
        """Return some of the space of deleted events to the file system. Return whether more remains."""
        ...

    def quick_check(self) -> tuple[str, ...]:
        """Return descriptions of any corruption in the database file, or nothing if it is intact."""
        ...

    def set_metadata(self, key: str, value: str) -> None:
        """Store a small local value that persists across restarts."""
        ...

    def get_metadata(self, key: str) -> str | None:
        """Return a value stored by `set_metadata`, or None."""
        ...

    def close(self) -> None:
        """Close the store."""
        ...
