"""Indexes the checkpoints by which peers prune old runs.

Checkpoints are evaluated against the authority passed to each call.
"""

from collections.abc import Iterable

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.event import Header
from coterie_protocols.clock.horizon_parts import HorizonPartIndex
from coterie_protocols.clock.ops import Checkpoint, HorizonPart
from coterie_protocols.encoding import Cid
from coterie_protocols.membership.authority import Authority


class CheckpointIndex:
    """`by_event` maps event CIDs to the checkpoints that are still relevant, each with its fully assembled horizon."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.by_event: dict[Cid, tuple[Header, Checkpoint]] = {}
        self._parts = HorizonPartIndex()

    def rebind(self, clock: Clock) -> None:
        """Use `clock`, which has taken over the contents of the previous one."""
        self._clock = clock

    def add(self, header: Header, op: Checkpoint | HorizonPart, authority: Authority) -> None:
        """Record a checkpoint, or a part of the horizon of a later checkpoint."""
        is_by_admin = self._clock.entered_as_admin(header.author) or authority.had_role(header, "admin")
        if isinstance(op, HorizonPart):
            if is_by_admin:  # the event is read at startup without validation, with any checkpoint that it has
                self._parts.add(header, op)
            return
        if is_by_admin:
            self._clock.observe_checkpoint(op, header)
        if (assembled := self._parts.assemble(op)) is not None:
            self.by_event[header.cid] = header, assembled

    def drop_obsolete(self) -> None:
        """Drop the checkpoints that the clock's horizon already covers, except for those that were applied."""
        horizon = self._clock.horizon
        checkpoints = self.by_event.items()
        self.by_event = {
            cid: checkpoint
            for cid, checkpoint in checkpoints
            if checkpoint[1] in horizon.applied_checkpoints or not horizon.includes(checkpoint[1])
        }
        self._parts.prune(horizon.covers, (op for _, op in self.by_event.values()))

    def is_valid(self, header: Header, op: Checkpoint, authority: Authority) -> bool:
        """Return whether an admin wrote the checkpoint and its fingerprint of permanent events matches ours."""
        return authority.had_role(
            header, "admin"
        ) and op.permanent_fingerprint == self._clock.compute_permanent_fingerprint(op.horizon)

    def get_applied(self) -> tuple[Cid, ...]:
        """Return the events of the applied checkpoints, each preceded by the parts of its horizon.

        Equal checkpoints by different authors are all included.
        """
        return self._include_parts(
            cid for cid, (_, op) in self.by_event.items() if op in self._clock.horizon.applied_checkpoints
        )

    def get_effective(self, limit: int, authority: Authority) -> tuple[Cid, ...]:
        """Return the events of the last `limit` applied checkpoints that are still effective.

        A checkpoint stops being effective if its author turns out not to have been an admin.
        """
        applied = {cid: self.by_event[cid] for cid in self.get_applied() if cid in self.by_event}
        valid = [cid for cid, (header, op) in applied.items() if self.is_valid(header, op, authority)]
        return self._include_parts(valid[-limit:])

    def get_events(self) -> frozenset[Cid]:
        """Return the events that contain the known checkpoints and their parts."""
        return frozenset(self._include_parts(self.by_event))

    def _include_parts(self, checkpoints: Iterable[Cid]) -> tuple[Cid, ...]:
        event_groups = ((*self._parts.get_part_events(self.by_event[cid][1]), cid) for cid in checkpoints)
        return tuple(dict.fromkeys(cid for cids in event_groups for cid in cids))
