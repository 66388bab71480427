"""Runs self-hosted runners on this machine without a daemon, in the same sandbox as jobs."""

from collections import deque
from collections.abc import AsyncGenerator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.output.step_records import StepResult
from coterie.actions.runner.runs.workflow_instance import MatrixJob, RunValues, WorkflowInstance
from coterie.actions.runner.runs.workflow_run import RunExecutionRequest, WorkflowRun
from coterie.app.local.local_artifact_store import LocalArtifactStore
from coterie.features.runners.cluster_provisioner import FILE, SECRET, build_runner_workflow
from coterie.features.runners.fleet import ACTIVE_PHASES, Phase, RunnerCapacity
from coterie.features.runners.ports import RunnerLaunch
from coterie_protocols.clock.ops import RunId, Status
from coterie_protocols.encoding import Cid
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata

LINES_SHOWN: Final = 12
"""The number of log lines shown for a failed runner."""
FINISHED_RUNNERS_MAX: Final = 100
_PHASES: Final[Mapping[Status, Phase]] = {"success": "success", "failure": "failure", "cancelled": "stopped"}


class LocalRunnerPool:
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
        self._count_daemon_jobs = count_daemon_jobs
        self._work_dir = work_dir
        self._on_event = on_event
        self._phases: dict[str, Phase] = {}
        self._running: dict[str, WorkflowRun] = {}
        self._change = trio.Event()

    def get_capacity(self) -> RunnerCapacity:
        """Return this machine's capacity."""
        return RunnerCapacity(self._slots, self._count_daemon_jobs())

    def get_phases(self) -> Mapping[str, Phase]:
        """Return the phases of active and recently finished runners."""
        return self._phases

    def find_stranded(self) -> Sequence[str]:
        """Return no runners: they all exit with this process."""
        return ()

    async def start(self, name: str, start: RunnerLaunch) -> None:
        """Start a runner immediately."""
        plan = plan_workflow(FILE, build_runner_workflow(name, "here", start))
        values = RunValues({"": {SECRET: start.secret}})
        instance = WorkflowInstance(Submission(plan, "workflow_dispatch", {}, {}, RunMetadata(), {}), values)
        task = JobAttempt(RunId(name), "run", 1, Cid(name))
        work = RunExecutionRequest(
            task, instance, None, LocalArtifactStore(self._work_dir / name, self._work_dir / "caches")
        )
        log = _LogTail()
        self._running[name] = WorkflowRun(work, self._jobs, log)
        self._phases[name] = "running"
        self._nursery.start_soon(self._run, name, log)
        await trio.lowlevel.checkpoint()

    async def _run(self, name: str, log: "_LogTail") -> None:
        run = self._running[name]
        self._on_event(name, "started", ())
        try:
            await run.run()
        finally:
            del self._running[name]
        status = run.machine.get_status()
        self._phases[name] = _PHASES.get(status, "failure")
        for finished in [runner_name for runner_name, phase in self._phases.items() if phase not in ACTIVE_PHASES][
            :-FINISHED_RUNNERS_MAX
        ]:
            del self._phases[finished]
        self._on_event(
            name, "ended" if status == "success" else status, () if status != "failure" else tuple(log.lines)
        )
        self._change.set()

    async def stop(self, name: str, reason: str) -> None:
        """Interrupt a runner, letting it disconnect from its forge."""
        if name in self._running:
            self._running[name].cancel(reason)
        await trio.lowlevel.checkpoint()

    async def wait_for_change(self) -> None:
        """Wait until a runner exits."""
        await self._change.wait()
        self._change = trio.Event()


class _LogTail:
    """A run observer and log writer that retains the last lines of one runner's log."""

    def __init__(self) -> None:
        self.lines = deque[str](maxlen=LINES_SHOWN)

    def open_log(self, job: MatrixJob) -> "_LogTail":
        return self

    def handle_line(self, text: str) -> None:
        self.lines.extend(text.splitlines())

    def on_job_started(self, job: MatrixJob) -> None: ...
    def on_step_started(self, job: MatrixJob, title: str, depth: int) -> None: ...
    def on_step_finished(self, job: MatrixJob, end: StepResult) -> None: ...
    def on_job_finished(self, job: MatrixJob) -> None: ...


@asynccontextmanager
async def open_runner_pool(
    jobs: JobRunner,
    slots: int,
    count_daemon_jobs: Callable[[], int],
    work_dir: Path,
    on_event: Callable[[str, str, Sequence[str]], None],
) -> AsyncGenerator[LocalRunnerPool]:
    """Open a pool, and kill all its runners on exit. Raise IsolationFailed if the sandbox is unavailable."""
    async with jobs.prepare(), trio.open_nursery() as nursery:
        yield LocalRunnerPool(jobs, nursery, slots, count_daemon_jobs, work_dir, on_event)
        nursery.cancel_scope.cancel()
