"""Cancels runs that have had no activity for 35 days, as GitHub does.

Typically, no member can execute such a run. Without the cancel, the run would wait forever and prevent newer events
from being pruned.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from coterie_protocols.clock.ops import Cancel
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.runs.run import Run, may_cancel
from coterie_protocols.scheduling.scheduler import Scheduler
from coterie_protocols.stimuli import Instant

DAY_MS: Final = 86_400_000
IDLE_DAYS_MAX: Final = 35
"""Source: docs.github.com, "Actions limits", workflow run time."""
CHECK_INTERVAL_S: Final = 600.0


@dataclass(slots=True)
class IdleRunCanceller:
    """Checks periodically for idle runs. The first check is delayed until this peer knows which members are online."""

    scheduler: Scheduler
    _check_at: float | None = None

    def build_cancels(self, now: Instant) -> list[Cancel]:
        """Return the `Cancel` ops that this peer should write now."""
        is_due = self._check_at is not None and now.monotonic >= self._check_at
        if is_due or self._check_at is None:
            self._check_at = now.monotonic + CHECK_INTERVAL_S
        if not is_due:
            return []
        since = now.wall_ms - IDLE_DAYS_MAX * DAY_MS
        reason = f"no activity for {IDLE_DAYS_MAX} days"
        idle = [run for run in self.scheduler.state.unfinished if self._is_idle(run, since, now)]
        return [run.build_forced_cancel(reason) for run in idle if self._choose_author(run) == self.scheduler.me]

    def _is_idle(self, run: Run, since_ms: int, now: Instant) -> bool:
        if run.origin is None or run.origin.submitted_ms > since_ms or run.id in self._get_running_run_ids():
            return False
        first_seen_ms = run.origin.submitted_ms if len(self.scheduler.state.members) == 1 else run.first_seen_ms
        if first_seen_ms is None:
            return False  # no other member has seen the run yet, and one of them may be able to execute it
        return max([first_seen_ms, *(at_ms for at_ms in run.get_event_times_ms() if at_ms <= now.wall_ms)]) <= since_ms

    def _get_running_run_ids(self) -> Iterator[str]:
        yield from (held.key[0] for held in self.scheduler.held.values())
        yield from (lease.claim.op.run for lease in self.scheduler.leases.get_active())

    def _choose_author(self, run: Run) -> PeerId | None:
        """Choose who cancels the run: the submitter or, if it is offline, the online admin with the lowest peer ID."""
        authority, me = self.scheduler.state.authority, self.scheduler.me
        online = [peer for peer in authority.members if peer == me or self.scheduler.presence.is_alive(peer)]
        if run.origin is not None and run.origin.submitter in online:
            return run.origin.submitter
        admins = [peer for peer in online if authority.has_role(peer, "admin") and may_cancel(peer, "", authority)]
        return min(admins, default=None)
