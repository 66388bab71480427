"""Pruning of the clock: applies the checkpoints of admins, and writes new ones.

A peer does not trust another peer's claim about the age of events. It applies a checkpoint only after it has had all
events below the horizon for a week. The exception is log replacement, in which a lagging peer adopts a member's whole
clock.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Final, Literal

from coterie_protocols.clock.clock import Clock
from coterie_protocols.clock.cut_parts import PART_AUTHORS_MAX, split
from coterie_protocols.clock.event import Event
from coterie_protocols.clock.op_limits import objection
from coterie_protocols.clock.ops import FILES_MAX, KEPT_RUNS_MAX, Cancel, Checkpoint, Register, RunId, Unregister
from coterie_protocols.effects import Forget
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.authority import Authority
from coterie_protocols.membership.entries import authority_ops
from coterie_protocols.presence.presence import Presence
from coterie_protocols.replica.credentials import Credentials
from coterie_protocols.replica.reaction import Reaction
from coterie_protocols.scheduling.run import Run
from coterie_protocols.scheduling.run_records import run_of
from coterie_protocols.scheduling.state import State
from coterie_protocols.stimuli import HistoryAged
from coterie_protocols.sync.messages import HEEDS_CHECKPOINTS, KNOWS_CUT_PARTS, Announcement

KEPT_RUNS: Final = "kept-runs"
"""The topic of the notes that pin runs."""
WORTH_IT: Final = 2_000
"""The minimum number of events that a checkpoint must prune (about 1.5 MB)."""
SHARE: Final = 50
"""A checkpoint must also prune at least 1/N of all events, because each checkpoint itself takes several kilobytes."""
DAY_MS: Final = 86_400_000
AWAY_MS_MAX: Final = 365 * DAY_MS
"""How long, beyond the retention period, pruning waits for an offline member."""
BORDER_MS: Final = 2 * DAY_MS
"""A run submitted within this time after the horizon may have been cancelled because of a pruned run."""
FORGOTTEN_CAUSE: Final = "superseded by a run that has since been pruned"


@dataclass(frozen=True, slots=True)
class Hindrance:
    """The reason why no checkpoint can be written.

    `away`: `member` has been offline or out of sync. `release`: `member` runs a release that is too old. `fork`: the
    log of `member` forked too recently. `runs`: too many old runs must be retained.

    `since_ms` is the time at which the member was last in sync with this peer, or 0 if that is unknown.
    """

    why: Literal["away", "release", "fork", "runs"]
    member: PeerId | None = None
    since_ms: int = 0


@dataclass(slots=True)
class Forgetting:
    """Applies and writes checkpoints for the local peer `me`."""

    me: PeerId
    clock: Clock
    state: State
    presence: Presence
    credentials: Credentials
    in_step: dict[PeerId, int] = field(default_factory=dict[PeerId, int])
    """When each member last had all our events (Unix milliseconds). For `me`, the time at which tracking started."""
    _doubted: set[Cid] = field(default_factory=set[Cid])
    _looked_at: tuple[HistoryAged | None, Authority | None, tuple[Cid, ...]] = (None, None, ())
    _lasting: tuple[tuple[Checkpoint, ...], set[Cid]] = ((), set())
    _aged: HistoryAged = field(default=HistoryAged({}, 0, {}, 0, 0))

    @property
    def _version_needed(self) -> int:
        """The minimum announced version that supports the next checkpoint."""
        return HEEDS_CHECKPOINTS if len(self.clock.frontier) <= PART_AUTHORS_MAX else KNOWS_CUT_PARTS

    def hear(self, peer: PeerId, announcement: Announcement, wall_ms: int) -> None:
        """Record the time if the announcement shows that the member is in sync with this peer."""
        if announcement.version >= self._version_needed and announcement.fingerprint == self.clock.fingerprint:
            self.in_step[peer] = wall_ms

    def age(self, aged: HistoryAged, reaction: Reaction, *, may_write: bool = True) -> None:
        """Update the age of the history, and write a checkpoint if one is due."""
        self._aged = aged
        self.in_step.setdefault(self.me, reaction.now.wall_ms)
        if may_write and (checkpoint := self._due()) is not None:
            written, parts = split(checkpoint)
            reaction.ops += [*self._settle(written, reaction), *parts, written]

    def heed(self, reaction: Reaction) -> bool:
        """Apply the known checkpoints whose events are old enough.

        Return whether a checkpoint's fingerprint newly disagrees with our events. The checkpoint can still be correct
        for other peers, if only this peer has a particular branch of a forked log.
        """
        inputs = self._aged, self.state.authority, tuple(self.state.checkpoints)
        if all(new is old or new == old for new, old in zip(inputs, self._looked_at, strict=True)):
            return False
        has_mismatch = False
        for header, op in list(self.state.checkpoints.values()):
            if not self._has_known(op) or (self.clock.cut.includes(op) and self._is_vouched_for()):
                continue
            if self.state.is_right(header, op):
                self._forget(op, reaction)
            elif header.cid not in self._doubted and self.state.authority.allows(header, "admin"):
                self._doubted.add(header.cid)
                has_mismatch = True
        self._looked_at = self._aged, self.state.authority, tuple(self.state.checkpoints)
        return has_mismatch

    def _has_known(self, op: Checkpoint) -> bool:
        """Return whether this peer has had all events below the checkpoint's horizon for long enough."""
        old_seqs = self._aged.known
        return op.time_ms <= self._aged.known_ms and all(
            seq <= old_seqs.get(author, 0) for author, seq in op.cut.items()
        )

    def _forget(self, op: Checkpoint, reaction: Reaction) -> None:
        reaction.touched |= self.state.forget(op)
        reaction.effects.append(Forget())

    def _settle(self, op: Checkpoint, reaction: Reaction) -> list[Cancel]:
        """Prune, and return explicit cancels for runs whose reason for ending was pruned, so that they do not
        restart.
        """
        authority = self.state.authority
        at_risk = [run for run in self.state.runs if self._is_at_border(run, op) and run.has_ended(authority)]
        self._forget(op, reaction)
        for run in at_risk:
            run.forget_all()
        remaining = [run for run in at_risk if self.state.run(run.id) is run]
        return [Cancel(run.id, FORGOTTEN_CAUSE) for run in remaining if not run.has_ended(self.state.authority)]

    def _is_at_border(self, run: Run, op: Checkpoint) -> bool:
        """Return whether a run may have ended because of events that the checkpoint prunes."""
        if run.origin is None or not (run.void or run.has_cancels):
            return False
        return bool(run.void) or run.origin.submitted_ms <= op.time_ms + BORDER_MS

    def _due(self) -> Checkpoint | None:
        """Return the checkpoint that this peer should write now, if any."""
        if not self.state.authority.may(self.me, "admin"):
            return None
        if self.clock.cut and not self._is_vouched_for():
            return self._renewed()
        if not self._is_worth_it() or self.held_up_by() is not None:
            return None
        horizon, old_seqs = self.clock.cut.seqs, self._aged.old
        seqs = {author: max(horizon.get(author, 0), old_seqs.get(author, 0)) for author in {**horizon, **old_seqs}}
        fingerprint, retained = self.clock.sum_of_lasting(seqs), frozenset(self._kept())
        return _fitting(
            Checkpoint(seqs, self._aged.old_lamport, self._aged.old_ms, fingerprint, self._runs(), retained)
        )

    def _is_worth_it(self) -> bool:
        """Return whether enough old events remain unpruned to justify a checkpoint."""
        horizon = self.clock.cut.seqs
        prunable = sum(max(0, seq - horizon.get(author, 0)) for author, seq in self._aged.old.items())
        return prunable >= max(WORTH_IT, self.clock.count // SHARE)

    def _is_vouched_for(self) -> bool:
        """Return whether an applied checkpoint is still effective. Its author may have lost the admin role since."""
        return bool(self.state.vouchers(1))

    def _renewed(self) -> Checkpoint | None:
        """Build a checkpoint for the current horizon. Without an effective one, joining peers cannot adopt the
        clock.
        """
        horizon = self.clock.cut
        runs = tuple((*file, count) for file, count in Counter(horizon.runs).most_common(FILES_MAX))
        fingerprint = self.clock.sum_of_lasting(horizon.seqs)
        return _fitting(
            Checkpoint(dict(horizon.seqs), horizon.lamport, horizon.time_ms, fingerprint, runs, horizon.kept)
        )

    def held_up_by(self) -> Hindrance | None:
        """Return what prevents a checkpoint, or None if nothing does or there is too little to prune."""
        if not self._is_worth_it():
            return None
        if self._aged.branches:
            return Hindrance("fork", min(self._aged.branches))
        for member in sorted(self.state.members.keys() - {self.me}):
            announcement = self.presence.sighting(member).announcement
            if announcement is not None and announcement.version < self._version_needed:
                return Hindrance("release", member)
            if member not in self._aged.old:  # it joined later and has no old events
                continue
            in_sync_ms = self.in_step.get(member, 0)
            if in_sync_ms < self._aged.old_ms < AWAY_MS_MAX + (in_sync_ms or self.in_step.get(self.me, 0)):
                return Hindrance("away", member, in_sync_ms)
        return Hindrance("runs") if len(self._kept()) > KEPT_RUNS_MAX else None

    def _is_old(self, run: Run) -> bool:
        return run.origin is not None and run.origin.seq <= self._aged.old.get(run.origin.submitter, 0)

    def _kept(self) -> set[RunId]:
        """Select the old runs to retain: in progress, recently finished, repeated by a rerun in progress, or pinned."""
        authority, pinned = self.state.authority, self.state.notes(KEPT_RUNS)
        retained = set[RunId]()
        for run in self.state.runs:
            ended_ms = run.ended_ms(authority)
            is_in_progress = ended_ms is None or not run.is_over(authority)
            if self._is_old(run) and (is_in_progress or run.id in pinned or (ended_ms or 0) > self._aged.old_ms):
                retained.add(run.id)
            if is_in_progress and run.origin is not None and run.origin.rerun is not None:
                retained.add(RunId(run.origin.rerun.run))
        runs = (self.state.run(id) for id in retained)
        return {run.id for run in runs if run is not None and self._is_old(run)}

    def lasts(self, event: Event) -> bool:
        """Return whether an event below the horizon must be retained."""
        if self._lasting[0] is not self.clock.cut.heeded:
            tips = {tip.cid for tip in self.clock.frontier.values()}
            referenced = self.state.lasting() | self.credentials.witnesses() | tips
            self._lasting = self.clock.cut.heeded, referenced
        return (
            event.cid in self._lasting[1]
            or event.header.author in self.clock.forks  # removals and role changes may depend on its branches
            or bool(authority_ops(event))
            or any(isinstance(op, Register | Unregister) and not op.shared for op in event.ops)
            or any(run in self.clock.cut.kept for run in _runs_of(event))
        )

    def _runs(self) -> tuple[tuple[str, str, int], ...]:
        """Count the runs of each workflow that will have been pruned after the next checkpoint."""
        counts = Counter(self.clock.cut.runs)
        for run in self.state.runs:
            if run.origin is not None and run.origin.rerun is None and all(run.origin.file) and self._is_old(run):
                counts[run.origin.file] += 1
        return tuple((*file, count) for file, count in counts.most_common(FILES_MAX))


def _fitting(op: Checkpoint) -> Checkpoint:
    """Drop run counts from the checkpoint until it fits into an event."""
    while op.runs and objection(split(op)[0]):
        op = replace(op, runs=op.runs[: len(op.runs) // 2])
    return op


def _runs_of(event: Event) -> Iterator[RunId | None]:
    return (run_of(event, index) for index in range(len(event.ops)))
