"""Scaling decisions for runners: a pure state machine.

It is level-triggered. Each reconciliation compares the waiting and running jobs with the existing runners, so missed or
repeated events are harmless. A runner is tied to labels, not to a job, so it may take any matching job.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final, Literal

from coterie.features.runners.messages import QueueUpdate
from coterie_protocols.backoff import compute_backoff

Phase = Literal["waiting", "running", "success", "failure", "stopped"]
"""The state of a runner in the coterie: waiting for a machine, running, or its result."""
ACTIVE_PHASES: Final = ("waiting", "running")

STARTS_MAX: Final = 32
"""The maximum number of runners started per reconciliation. The rest are started by later reconciliations."""
SURPLUS_S: Final = 30.0
"""How long an idle runner is retained in case another job arrives."""
COMPLETION_WAIT_S: Final = 5.0
"""How long to wait for the queue to report the job of a runner that has exited. The report may have been lost."""
BACKOFF_S_MAX: Final = 300.0
"""The maximum backoff after consecutive runner failures."""
ORPHAN_S: Final = 120.0
"""The grace period for a registered runner that has no active run, since it may still be starting."""
CONNECT_TIMEOUT_S: Final = 300.0
"""How long a started runner may take to connect to the forge."""


@dataclass(frozen=True, slots=True)
class RunnerCapacity:
    """The total slots of the machines that host runners, and the number of other jobs that use or wait for them."""

    slots: int
    other_jobs: int = 0


@dataclass(frozen=True, slots=True)
class RegisteredRunner:
    """A runner as listed by the forge."""

    id: int
    name: str
    busy: bool = False
    online: bool = False
    """Whether the runner has ever connected. False while it is still starting."""


@dataclass(frozen=True, slots=True)
class ScalingDecision:
    """The number of runners to start, and the surplus runners to stop."""

    start: int = 0
    surplus: tuple[str, ...] = ()


@dataclass(slots=True)
class Fleet:
    """The runners for one queue, at most `runners_max`.

    If `shares_slots` is true, other jobs may keep up to half of the slots. If `reports_assignments` is true, the queue
    reports which runner takes which job, and a runner that exits without a job has failed regardless of its exit code.
    """

    runners_max: int
    shares_slots: bool = True
    reports_assignments: bool = True
    demand: int = 0
    """The number of jobs that are waiting for a runner or running on one."""
    failures: int = 0
    """The number of consecutive runner failures."""
    _started: set[str] = field(default_factory=set[str])
    """The runners that this machine started and has not yet seen finish."""
    _busy: set[str] = field(default_factory=set[str])
    _done: set[str] = field(default_factory=set[str])
    _unreported_since: dict[str, float] = field(default_factory=dict[str, float])
    """The exit times of the runners whose jobs the queue has not yet reported as completed, and may still count."""
    _surplus_since: float | None = None
    _backoff_until: float = float("-inf")
    _missing_since: dict[str, float] = field(default_factory=dict[str, float])

    @property
    def problem(self) -> str:
        """A warning about the runners for users, or an empty string if they are healthy."""
        if self.failures < 2:
            return ""
        return f"the last {self.failures} runners exited without running a job; check their logs"

    def compute_capacity(self, capacity: RunnerCapacity) -> int:
        """Return the maximum number of concurrent runners. Runners get at least half of the slots, rounded up."""
        reserved = min(capacity.other_jobs, capacity.slots // 2) if self.shares_slots else 0
        return min(self.runners_max, capacity.slots - reserved)

    def apply_update(self, update: QueueUpdate) -> None:
        """Apply an update from the queue. Updates may be repeated or lost."""
        self.demand = update.demand
        self._busy.update(update.started)
        self._done.update(update.completed)
        if update.completed:
            self._reset_failures()

    def record_start(self, name: str) -> None:
        """Record that this machine started a runner."""
        self._started.add(name)

    def record_failure(self, now: float) -> None:
        """Record that a runner failed or could not be started. Repeated failures cause exponential backoff."""
        self.failures += 1
        self._backoff_until = now + compute_backoff(self.failures, 1.0, BACKOFF_S_MAX) if self.failures > 1 else now

    def reconcile(self, capacity: RunnerCapacity, runners: Mapping[str, Phase], now: float) -> ScalingDecision:
        """Compare the demand with the existing runners, given by name. `now` is in monotonic seconds."""
        self._record_exits(runners, now)
        live = [name for name, phase in runners.items() if phase in ACTIVE_PHASES and name not in self._done]
        missing = min(self.demand - len(self._unreported_since), self.compute_capacity(capacity)) - len(live)
        if missing > 0 and now >= self._backoff_until:
            return ScalingDecision(start=min(missing, STARTS_MAX))
        idle = [name for name in live if name not in self._busy]
        excess = min(len(live) - self.demand, len(idle))
        if excess <= 0:
            self._surplus_since = None
            return ScalingDecision()
        if self._surplus_since is None:
            self._surplus_since = now
        if now < self._surplus_since + SURPLUS_S:
            return ScalingDecision()
        idle.sort(key=lambda name: runners[name] == "running")
        return ScalingDecision(surplus=tuple(idle[:excess]))

    def get_deadline(self, now: float) -> float:
        """Return the next time at which a timer may change the scaling decision, or infinity if no timer is pending."""
        times = [self._backoff_until, *(since + COMPLETION_WAIT_S for since in self._unreported_since.values())]
        if self._surplus_since is not None:
            times.append(self._surplus_since + SURPLUS_S)
        return min((time for time in times if time > now), default=float("inf"))

    def find_lost(
        self, registered: Iterable[RegisteredRunner], runners: Mapping[str, Phase], name_prefix: str, now: float
    ) -> list[RegisteredRunner]:
        """Return the registered runners named with `name_prefix` that are no longer running or never connected."""
        idle = [runner for runner in registered if runner.name.startswith(name_prefix) and not runner.busy]
        grace_periods = {runner.name: self._get_grace_period_s(runner, runners.get(runner.name)) for runner in idle}
        missing = (name for name, wait_s in grace_periods.items() if wait_s < float("inf"))
        self._missing_since = {name: self._missing_since.get(name, now) for name in missing}
        return [
            runner for runner in idle if now - self._missing_since.get(runner.name, now) >= grace_periods[runner.name]
        ]

    def _get_grace_period_s(self, runner: RegisteredRunner, phase: Phase | None) -> float:
        """Return how long to wait before an idle runner counts as lost, or infinity if it is healthy."""
        if phase not in ACTIVE_PHASES:
            return ORPHAN_S
        return CONNECT_TIMEOUT_S if phase == "running" and not runner.online else float("inf")

    def _record_exits(self, runners: Mapping[str, Phase], now: float) -> None:
        """Update the failure count and the demand from runners that have finished."""
        exit_times, self._unreported_since = self._unreported_since, {}
        for name in [name for name in self._started if runners.get(name, "waiting") not in ACTIVE_PHASES]:
            exited_at = exit_times.get(name, now)
            expects_report = self.reports_assignments and runners[name] == "success" and name not in self._done
            if expects_report and now < exited_at + COMPLETION_WAIT_S:
                self._unreported_since[name] = exited_at
                continue
            self._started.remove(name)
            had_job = name in self._busy or name in self._done or not self.reports_assignments
            if runners[name] == "success" and had_job:
                self._reset_failures()
                if name not in self._done:
                    # The queue reports the lower demand only later, at the latest on the next poll.
                    self.demand = max(0, self.demand - 1)
            elif runners[name] != "stopped":
                self.record_failure(now)
        self._busy &= runners.keys()
        self._done &= runners.keys()

    def _reset_failures(self) -> None:
        self.failures = 0
        self._backoff_until = float("-inf")
