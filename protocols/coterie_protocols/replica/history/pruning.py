"""Pruning of the clock: applies the checkpoints of admins, and writes new ones.

A peer does not trust another peer's claim about the age of events. It applies a checkpoint only after it has had all
events below the horizon for a week, or for its own retention period if that is shorter. The exception is log
replacement, in which a lagging peer adopts a member's whole clock.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.decisions import COTERIE_SEQUENCE
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.horizon_parts import split_checkpoint
from coterie_protocols.clock.op_limits import find_op_error
from coterie_protocols.clock.ops import (
    RETAINED_RUNS_MAX,
    RUN_COUNTS_MAX,
    Cancel,
    Checkpoint,
    Register,
    RunId,
    Unregister,
)
from coterie_protocols.effects import Prune
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.membership.entries import extract_authority_ops
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.members.credentials import Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.runs.run import Run
from coterie_protocols.scheduling.runs.run_records import get_run_id
from coterie_protocols.scheduling.runs.undelivered import find_undelivered
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import RetentionUpdated
from coterie_protocols.sync.messages import MEMBER_VERSION_MIN, Announcement

PINNED_RUNS_TOPIC: Final = "kept-runs"
"""The topic of the notes that pin runs. The keys are run IDs."""
PRUNED_EVENTS_MIN: Final = 2_000
"""The minimum number of events that a checkpoint must prune (about 1.5 MB)."""
PRUNED_FRACTION_DIVISOR: Final = 50
"""A checkpoint must also prune at least 1/N of all events, because each checkpoint itself takes several kilobytes."""
DAY_MS: Final = 86_400_000
OFFLINE_MS_MAX: Final = 365 * DAY_MS
"""How long, beyond the retention period, pruning waits for an offline member."""
HORIZON_MARGIN_MS: Final = 2 * DAY_MS
"""A run submitted within this time after the horizon may have been cancelled because of a pruned run."""
PRUNED_CAUSE_REASON: Final = "superseded by a run that has since been pruned"


def find_kept_runs(state: State) -> set[RunId]:
    """Return the runs whose events and files never expire: those that are pinned, or await their delivery."""
    return find_undelivered(state).union(map(RunId, state.get_notes(PINNED_RUNS_TOPIC)))


@dataclass(frozen=True, slots=True)
class PruningBlocker:
    """The reason why no checkpoint can be written.

    `away`: `member` has been offline or out of sync. `release`: `member` runs a release that is too old. `fork`: the
    log of `member` forked too recently. `runs`: too many old runs must be retained.

    `since_ms` is the time at which the member was last in sync with this peer, or 0 if that is unknown.
    """

    cause: Literal["away", "release", "fork", "runs"]
    member: PeerId | None = None
    since_ms: int = 0


@dataclass(slots=True)
class Pruner:
    """Applies and writes checkpoints for the local peer `me`."""

    me: PeerId
    clock: Clock
    state: State
    presence: Presence
    credentials: Credentials
    last_in_sync: dict[PeerId, int] = field(default_factory=dict[PeerId, int])
    """When each member last had all our events (Unix milliseconds). For `me`, the time at which tracking started."""
    _mismatched: set[Cid] = field(default_factory=set[Cid])
    _last_inputs: tuple[RetentionUpdated | None, Authority | None, tuple[Cid, ...]] = (None, None, ())
    _retained_cache: tuple[tuple[Checkpoint, ...], set[Cid]] = ((), set())
    _history_age: RetentionUpdated = field(default=RetentionUpdated({}, 0, {}, 0, 0))

    def on_announcement(self, peer: PeerId, announcement: Announcement, wall_ms: int) -> None:
        """Record the time if the announcement shows that the member is in sync with this peer."""
        if announcement.fingerprint == self.clock.fingerprint:
            self.last_in_sync[peer] = wall_ms

    def on_history_aged(self, aged: RetentionUpdated, reaction: Reaction, *, may_write: bool = True) -> None:
        """Update the age of the history, and write a checkpoint if one is due."""
        self._history_age = aged
        self.last_in_sync.setdefault(self.me, reaction.now.wall_ms)
        if may_write and (checkpoint := self._build_due_checkpoint()) is not None:
            written, parts = split_checkpoint(checkpoint)
            reaction.ops += [*self._prune_and_cancel(written, reaction), *parts, written]

    def apply_checkpoints(self, reaction: Reaction) -> bool:
        """Apply the known checkpoints whose events are old enough.

        Return whether a new mismatch was found between a checkpoint's fingerprint and our events. Such a checkpoint can
        still be correct for other peers: this peer may be the only one that has a particular branch of a forked log.
        """
        inputs = self._history_age, self.state.authority, tuple(self.state.checkpoints)
        if all(new is old or new == old for new, old in zip(inputs, self._last_inputs, strict=True)):
            return False
        has_mismatch = False
        for header, op in list(self.state.checkpoints.values()):
            if not self._is_old_locally(op) or (self.clock.horizon.includes(op) and self._has_effective_checkpoint()):
                continue
            if self.state.is_valid_checkpoint(header, op):
                self._prune(op, reaction)
            elif header.cid not in self._mismatched and self.state.authority.had_role(header, "admin"):
                self._mismatched.add(header.cid)
                has_mismatch = True
        self._last_inputs = self._history_age, self.state.authority, tuple(self.state.checkpoints)
        return has_mismatch

    def _is_old_locally(self, op: Checkpoint) -> bool:
        """Return whether this peer has had all events below the checkpoint's horizon for long enough."""
        old_seqs = self._history_age.safe_horizon
        return op.time_ms <= self._history_age.safe_ms and all(
            seq <= old_seqs.get(author, 0) for author, seq in op.horizon.items()
        )

    def _prune(self, op: Checkpoint, reaction: Reaction) -> None:
        reaction.touched |= self.state.prune(op)
        reaction.effects.append(Prune())

    def _prune_and_cancel(self, op: Checkpoint, reaction: Reaction) -> list[Cancel]:
        """Prune, and return explicit cancels for the runs that had ended because of events that are now pruned.

        Without the cancels, these runs would restart.
        """
        authority = self.state.authority
        at_risk = [run for run in self.state.runs if self._is_near_horizon(run, op) and run.has_ended(authority)]
        self._prune(op, reaction)
        for run in at_risk:
            run.clear_derived()
        remaining = [run for run in at_risk if self.state.run(run.id) is run]
        return [
            run.build_forced_cancel(PRUNED_CAUSE_REASON) for run in remaining if not run.has_ended(self.state.authority)
        ]

    def _is_near_horizon(self, run: Run, op: Checkpoint) -> bool:
        """Return whether a run may have ended because of events that the checkpoint prunes."""
        if run.origin is None or not (run.invalidation or run.has_cancels):
            return False
        return bool(run.invalidation) or run.origin.submitted_ms <= op.time_ms + HORIZON_MARGIN_MS

    def _build_due_checkpoint(self) -> Checkpoint | None:
        """Return the checkpoint that this peer should write now, if any."""
        if not self.state.authority.has_role(self.me, "admin"):
            return None
        if self.clock.horizon and not self._has_effective_checkpoint():
            return self._reissue_checkpoint()
        if not self._has_enough_to_prune() or self.find_blocker() is not None:
            return None
        horizon, old_seqs = self.clock.horizon.seqs, self._history_age.retention_horizon
        seqs = {author: max(horizon.get(author, 0), old_seqs.get(author, 0)) for author in {**horizon, **old_seqs}}
        fingerprint, retained = self.clock.compute_permanent_fingerprint(seqs), frozenset(self._select_retained_runs())
        return _shrink_to_fit(
            Checkpoint(
                seqs,
                self._history_age.retention_lamport,
                self._history_age.retention_ms,
                fingerprint,
                self._count_pruned_runs(),
                retained,
            )
        )

    def _has_enough_to_prune(self) -> bool:
        """Return whether enough old events remain unpruned to justify a checkpoint."""
        horizon = self.clock.horizon.seqs
        prunable = sum(
            max(0, seq - horizon.get(author, 0)) for author, seq in self._history_age.retention_horizon.items()
        )
        return prunable >= max(PRUNED_EVENTS_MIN, self.clock.count // PRUNED_FRACTION_DIVISOR)

    def _has_effective_checkpoint(self) -> bool:
        """Return whether an applied checkpoint is still effective. Its author may have lost the admin role since."""
        return bool(self.state.get_effective_checkpoints(1))

    def _reissue_checkpoint(self) -> Checkpoint | None:
        """Build a checkpoint for the current horizon.

        Joining peers cannot adopt the clock unless it has an effective checkpoint.
        """
        horizon = self.clock.horizon
        runs = tuple((*file, count) for file, count in Counter(horizon.run_counts).most_common(RUN_COUNTS_MAX))
        fingerprint = self.clock.compute_permanent_fingerprint(horizon.seqs)
        return _shrink_to_fit(
            Checkpoint(dict(horizon.seqs), horizon.lamport, horizon.time_ms, fingerprint, runs, horizon.retained_runs)
        )

    def find_blocker(self) -> PruningBlocker | None:
        """Return what prevents a checkpoint, or None if nothing does or there is too little to prune."""
        if not self._has_enough_to_prune():
            return None
        if self._history_age.forked_authors:
            return PruningBlocker("fork", min(self._history_age.forked_authors))
        for member in sorted(self.state.members.keys() - {self.me} - self.state.authority.temporary):
            announcement = self.presence.get_status(member).announcement
            if announcement is not None and announcement.version < MEMBER_VERSION_MIN:
                return PruningBlocker("release", member)
            if member not in self._history_age.retention_horizon:  # it joined later and has no old events
                continue
            in_sync_ms = self.last_in_sync.get(member, 0)
            if (
                in_sync_ms
                < self._history_age.retention_ms
                < OFFLINE_MS_MAX + (in_sync_ms or self.last_in_sync.get(self.me, 0))
            ):
                return PruningBlocker("away", member, in_sync_ms)
        return PruningBlocker("runs") if len(self._select_retained_runs()) > RETAINED_RUNS_MAX else None

    def _is_old(self, run: Run) -> bool:
        return run.origin is not None and run.origin.seq <= self._history_age.retention_horizon.get(
            run.origin.submitter, 0
        )

    def _select_retained_runs(self) -> set[RunId]:
        """Select the old runs to retain: in progress, recently finished, repeated by a rerun in progress, or kept."""
        authority = self.state.authority
        kept = find_kept_runs(self.state)
        retained, epoch = set[RunId](), self.state.sequence.get_epochs(authority)[-1].position
        for run in self.state.runs:
            ended_ms = run.get_ended_ms(authority)
            # An open vote on a pruned run would block all later decisions of the coterie's sequence.
            is_undecided = run.sequence == COTERIE_SEQUENCE and run.epoch <= epoch and run.awaits_seal(authority)
            is_in_progress = ended_ms is None or not run.is_over(authority) or is_undecided
            if self._is_old(run) and (
                is_in_progress or run.id in kept or (ended_ms or 0) > self._history_age.retention_ms
            ):
                retained.add(run.id)
            if is_in_progress and run.origin is not None and run.origin.rerun is not None:
                retained.add(RunId(run.origin.rerun.run))
        runs = (self.state.run(id) for id in retained)
        return {run.id for run in runs if run is not None and self._is_old(run)}

    def must_retain(self, event: Event) -> bool:
        """Return whether an event below the horizon must be retained."""
        if self._retained_cache[0] is not self.clock.horizon.applied_checkpoints:
            tips = {tip.cid for tip in self.clock.frontier.values()}
            referenced = self.state.get_retained_events() | self.credentials.get_witnesses() | tips
            self._retained_cache = self.clock.horizon.applied_checkpoints, referenced
        return (
            event.cid in self._retained_cache[1]
            or event.header.author in self.clock.forks  # removals and role changes may depend on its branches
            or bool(extract_authority_ops(event))
            or any(isinstance(op, Register | Unregister) and not op.shared for op in event.ops)
            or any(run in self.clock.horizon.retained_runs for run in _get_run_ids(event))
        )

    def _count_pruned_runs(self) -> tuple[tuple[str, str, int], ...]:
        """Count the runs of each workflow that will have been pruned after the next checkpoint."""
        counts = Counter(self.clock.horizon.run_counts)
        for run in self.state.runs:
            if run.origin is not None and run.origin.rerun is None and all(run.origin.file) and self._is_old(run):
                counts[run.origin.file] += 1
        return tuple((*file, count) for file, count in counts.most_common(RUN_COUNTS_MAX))


def _shrink_to_fit(op: Checkpoint) -> Checkpoint:
    """Drop run counts from the checkpoint until it fits into an event."""
    while op.run_counts and find_op_error(split_checkpoint(op)[0]):
        op = replace(op, run_counts=op.run_counts[: len(op.run_counts) // 2])
    return op


def _get_run_ids(event: Event) -> Iterator[RunId | None]:
    return (get_run_id(event, index) for index in range(len(event.ops)))
