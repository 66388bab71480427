"""Decides which commit to compare with the forge next. It does no I/O, and its times are monotonic seconds.

The reconciler only caches what the forge is known to show. The wanted statuses come from the clock, so losing this
state costs requests, but never a status.
"""

from collections.abc import Collection, Hashable, Mapping
from dataclasses import dataclass, field
from math import inf
from typing import Final

from coterie.forge.client.write_budget import Priority
from coterie.forge.reporting.commit_runs import Commit
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.clock.ops import RunId

RETRY_S: Final = 2.0
"""The delay after a repository's first failed attempt. It doubles with each further one."""
RETRY_S_MAX: Final = 20.0
REJECTED_RETRY_S: Final = 30.0
"""The first delay for a commit whose statuses the forge rejects as invalid."""
REJECTED_RETRY_S_MAX: Final = 3600.0
HELD_RETRY_S: Final = 120.0
"""The interval at which a repository's statuses that wait for the write budget are tried, one commit at a time."""
READ_BACK_INTERVAL_S: Final = 30.0
"""The interval between reads of a commit that an outdated write may still reach."""
CONTESTED_S: Final = 600.0
"""How long a contested commit is read back after each write."""


@dataclass(slots=True)
class TrackedCommit:
    """What is known about the statuses of one workflow on one commit."""

    runs: set[RunId] = field(default_factory=set[RunId])
    ended_ms: float = inf
    """When the last of its runs ended, or infinity if one has not."""
    confirmed: Hashable = None
    """The wanted statuses at the last successful attempt."""
    shown: set[tuple[str, str]] = field(default_factory=set[tuple[str, str]])
    """The contexts and descriptions that this member last wrote or agreed with. Its clock is no older than these."""
    is_stale: bool = True
    """Whether the wanted statuses must be computed again."""
    is_urgent: bool = False
    """Whether one of its runs has changed. Such a commit does not wait for read-backs or for other commits' retries."""
    is_deferred: bool = False
    """Whether a write is waiting for this member to catch up."""
    is_contested: bool = False
    """Whether a write with an unknown outcome, possibly another member's, may still be on its way to the forge."""
    is_inherited: bool = False
    """Whether it has not been compared since this member took over from another."""
    held: Priority | None = None
    """The priority of the next write, if that is waiting for the budget."""
    begun_at: float = -inf
    read_at: float = -inf
    """When to read the forge's statuses even if the wanted ones are unchanged."""
    read_back_until: float = -inf
    digest: str = ""
    """The digest of the wanted statuses when they were last computed, if they are final."""
    failures: int = 0
    rejected_until: float = -inf
    problem: str = ""

    @property
    def is_idle(self) -> bool:
        """Whether it cannot become due until something changes."""
        return self.confirmed is not None and self.read_at == inf and not (self.is_stale or self.is_deferred)


@dataclass(slots=True)
class Reconciler:
    """The commits within one reporter's responsibility."""

    commits: dict[Commit, TrackedCommit] = field(default_factory=dict[Commit, TrackedCommit])
    _read_back_until: float = -inf
    _retries: dict[str, tuple[int, float]] = field(default_factory=dict[str, tuple[int, float]])
    """The number of consecutive failures and the time of the next attempt, by repository."""
    _held_until: dict[str, float] = field(default_factory=dict[str, float])

    # -- the clock --------------------------------------------------------------------------------------------------

    def track(self, commit: Commit, run: RunId, *, is_urgent: bool) -> None:
        """Record that the wanted statuses of a commit may have changed."""
        tracked = self.commits.setdefault(commit, TrackedCommit(read_back_until=self._read_back_until))
        tracked.runs.add(run)
        tracked.is_stale, tracked.is_urgent = True, tracked.is_urgent or is_urgent

    def retain(self, commits: Collection[Commit]) -> None:
        """Forget all other commits."""
        self.commits = {commit: tracked for commit, tracked in self.commits.items() if commit in commits}

    # -- other writers ----------------------------------------------------------------------------------------------

    def take_over(self, now: float, *, is_shared: bool) -> None:
        """Read all commits. `is_shared` says whether another member may have reported in the meantime."""
        for tracked in self.commits.values():
            tracked.read_at, tracked.is_inherited = now, is_shared
        if is_shared:
            self.read_back(now)

    def read_back(self, now: float) -> None:
        """Read all commits now, and once more when a write that another member is just sending has arrived."""
        self._read_back_until = now + READ_BACK_INTERVAL_S
        for tracked in self.commits.values():
            tracked.read_at, tracked.read_back_until = now, max(tracked.read_back_until, self._read_back_until)

    def contest_unfinished(self) -> None:
        """Record that a member is out of touch. It may have an outdated view of the unfinished commits."""
        for tracked in self.commits.values():
            tracked.is_contested |= tracked.ended_ms == inf

    def resume_deferred(self, now: float) -> None:
        """Record that this member has caught up."""
        for tracked in self.commits.values():
            if tracked.is_deferred:
                tracked.read_at, tracked.is_deferred = now, False

    # -- attempts ---------------------------------------------------------------------------------------------------

    def find_due(self, now: float) -> Commit | None:
        """Return the commit to compare next: changed ones in turn, then the others, new ones before old ones."""
        due = (
            (
                (
                    tracked.failures,
                    tracked.begun_at if tracked.is_urgent else inf,
                    tracked.held or 0,
                    -tracked.ended_ms,
                ),
                commit,
            )
            for commit, tracked in self.commits.items()
            if self._is_due(commit, tracked, now)
        )
        return min(due, key=lambda entry: entry[0], default=(None, None))[1]

    def _is_due(self, commit: Commit, tracked: TrackedCommit, now: float) -> bool:
        if tracked.is_urgent and not tracked.failures:
            return True
        # While a repository fails, one commit at a time probes it.
        retry_at = max(self._retries.get(commit.repository, (0, -inf))[1], tracked.rejected_until)
        is_released = tracked.held is not None and self._held_until[commit.repository] <= now
        return retry_at <= now and (tracked.is_stale or tracked.read_at <= now or is_released)

    def begin(self, commit: Commit, wanted: Hashable, ended_ms: float, now: float) -> bool:
        """Return whether the forge must be asked, given the wanted statuses. If so, the outcome must be recorded."""
        tracked = self.commits[commit]
        tracked.is_stale, tracked.is_urgent, tracked.ended_ms, tracked.begun_at = False, False, ended_ms, now
        if wanted == tracked.confirmed and now < tracked.read_at:
            return False
        tracked.confirmed = tracked.held = None
        tracked.read_at = now + READ_BACK_INTERVAL_S if now < tracked.read_back_until else inf
        return True

    def record_success(self, commit: Commit, wanted: Hashable, now: float, *, has_written: bool) -> None:
        """Record that the forge shows the wanted statuses, except for deferred ones."""
        self._retries.pop(commit.repository, None)
        if (tracked := self.commits.get(commit)) is None:
            return
        tracked.confirmed, tracked.failures, tracked.rejected_until, tracked.problem = wanted, 0, -inf, ""
        # The previous reporter can be in the middle of a write only if it had something left to write.
        tracked.is_contested |= tracked.is_inherited and (has_written or tracked.ended_ms == inf)
        tracked.is_inherited = False
        if tracked.is_contested and has_written:
            tracked.read_at, tracked.read_back_until = (
                min(tracked.read_at, now + READ_BACK_INTERVAL_S),
                now + CONTESTED_S,
            )

    def record_hold(self, commit: Commit, priority: Priority, problem: str, now: float) -> None:
        """Record that a successful attempt has left statuses that wait for the write budget."""
        self._held_until[commit.repository] = now + HELD_RETRY_S
        if (tracked := self.commits.get(commit)) is not None:
            tracked.confirmed, tracked.held, tracked.problem = None, priority, problem

    def record_failure(self, commit: Commit, problem: str, now: float, wait_s: float = 0.0) -> None:
        """Record a failure to reach or write to the repository. `wait_s` is the delay that the forge asked for."""
        failures = self._retries.get(commit.repository, (0, 0.0))[0]
        wait_s = max(wait_s, compute_backoff(failures, RETRY_S, RETRY_S_MAX))
        self._retries[commit.repository] = failures + 1, now + wait_s
        if (tracked := self.commits.get(commit)) is not None:
            tracked.read_at, tracked.failures, tracked.problem = now, tracked.failures + 1, problem
            tracked.rejected_until = -inf

    def retry_now(self, repository: str) -> None:
        """End the delay after a failure to reach a repository."""
        self._retries = {name: retry for name, retry in self._retries.items() if name.lower() != repository.lower()}

    def record_rejection(self, commit: Commit, problem: str, now: float) -> None:
        """Record that the forge works, but does not accept this commit's statuses."""
        self._retries.pop(commit.repository, None)
        if (tracked := self.commits.get(commit)) is not None:
            tracked.rejected_until = now + compute_backoff(tracked.failures, REJECTED_RETRY_S, REJECTED_RETRY_S_MAX)
            tracked.read_at, tracked.failures, tracked.problem = now, tracked.failures + 1, problem

    @property
    def has_failures(self) -> bool:
        """Whether a commit is waiting for a retry for a reason that another member may not share."""
        return any(tracked.failures and tracked.rejected_until == -inf for tracked in self.commits.values())

    @property
    def settled_digests(self) -> set[str]:
        """The digests of the commits whose final statuses the forge shows, and that no late write can reach."""
        return {item.digest for item in self.commits.values() if item.digest and item.is_idle and not item.is_contested}

    @property
    def is_settled(self) -> bool:
        """Whether the forge shows all the wanted statuses that it accepts."""
        return all(
            tracked.rejected_until > -inf or not (tracked.confirmed is None or tracked.is_stale or tracked.is_deferred)
            for tracked in self.commits.values()
        )

    @property
    def problems(self) -> Mapping[RunId, str]:
        """The last error of each run whose statuses could not be written or compared with the forge's."""
        # While a repository fails, its other commits wait without an attempt of their own.
        shared = {
            commit.repository: tracked.problem
            for commit, tracked in self.commits.items()
            if tracked.problem and tracked.rejected_until == -inf and commit.repository in self._retries
        }
        problems = (
            (tracked, tracked.problem or (shared.get(commit.repository, "") if tracked.confirmed is None else ""))
            for commit, tracked in self.commits.items()
        )
        return {run: problem for tracked, problem in problems if problem for run in tracked.runs}
