"""Runs the runners of other services on this machine alone: without a daemon, in the same sandbox."""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from coterie.forge.runners.cluster_provisioner import FILE, SECRET, runner_workflow
from coterie.forge.runners.fleet import LIVE, Phase, Room
from coterie.forge.runners.ports import Start
from coterie.local.local_artifact_store import LocalArtifactStore
from coterie.runner.jobs.contexts import JobAttempt
from coterie.runner.jobs.job_runner import JobRunner
from coterie.runner.output.step_records import StepEnd
from coterie.runner.runs.workflow_instance import MatrixJob, RunValues, WorkflowInstance
from coterie.runner.runs.workflow_run import RunWork, WorkflowRun
from coterie_protocols.clock.ops import RunId, Status
from coterie_protocols.encoding import Cid
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.plan import plan_workflow

LINES_SHOWN: Final = 12
"""The last lines that are shown of a runner that failed."""
ENDED_KEPT_MAX: Final = 100
_PHASES: Final[Mapping[Status, Phase]] = {"success": "success", "failure": "failure", "cancelled": "stopped"}


class LentMachine:
    """Runs runners here, at most `slots` at a time. `others` tells how many jobs of a coterie want these slots.

    `tell` hears (runner, what happened, its last lines).
    """

    def __init__(
        self,
        jobs: JobRunner,
        nursery: trio.Nursery,
        slots: int,
        others: Callable[[], int],
        folder: Path,
        tell: Callable[[str, str, Sequence[str]], None],
    ) -> None:
        self._jobs = jobs
        self._nursery = nursery
        self._slots = slots
        self._others = others
        self._folder = folder
        self._tell = tell
        self._phases: dict[str, Phase] = {}
        self._running: dict[str, WorkflowRun] = {}
        self._change = trio.Event()

    def room(self) -> Room:
        """The room on this machine."""
        return Room(self._slots, self._others())

    def runners(self) -> Mapping[str, Phase]:
        """The runners of this process, and the last that ended."""
        return self._phases

    def stranded(self) -> Sequence[str]:
        """None: they end with this process."""
        return ()

    async def start(self, name: str, start: Start) -> None:
        """Begins at once."""
        plan = plan_workflow(FILE, runner_workflow(name, "here", start))
        values = RunValues({"": {SECRET: start.secret}})
        instance = WorkflowInstance(Submission(plan, "workflow_dispatch", {}, {}, {}, {}), values)
        task = JobAttempt(RunId(name), "run", 1, Cid(name))
        work = RunWork(task, instance, None, LocalArtifactStore(self._folder / name, self._folder / "caches"))
        log = _LastLines()
        self._running[name] = WorkflowRun(work, self._jobs, log)
        self._phases[name] = "running"
        self._nursery.start_soon(self._run, name, log)
        await trio.lowlevel.checkpoint()

    async def _run(self, name: str, log: "_LastLines") -> None:
        run = self._running[name]
        self._tell(name, "started", ())
        try:
            await run.run()
        finally:
            del self._running[name]
        status = run.machine.status()
        self._phases[name] = _PHASES.get(status, "failure")
        for ended in [each for each, phase in self._phases.items() if phase not in LIVE][:-ENDED_KEPT_MAX]:
            del self._phases[ended]
        self._tell(name, "ended" if status == "success" else status, () if status != "failure" else tuple(log.lines))
        self._change.set()

    async def stop(self, name: str, reason: str) -> None:
        """Interrupts it; it says goodbye to its server."""
        if name in self._running:
            self._running[name].cancel(reason)
        await trio.lowlevel.checkpoint()

    async def changed(self) -> None:
        """Returns when one ended."""
        await self._change.wait()
        self._change = trio.Event()


class _LastLines:
    """Follows one runner, and keeps its last words (`workflow_run.Follower` and `ports.tasks.LogWriter`)."""

    def __init__(self) -> None:
        self.lines = deque[str](maxlen=LINES_SHOWN)

    def log(self, job: MatrixJob) -> "_LastLines":
        return self

    def line(self, text: str) -> None:
        self.lines.extend(text.splitlines())

    def began(self, job: MatrixJob) -> None: ...
    def step_began(self, job: MatrixJob, title: str, depth: int) -> None: ...
    def step_ended(self, job: MatrixJob, end: StepEnd) -> None: ...
    def settled(self, job: MatrixJob) -> None: ...


@asynccontextmanager
async def lent_machine(
    jobs: JobRunner,
    slots: int,
    others: Callable[[], int],
    folder: Path,
    tell: Callable[[str, str, Sequence[str]], None],
) -> AsyncGenerator[LentMachine]:
    """Lends this machine; when the context is left, all runners are dead. Raises IsolationFailed."""
    async with jobs.ready(), trio.open_nursery() as nursery:
        yield LentMachine(jobs, nursery, slots, others, folder, tell)
        nursery.cancel_scope.cancel()
