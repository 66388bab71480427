"""Holds back the runs of a repository's events until the voters have confirmed them, or have proved unreachable.

Protected tasks always wait. Ordinary tasks wait CONFIRMATION_WAIT_S, so that runs finish without a quorum. That wait is
repeated while a quorum is reachable, because a decision can take longer on slow links or after a partition.
"""

from collections import Counter
from dataclasses import dataclass, field
from typing import Final

from coterie_protocols.clock.ops import RunId
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.finality.quorum import Quorum
from coterie_protocols.scheduling.runs.run import Run

CONFIRMATION_WAIT_S: Final = 20.0
"""Long enough for a machine that has just started or woken up to reconnect and learn what it has missed."""
EXTENSIONS_MAX: Final = 5
"""How often a run's wait is repeated. Reachable voters may be unable to decide, for example if one was restored."""
PAUSE_S_MIN: Final = 5.0
"""A timer that is this late shows that the machine was suspended."""
PAUSE_CHECK_S: Final = 1.0
"""The longest timer while a run waits. A pause between the distant timers of an idle machine would go unnoticed."""
WAIT_REASON: Final = "waiting for the voters to confirm that no other machine has started a run for this event"


@dataclass(slots=True)
class ConfirmationGate:
    """The runs that wait on this peer. Times are monotonic."""

    quorum: Quorum
    wakeup_due: float = float("inf")
    """The replica's latest deadline."""
    _awake_at: float = float("inf")
    _resumed_at: float = float("-inf")
    _without_quorum_since: float | None = None
    _due: dict[RunId, float] = field(default_factory=dict[RunId, float])
    _overdue: set[RunId] = field(default_factory=set[RunId])
    _interrupted: set[RunId] = field(default_factory=set[RunId])
    """The runs that were overdue before a pause. Their claims that have not started yet must be released."""
    _extensions: Counter[RunId] = field(default_factory=Counter[RunId])

    @property
    def _voters(self) -> tuple[PeerId, ...]:
        state = self.quorum.state
        return state.sequence.get_epochs(state.authority)[-1].voters

    def get_resume_time(self, now: float) -> float:
        """Return when this machine last woke up, even if it has handled no stimulus since."""
        return now if self._has_just_woken(now) else self._resumed_at

    def _has_just_woken(self, now: float) -> bool:
        return now - self.wakeup_due >= PAUSE_S_MIN

    def record_wakeup(self, now: float) -> None:
        """Start all waits again after a pause, because its duration says nothing about the voters."""
        self._awake_at = now
        if self._has_just_woken(now):
            self._resumed_at, self._without_quorum_since = now, None
            self._due = dict.fromkeys((*self._due, *self._overdue), now + CONFIRMATION_WAIT_S)
            self._interrupted, self._overdue = self._interrupted | self._overdue, set()

    def advance(self, now: float) -> list[RunId]:
        """End or repeat waits. Return the runs whose ordinary tasks may start from now on, or must wait again."""
        has_quorum, before = self.quorum.has_quorum(self._voters), self._overdue.copy()
        if has_quorum:
            self._without_quorum_since = None
        elif self._without_quorum_since is None:
            self._without_quorum_since = now
        for id_ in [id_ for id_, due in self._due.items() if due <= now]:
            del self._due[id_]
            self._overdue.add(id_)
        for id_ in sorted(self._overdue) if has_quorum else ():
            if self._extensions[id_] < EXTENSIONS_MAX:
                self._extensions[id_] += 1
                self._overdue.remove(id_)
                self._due[id_] = now + CONFIRMATION_WAIT_S
        changed, self._interrupted = (self._overdue ^ before) | self._interrupted, set()
        return sorted(changed)

    def lacks_quorum(self, now: float) -> bool:
        """Return whether no quorum has been reachable for as long as a run would wait."""
        return self._without_quorum_since is not None and now >= self._without_quorum_since + CONFIRMATION_WAIT_S

    def watch(self, run: Run, now: float) -> None:
        """Start or end the wait for a run that has changed."""
        order = run.submission.op.forge_order if run.submission else None
        if order is None:
            return
        if not self.is_unconfirmed(run):
            self.forget(run.id)
        elif run.id not in self._overdue and run.id not in self._due:
            since = self._without_quorum_since
            if order.lacks_quorum and since is not None:
                self._overdue.add(run.id)
            else:
                is_own = run.origin is not None and run.origin.submitter == self.quorum.me
                self._due[run.id] = (since if is_own and since is not None else now) + CONFIRMATION_WAIT_S

    def forget(self, run: RunId) -> None:
        self._due.pop(run, None)
        self._overdue.discard(run)
        self._extensions.pop(run, None)

    def is_unconfirmed(self, run: Run) -> bool:
        """Return whether the voters have yet to decide if the run counts."""
        return self.quorum.state.get_confirmation(run) in ("pending", "unobserved")

    def holds(self, run: Run, task: str = "") -> bool:
        """Return whether a task, or by default every task, must wait."""
        if not self.is_unconfirmed(run):
            return False
        may_start = run.id in self._overdue and self.quorum.state.get_confirmation(run) == "pending"
        return task in run.protected_tasks or not may_start

    def holds_again(self, run: Run, task: str, now: float) -> bool:
        """Return whether a task that was allowed to start must wait, even after a pause that is not recorded yet."""
        return self.holds(run, task) or (self._has_just_woken(now) and self.is_unconfirmed(run))

    def deadline(self) -> float:
        if not self._due and not self._overdue:
            return float("inf")
        return min((*self._due.values(), self._awake_at + PAUSE_CHECK_S))
