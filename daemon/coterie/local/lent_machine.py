"""Runs self-hosted runners on this machine without a daemon, in the same sandbox as jobs."""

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
"""The number of log lines shown for a failed runner."""
ENDED_KEPT_MAX: Final = 100
_PHASES: Final[Mapping[Status, Phase]] = {"success": "success", "failure": "failure", "cancelled": "stopped"}


class LentMachine:
    """Runs at most `slots` runners at a time. `count_daemon_jobs` returns the number of coterie jobs that need slots.

    `on_event` is called with the runner's name, the event, and its last log lines.
    """

    def __init__(
        self,
        jobs: JobRunner,
        nursery: trio.Nursery,
        slots: int,
        count_daemon_jobs: Callable[[], int],
        work_dir: Path,
        on_event: Callable[[str, str, Sequence[str]], None],
    ) -> None:
        self._jobs = jobs
        self._nursery = nursery
        self._slots = slots
        self._others = count_daemon_jobs
        self._folder = work_dir
        self._tell = on_event
        self._phases: dict[str, Phase] = {}
        self._running: dict[str, WorkflowRun] = {}
        self._change = trio.Event()

    def room(self) -> Room:
        """Return this machine's capacity."""
        return Room(self._slots, self._others())

    def runners(self) -> Mapping[str, Phase]:
        """Return the phases of active and recently finished runners."""
        return self._phases

    def stranded(self) -> Sequence[str]:
        """Return no runners: they all exit with this process."""
        return ()

    async def start(self, name: str, start: Start) -> None:
        """Start a runner immediately."""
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
        for finished in [runner_name for runner_name, phase in self._phases.items() if phase not in LIVE][
            :-ENDED_KEPT_MAX
        ]:
            del self._phases[finished]
        self._tell(name, "ended" if status == "success" else status, () if status != "failure" else tuple(log.lines))
        self._change.set()

    async def stop(self, name: str, reason: str) -> None:
        """Interrupt a runner, letting it disconnect from its forge."""
        if name in self._running:
            self._running[name].cancel(reason)
        await trio.lowlevel.checkpoint()

    async def changed(self) -> None:
        """Wait until a runner exits."""
        await self._change.wait()
        self._change = trio.Event()


class _LastLines:
    """A run observer and log writer that retains the last lines of one runner's log."""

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
    count_daemon_jobs: Callable[[], int],
    work_dir: Path,
    on_event: Callable[[str, str, Sequence[str]], None],
) -> AsyncGenerator[LentMachine]:
    """Open a pool, and kill all its runners on exit. Raise IsolationFailed if the sandbox is unavailable."""
    async with jobs.ready(), trio.open_nursery() as nursery:
        yield LentMachine(jobs, nursery, slots, count_daemon_jobs, work_dir, on_event)
        nursery.cancel_scope.cancel()
