"""The pruning horizon: for each author, the sequence number of the last event that may be pruned.

Events below the horizon have no effect, except on members, registered workflows, notes and caches. They are also
excluded from the causal past of other events, so peers that still have them reach the same results as peers that have
deleted them.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from coterie_protocols.clock.event import AUTHORS_MAX, SEQ_MAX, Header, ShortFrontier, hash_author
from coterie_protocols.clock.ops import (
    Checkpoint,
    Op,
    RecoveryKey,
    Register,
    Remove,
    Rules,
    RunId,
    SetRoles,
    SetSuccessor,
    Unregister,
)
from coterie_protocols.identity import PeerId


def has_permanent_op(ops: Iterable[Op]) -> bool:
    """Return whether any op affects membership or a non-shared registered workflow.

    Events that contain such an op are never pruned.
    """
    return any(
        isinstance(op, Rules | Remove | SetRoles | SetSuccessor | RecoveryKey)
        or (isinstance(op, Register | Unregister) and not op.shared)
        for op in ops
    )


def is_within(horizon: Mapping[PeerId, int], other: Mapping[PeerId, int]) -> bool:
    """Return whether `horizon` is at or below `other` for every author."""
    return all(seq <= other.get(author, 0) for author, seq in horizon.items())


def _supersedes(checkpoint: Checkpoint, other: Checkpoint) -> bool:
    """Return whether `checkpoint` is at least as recent as `other` and covers its whole horizon."""
    return other.time_ms <= checkpoint.time_ms and is_within(other.horizon, checkpoint.horizon)


@dataclass(slots=True)
class Horizon:
    """The merged horizon of all checkpoints that this peer has applied: the greatest `seq` for each author.

    `lamport` is the greatest Lamport time below the horizon, and `time_ms` is the time by which all of those events had
    been received. `run_counts` has the number of runs below the horizon by repository and workflow file.
    `retained_runs` are exempt from pruning.
    """

    seqs: dict[PeerId, int] = field(default_factory=dict[PeerId, int])
    lamport: int = 0
    time_ms: int = 0
    run_counts: dict[tuple[str, str], int] = field(default_factory=dict[tuple[str, str], int])
    retained_runs: frozenset[RunId] = frozenset()
    applied_checkpoints: tuple[Checkpoint, ...] = ()

    def __bool__(self) -> bool:
        return bool(self.seqs)

    def covers_seq(self, author: PeerId, seq: int) -> bool:
        """Return whether `seq` is at or below the horizon for `author`."""
        return seq <= self.seqs.get(author, 0)

    def covers(self, event: Header) -> bool:
        """Return whether an event is below the horizon. Entries are never below it, because they establish
        membership.
        """
        return event.prev is not None and self.covers_seq(event.author, event.seq)

    def includes(self, checkpoint: Checkpoint) -> bool:
        """Return whether the horizon of `checkpoint` is already covered by this horizon."""
        return is_within(checkpoint.horizon, self.seqs)

    def is_ahead_of(self, have: ShortFrontier) -> bool:
        """Return whether a peer with the frontier `have` lacks events below the horizon.

        A frontier of the maximum size omits the authors with the fewest events. The peer is assumed to have all events
        of the omitted authors.
        """
        remote_seqs = {tip.author: tip.seq for tip in have}
        omitted_seq = SEQ_MAX if len(have) == AUTHORS_MAX else 0
        return any(remote_seqs.get(hash_author(author), omitted_seq) < seq for author, seq in self.seqs.items())

    def apply_checkpoint(self, checkpoint: Checkpoint) -> None:
        """Merge a checkpoint into the horizon."""
        self.applied_checkpoints = (
            *(applied for applied in self.applied_checkpoints if not _supersedes(checkpoint, applied)),
            checkpoint,
        )
        for author, seq in checkpoint.horizon.items():
            self.seqs[author] = max(seq, self.seqs.get(author, 0))
        self.lamport = max(self.lamport, checkpoint.lamport)
        if checkpoint.time_ms >= self.time_ms:
            self.retained_runs = checkpoint.retained_runs | (
                self.retained_runs if checkpoint.time_ms == self.time_ms else frozenset()
            )
        self.time_ms = max(self.time_ms, checkpoint.time_ms)
        for repository, workflow, count in checkpoint.run_counts:
            self.run_counts[repository, workflow] = max(count, self.run_counts.get((repository, workflow), 0))
