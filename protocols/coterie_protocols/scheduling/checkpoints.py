"""Indexes the checkpoints by which peers prune old runs. They are evaluated against the authority passed to each
call.
"""

from collections.abc import Iterable

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.cut_parts import CutParts
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.ops import Checkpoint, CutPart
from coterie_protocols.encoding import Cid
from coterie_protocols.membership.authority import Authority


class Checkpoints:
    """`by_event` maps event CIDs to the checkpoints that are still relevant, each with its fully assembled horizon."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.known: dict[Cid, tuple[Header, Checkpoint]] = {}
        self._parts = CutParts()

    def take(self, header: Header, op: Checkpoint | CutPart, authority: Authority) -> None:
        """Record a checkpoint, or a part of the horizon of a later checkpoint."""
        if isinstance(op, CutPart):
            self._parts.take(header, op)
            return
        if self._clock.invites(header.author) or authority.allows(header, "admin"):
            self._clock.hear_of(op, header)
        if (assembled := self._parts.whole(op)) is not None:
            self.known[header.cid] = header, assembled

    def forget(self) -> None:
        """Drop the checkpoints that the clock's horizon already covers, except for those that were applied."""
        horizon = self._clock.cut
        checkpoints = self.known.items()
        self.known = {
            cid: checkpoint
            for cid, checkpoint in checkpoints
            if checkpoint[1] in horizon.heeded or not horizon.includes(checkpoint[1])
        }
        self._parts.forget(horizon.covers, (op for _, op in self.known.values()))

    def is_right(self, header: Header, op: Checkpoint, authority: Authority) -> bool:
        """Return whether an admin wrote the checkpoint and its fingerprint of permanent events matches ours."""
        return authority.allows(header, "admin") and op.lasting == self._clock.sum_of_lasting(op.cut)

    def heeded(self) -> tuple[Cid, ...]:
        """Return the events of the applied checkpoints, each preceded by the parts of its horizon.

        Equal checkpoints by different authors are all included.
        """
        return self._with_parts(cid for cid, (_, op) in self.known.items() if op in self._clock.cut.heeded)

    def vouchers(self, limit: int, authority: Authority) -> tuple[Cid, ...]:
        """Return the events of the last `limit` applied checkpoints that are still effective.

        A checkpoint stops being effective if its author turns out not to have been an admin.
        """
        applied = {cid: self.known[cid] for cid in self.heeded() if cid in self.known}
        valid = [cid for cid, (header, op) in applied.items() if self.is_right(header, op, authority)]
        return self._with_parts(valid[-limit:])

    def events(self) -> frozenset[Cid]:
        """Return the events that contain the known checkpoints and their parts."""
        return frozenset(self._with_parts(self.known))

    def _with_parts(self, checkpoints: Iterable[Cid]) -> tuple[Cid, ...]:
        event_groups = ((*self._parts.events(self.known[cid][1]), cid) for cid in checkpoints)
        return tuple(dict.fromkeys(cid for cids in event_groups for cid in cids))
