"""Splitting of a checkpoint's horizon that has too many authors (including former members) for one event.

Each part is written as a separate op, and the checkpoint that follows lists the parts by hash. The parts are in the
checkpoint's causal past, so every peer that has the checkpoint has all of them. A partial horizon is never applied.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Final

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.op_writing import cut_to_value
from coterie_protocols.clock.ops import Checkpoint, CutPart
from coterie_protocols.encoding import Cid, encode

PART_AUTHORS_MAX: Final = 600
"""The number of authors that fit into a checkpoint along with the maximum number of retained runs."""


def split(op: Checkpoint) -> tuple[Checkpoint, list[CutPart]]:
    """Return the checkpoint to write and, if its horizon is too large, the parts that must be written before it."""
    if len(op.cut) <= PART_AUTHORS_MAX:
        return op, []
    authors = sorted(op.cut)
    chunks = (authors[start : start + PART_AUTHORS_MAX] for start in range(0, len(authors), PART_AUTHORS_MAX))
    parts = [CutPart({author: op.cut[author] for author in chunk}) for chunk in chunks]
    return replace(op, parts=tuple(map(_name, parts))), parts


def _name(part: CutPart) -> bytes:
    return hashlib.sha256(encode(cut_to_value(part.cut))).digest()


class CutParts:
    """The known horizon parts by hash, each with the header of the event that contains it."""

    def __init__(self) -> None:
        self._known: dict[bytes, tuple[Header, CutPart]] = {}

    def take(self, header: Header, part: CutPart) -> None:
        """Record a part. The checkpoint that refers to it arrives later."""
        self._known.setdefault(_name(part), (header, part))

    def whole(self, op: Checkpoint) -> Checkpoint | None:
        """Return the checkpoint with its complete horizon, or None if it refers to an unknown part."""
        if not op.parts:
            return op
        if not self._known.keys() >= set(op.parts):
            return None
        horizons = [self._known[part_hash][1].cut for part_hash in op.parts]
        return replace(op, cut={author: seq for horizon in horizons for author, seq in horizon.items()})

    def events(self, op: Checkpoint) -> tuple[Cid, ...]:
        """Return the CIDs of the events that contain the horizon parts of a known checkpoint."""
        return tuple(dict.fromkeys(self._known[part_hash][0].cid for part_hash in op.parts))

    def forget(self, is_below_horizon: Callable[[Header], bool], checkpoints: Iterable[Checkpoint]) -> None:
        """Drop the parts below the horizon that none of `checkpoints` refers to."""
        referenced = {part_hash for op in checkpoints for part_hash in op.parts}
        self._known = {
            part_hash: entry
            for part_hash, entry in self._known.items()
            if part_hash in referenced or not is_below_horizon(entry[0])
        }


def checkpoints_of(events: Iterable[Event]) -> Iterator[tuple[Header, Checkpoint]]:
    """Yield the checkpoints in `events` with their complete horizons. Parts must precede their checkpoint."""
    parts = CutParts()
    for event in events:
        for op in event.ops:
            if isinstance(op, CutPart):
                parts.take(event.header, op)
            elif isinstance(op, Checkpoint) and (checkpoint := parts.whole(op)) is not None:
                yield event.header, checkpoint
