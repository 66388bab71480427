"""A fake `Runner` whose tasks take virtual time and have outcomes determined by the seed."""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

import trio

from coterie.node.ports.tasks import ArtifactStore, LogWriter
from coterie.sandbox.kill_switch import KillSwitch
from coterie_protocols.clock.ops import RunId
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import TryLater
from coterie_protocols.stimuli import TaskResult
from simulation.network import Medium
from simulation.workloads import expand_task

KILL_S_MAX: Final = 0.5
EVALUATION_S_MAX: Final = 0.2


@dataclass(slots=True)
class Attempt:
    """An attempt that was executed on a machine. Times are virtual seconds; `ended_s` is None while it runs."""

    machine: str
    run: RunId
    task: str
    number: int
    claim: Cid
    started_s: float
    ended_s: float | None = None
    finished: bool = False


@dataclass(slots=True)
class Journal:
    """All attempts of a swarm, in start order."""

    attempts: list[Attempt] = field(default_factory=list[Attempt])
    live: dict[str, list[Attempt]] = field(default_factory=dict[str, list[Attempt]])
    on_start: Callable[[Attempt], None] = lambda attempt: None

    def start(self, attempt: Attempt) -> None:
        """Record the start of an attempt."""
        self.attempts.append(attempt)
        self.live.setdefault(attempt.machine, []).append(attempt)
        self.on_start(attempt)

    def end(self, attempt: Attempt, now: float) -> None:
        """Record that an attempt finished or that its machine was killed."""
        if attempt.ended_s is None:
            attempt.ended_s = now
            self.live[attempt.machine].remove(attempt)

    def kill(self, machine: str, now: float) -> None:
        """End all running attempts of a killed machine."""
        for attempt in list(self.live.get(machine, ())):
            self.end(attempt, now)

    def of(self, run: RunId, task: str) -> list[Attempt]:
        """Return the attempts of one task."""
        return [attempt for attempt in self.attempts if attempt.run == run and attempt.task == task]


@dataclass(frozen=True, slots=True)
class Work:
    """The log-normal distribution of task durations, capped at `longest_s`, and the failure and release rates.

    A protected task that is stopped ignores its signals, and runs on for `grace_s`.
    """

    median_s: float = 1.0
    sigma: float = 1.0
    longest_s: float = 40.0
    fail_share: float = 0.0
    give_back_share: float = 0.0
    grace_s: float = 0.0
    condition: Callable[[str, StartTask], bool] = lambda machine, task: True
    """Whether the `if` of a protected task holds on a machine."""


class FakeRunner:
    """Runs one machine's tasks. Duration and outcome depend only on the seed, the task and the attempt."""

    def __init__(self, machine: str, work: Work, seed: int, journal: Journal, medium: Medium) -> None:
        self._machine = machine
        self._work = work
        self._seed = seed
        self._journal = journal
        self._medium = medium
        self._now = medium.now
        self._kill_switches: dict[Cid, KillSwitch] = {}

    async def run(
        self, task: StartTask, log: LogWriter, report: Callable[[str], None], store: ArtifactStore
    ) -> TaskResult:
        """Sleep for the task's duration. Cancellation takes the grace period and up to KILL_S_MAX."""
        if task.fencing_token is not None and not self._work.condition(self._machine, task):
            return TaskResult("skipped", reason="its condition is false")
        rng = Random(f"{self._seed}/{task.run}/{task.task}/{task.attempt}")
        attempt = Attempt(self._machine, task.run, task.task, task.attempt, task.claim, self._now())
        self._journal.start(attempt)
        report("step 1")
        log.handle_line(f"attempt {task.attempt} on {self._machine}")
        kill_switch = self._kill_switches[task.claim] = KillSwitch()
        try:
            return await self._work_on(task, rng, attempt)
        except trio.Cancelled:
            with trio.CancelScope(shield=True):
                if task.fencing_token is not None and self._work.grace_s:
                    with kill_switch.allow_grace():
                        await trio.sleep(self._work.grace_s)
                await trio.sleep(rng.uniform(0, KILL_S_MAX))
            raise
        finally:
            del self._kill_switches[task.claim]
            self._journal.end(attempt, self._now())

    async def find_skip_reason(self, task: StartTask) -> str | None:
        """Take up to EVALUATION_S_MAX to evaluate `Work.condition`."""
        await trio.sleep(Random(f"{self._seed}/{self._machine}/{task.run}").uniform(0, EVALUATION_S_MAX))
        return None if self._work.condition(self._machine, task) else "its condition is false"

    def interrupt(self, claim: Cid, reason: str) -> bool:
        """Return False, because fake tasks have no cleanup and are simply killed."""
        return False

    def skip_grace(self, claim: Cid) -> None:
        """End the task's grace period."""
        if claim in self._kill_switches:
            self._kill_switches[claim].trigger()

    def cancel_workflow(self, claim: Cid, reason: str) -> None:
        """Do nothing, because fake tasks have no condition."""

    async def _work_on(self, task: StartTask, rng: Random, attempt: Attempt) -> TaskResult:
        work = self._work
        takes_s = min(work.longest_s, work.median_s * rng.lognormvariate(0, work.sigma))
        await trio.sleep(self._medium.on_grid(self._now() + takes_s) - self._now())
        if rng.random() < work.give_back_share:
            raise TryLater("the machine has no space for the task", "it is tried elsewhere")
        attempt.finished = True
        if combinations := expand_task(rng, task):
            return TaskResult("success", combinations=combinations)
        failed = rng.random() < work.fail_share
        outputs = {"token": f"{task.attempt}/{task.claim}"}
        return TaskResult("failure" if failed else "success", {} if failed else outputs)
