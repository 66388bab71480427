"""Splits a checkpoint's horizon into parts if it has too many authors (including former members) for one event.

Each part is written as a separate op, and the checkpoint that follows lists the parts by hash. The parts are in the
checkpoint's causal past, so every peer that has the checkpoint also has all its parts. A partial horizon is never
applied.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import Final

from coterie_protocols.clock.event import Event, Header
from coterie_protocols.clock.op_encoding import horizon_to_value
from coterie_protocols.clock.ops import Checkpoint, HorizonPart
from coterie_protocols.encoding import Cid, encode

PART_AUTHORS_MAX: Final = 600
"""The number of authors that fit into a checkpoint along with the maximum number of retained runs."""


def split_checkpoint(op: Checkpoint) -> tuple[Checkpoint, list[HorizonPart]]:
    """Return the checkpoint to write and, if its horizon is too large, the parts that must be written before it."""
    if len(op.horizon) <= PART_AUTHORS_MAX:
        return op, []
    authors = sorted(op.horizon)
    chunks = (authors[start : start + PART_AUTHORS_MAX] for start in range(0, len(authors), PART_AUTHORS_MAX))
    parts = [HorizonPart({author: op.horizon[author] for author in chunk}) for chunk in chunks]
    return replace(op, parts=tuple(map(_hash_part, parts))), parts


def _hash_part(part: HorizonPart) -> bytes:
    return hashlib.sha256(encode(horizon_to_value(part.horizon))).digest()


class HorizonPartIndex:
    """The known horizon parts by hash, each with the header of the event that contains it."""

    def __init__(self) -> None:
        self._parts: dict[bytes, tuple[Header, HorizonPart]] = {}

    def add(self, header: Header, part: HorizonPart) -> None:
        """Record a part. The checkpoint that refers to it arrives later."""
        self._parts.setdefault(_hash_part(part), (header, part))

    def assemble(self, op: Checkpoint) -> Checkpoint | None:
        """Return the checkpoint with its complete horizon, or None if it refers to an unknown part."""
        if not op.parts:
            return op
        if not self._parts.keys() >= set(op.parts):
            return None
        horizons = [self._parts[part_hash][1].horizon for part_hash in op.parts]
        return replace(op, horizon={author: seq for horizon in horizons for author, seq in horizon.items()})

    def get_part_events(self, op: Checkpoint) -> tuple[Cid, ...]:
        """Return the CIDs of the events that contain the horizon parts of a known checkpoint."""
        return tuple(dict.fromkeys(self._parts[part_hash][0].cid for part_hash in op.parts))

    def prune(self, is_below_horizon: Callable[[Header], bool], checkpoints: Iterable[Checkpoint]) -> None:
        """Drop the parts below the horizon that none of `checkpoints` refers to."""
        referenced = {part_hash for op in checkpoints for part_hash in op.parts}
        self._parts = {
            part_hash: entry
            for part_hash, entry in self._parts.items()
            if part_hash in referenced or not is_below_horizon(entry[0])
        }


def iter_checkpoints(events: Iterable[Event]) -> Iterator[tuple[Header, Checkpoint]]:
    """Yield the checkpoints in `events` with their complete horizons. Parts must precede their checkpoint.

    Only the last checkpoint of an event counts, because no other has been validated.
    """
    parts = HorizonPartIndex()
    for event in events:
        for op in event.ops:
            if isinstance(op, HorizonPart):
                parts.add(event.header, op)
        last = next((op for op in reversed(event.ops) if isinstance(op, Checkpoint)), None)
        if last is not None and (checkpoint := parts.assemble(last)) is not None:
            yield event.header, checkpoint
