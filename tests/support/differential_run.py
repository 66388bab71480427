"""Runs a workflow both locally (`coterie workflow run`) and distributed as tasks, so that tests can compare results."""

import fcntl
import json
import re
import signal
from collections.abc import AsyncGenerator, Callable, Generator, Mapping
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import trio
import trio.testing
from pydantic_core import to_json

from coterie.app.local.execute import execute_local_run
from coterie.app.local.preparation import prepare_local_run
from coterie.app.local.request import RunRequest
from coterie.app.local.store.directories import LOGS, LocalRun
from coterie.app.local.store.run_file import SavedJob, SavedRun
from coterie.app.local.store.views import describe_run
from coterie.cli.local.actions_run import _summarize
from coterie.cli.render import run_list
from coterie.cli.render.run_reporter import SilentReporter
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.requests import SubmitRequest
from coterie.cluster.views import RunView
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import RunId
from coterie_protocols.scheduling.runs.run_tasks import get_effective_status
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.service_harness import ServiceHarness

FILE = ".github/workflows/main.yml"
RUN_S_MAX = 120.0
OUTPUT_MARKER = "SAID "
"""The prefix of the output lines that are compared."""
BLOCKING_STEP = {"name": "block", "run": "flock --shared ${{ vars.LOCK }} true"}
"""A step that lasts until all running jobs have reached it.

The run is then cancelled or continues, in a state that does not depend on timing.
"""
CANCEL_REASON = "cancelled by the user"
SLOTS = 64
"""Enough slots that blocked jobs never keep others from starting."""
_MARKED_LINE = re.compile(rf"^\S+Z (?:(.+?) \| )?{OUTPUT_MARKER}(.*)$", re.MULTILINE)
GIT = RunMetadata(
    sha="a" * 40,
    ref="refs/heads/main",
    ref_name="main",
    ref_type="branch",
    repository="me/it",
    default_branch="main",
    actor="me",
)


@dataclass(frozen=True)
class WorkflowCase:
    """A workflow and the parameters of its run. `files` maps the file names of called workflows to their text."""

    text: str
    event: str = "push"
    inputs: Mapping[str, str] = field(default_factory=dict[str, str])
    secrets: Mapping[str, str] = field(default_factory=dict[str, str])
    variables: Mapping[str, str] = field(default_factory=dict[str, str])
    files: Mapping[str, str] = field(default_factory=dict[str, str])
    skips_other_platforms: bool = False
    is_cancelled: bool = False
    """Whether the run is cancelled at BLOCKING_STEP."""
    has_barrier: bool = False
    """Whether the run continues after BLOCKING_STEP."""

    @property
    def may_block(self) -> bool:
        return self.is_cancelled or self.has_barrier

    @property
    def payload(self) -> Mapping[str, str]:
        """The event payload. It is explicit, so that it is not derived from a repository."""
        return {"ref": GIT.ref, "after": GIT.sha} if self.event == "push" else {}


@dataclass(frozen=True)
class RunOutcome:
    """The outcome of a run. `jobs` has each job's result as other jobs see it, and `output` has its marked lines.

    `document` is what `coterie status --json` prints, and `row` is the run's line in `coterie list`.
    """

    status: str
    jobs: Mapping[str, str]
    output: Mapping[str, list[str]]
    document: Mapping[str, Any] = field(compare=False, repr=False)
    row: run_list.ListedRun = field(compare=False, repr=False)


@contextmanager
def _block_steps(case: WorkflowCase, directory: Path) -> Generator[tuple[WorkflowCase, Callable[[], None]]]:
    """Yield the case with the lock that BLOCKING_STEP waits for, and a function that releases the lock."""
    directory.mkdir(parents=True, exist_ok=True)
    with open(directory / "block.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        variables = {**case.variables, "LOCK": lock.name} if case.may_block else case.variables
        yield replace(case, variables=variables), lambda: fcntl.flock(lock, fcntl.LOCK_UN)


class _UnblockingReporter(SilentReporter):
    """Unblocks the running jobs once all of them are blocked. With `cancels`, it presses Ctrl-C first."""

    def __init__(self, unblock: Callable[[], None], cancels: bool) -> None:
        self._unblock = unblock
        self._cancels = cancels
        self._steps: dict[str, str] = {}
        self._has_unblocked = False

    def on_job_started(self, job: str) -> None:
        self._steps[job] = ""

    def on_step_started(self, job: str, title: str, depth: int) -> None:
        self._steps[job] = title
        trio.lowlevel.spawn_system_task(self._unblock_if_blocked)

    def on_job_finished(self, job: SavedJob) -> None:
        self._steps.pop(job.id, None)
        trio.lowlevel.spawn_system_task(self._unblock_if_blocked)

    async def _unblock_if_blocked(self) -> None:
        if set(self._steps.values()) == {BLOCKING_STEP["name"]} and not self._has_unblocked:
            self._has_unblocked = True
            if self._cancels:
                signal.raise_signal(signal.SIGINT)
            await trio.testing.wait_all_tasks_blocked()
            self._unblock()


def run_standalone(case: WorkflowCase, directory: Path) -> RunOutcome:
    """Run the case as `coterie run` does."""
    with _block_steps(case, directory) as (blocked_case, unblock):
        return _run_standalone(blocked_case, directory, _UnblockingReporter(unblock, case.is_cancelled))


def _run_standalone(case: WorkflowCase, directory: Path, reporter: SilentReporter) -> RunOutcome:
    tree, run_dir = directory / "tree", directory / "run"
    (tree / FILE).parent.mkdir(parents=True)
    (run_dir / LOGS).mkdir(parents=True)
    (tree / FILE).write_text(case.text)
    for name, text in case.files.items():
        (tree / FILE).with_name(name).write_text(text)
    request = RunRequest(
        str(tree / FILE),
        str(tree),
        case.event,
        case.payload,
        case.inputs,
        variables=case.variables,
        secrets=tuple(case.secrets),
        isolation="host",
        skips_other_platforms=case.skips_other_platforms,
    )
    run = SavedRun(run_dir, "1", request)
    run.record_attempt()
    prepared = prepare_local_run(request, GIT, case.secrets, directory, print)
    status = execute_local_run(prepared, run, reporter, SLOTS, print).status
    document = describe_run(LocalRun(run_dir, run.id, True, _summarize(prepared.workflow.submission)))
    jobs = {job.id: "success" if job.tolerated else job.status for job in run.jobs.values()}
    logs = {job.id: (run_dir / LOGS / job.log).read_text() for job in run.jobs.values() if job.log}
    return RunOutcome(status, jobs, _extract_marked_lines(logs), document, run_list.describe_run(document))


def run_distributed(case: WorkflowCase, directory: Path, version: int = VERSION) -> RunOutcome:
    """Run the case as a coterie does: each job is a separate task, and the results are recorded in the clock."""

    async def run(case: WorkflowCase, unblock: Callable[[], None]) -> RunOutcome:
        async with open_cluster(directory, version, SLOTS) as cluster:
            run_id = (await cluster.service.submit(build_request(case))).run
            if case.may_block:
                await cluster.wait_until(run_id, cluster.is_blocked)
            if case.is_cancelled:
                await cluster.service.cancel(run_id, CANCEL_REASON)
            unblock()
            return await cluster.finish(run_id)

    with _block_steps(case, directory) as arguments:
        return trio.run(run, *arguments)


def build_request(case: WorkflowCase) -> SubmitRequest:
    return SubmitRequest(
        FILE,
        case.text,
        case.event,
        case.payload,
        case.inputs,
        git=GIT,
        secrets=case.secrets,
        variables=case.variables,
        files={f"./{Path(FILE).parent}/{name}": text for name, text in case.files.items()},
        skip_other_platforms=case.skips_other_platforms,
    )


class OneMemberCluster(ServiceHarness):
    """A coterie of one member that really executes its jobs."""

    async def wait_until(self, run: str, predicate: Callable[[RunView], object]) -> RunView:
        with self.service.watch_changes() as changes:
            while not predicate(view := self.service.run(run)):
                await anext(changes)
            return view

    def is_blocked(self, view: RunView) -> bool:
        """Return whether no task can start, and all running tasks, if any, have reached BLOCKING_STEP."""
        runs = self.peer_harness.replica.runs
        run = runs.get(RunId(view.run))
        assert run is not None
        blocked = {job.id for job in view.jobs if job.step == BLOCKING_STEP["name"]}
        tasks = (runs.get_task(run, task) for task in run.specs)
        return all(task.spec.id in blocked for task in tasks if task.ready or task.state.phase == "claimed")

    async def finish(self, run_id: str) -> RunOutcome:
        """Wait until a run is over, and return its outcome."""
        state = self.peer_harness.replica.state
        run = state.run(RunId(run_id))
        assert run is not None
        shown = await self.wait_until(run_id, lambda _: run.is_over(state.authority))
        jobs: dict[str, str] = {}
        log_texts: dict[str, str] = {}
        for view in (run.get_view(job.id, state.authority) for job in shown.jobs):
            jobs[view.spec.id] = str(get_effective_status(view))
            if view.done is not None:
                jobs.update({report.id: report.status for report in view.done.op.jobs})
                path = self.logs.find_finished(run.id, view.spec.id, view.done.op.attempt)
                log_texts[view.spec.id] = "" if path is None else path.read_text()
        row = json.loads(to_json(await OverviewService(self.service).get_row(run_id)))
        document = json.loads(to_json(shown))
        document |= run_list.describe_failure(document, row)
        return RunOutcome(shown.status, jobs, _extract_marked_lines(log_texts), document, run_list.describe_row(row))


@asynccontextmanager
async def open_cluster(directory: Path, version: int = VERSION, slots: int = 4) -> AsyncGenerator[OneMemberCluster]:
    cluster = OneMemberCluster(directory, slots=slots, version=version, runs_steps=True)
    assert cluster.jobs is not None
    await cluster.jobs.clean(unix_ms() / 1000)
    async with cluster.jobs.prepare(), cluster.peer_harness.start():
        with trio.fail_after(RUN_S_MAX):
            yield cluster


def _extract_marked_lines(logs: Mapping[str, str]) -> dict[str, list[str]]:
    """Group the marked lines by job. The log of a job that calls a workflow includes the lines of all called jobs."""
    lines_by_job: dict[str, list[str]] = {}
    for job, text in logs.items():
        for called_job, line in _MARKED_LINE.findall(text):
            lines_by_job.setdefault(called_job or job, []).append(line)
    return lines_by_job
