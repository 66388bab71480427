"""A runner harness that builds tasks from workflow text, and an in-memory log."""

import os
import time
from collections.abc import Mapping
from pathlib import Path
from textwrap import indent

import psutil
import trio

from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.runner import LocalRunner, TaskServices
from coterie.node.peer.artifact_store import BlobArtifactStore
from coterie.node.store.blobs import FileBlobs
from coterie.sandbox.isolation.job_processes import Grace
from coterie.source.tree import pack_directory
from coterie_protocols.clock.ops import Placement, RunId, Status
from coterie_protocols.effects import NeedResult, StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import PeerId, SigningKey
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.model import Json, Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.tools import require_sandbox

RUN = RunId("bafyreirun")
CLAIM = Cid("bafyreiclaim")
WAIT_S_MAX = 60.0
"""The timeout for hung tests. On a busy machine, a process may take ten seconds to import the runner."""

SHORT_GRACE = Grace(interrupt_s=0.2, terminate_s=0.2, drain_s=0.2)


def get_wall_ms() -> int:
    """Return the Unix time in milliseconds."""
    return time.time_ns() // 1_000_000


class MemoryLog:
    """An in-memory `LogWriter` that tests can wait on."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self._waiting: dict[str, trio.Event] = {}

    def handle_line(self, text: str) -> None:
        self.lines.extend(text.split("\n"))
        for expected, event in self._waiting.items():
            if expected in text:
                event.set()

    @property
    def text(self) -> str:
        return "\n".join(self.lines)

    async def wait_for(self, expected: str) -> None:
        """Wait until a line contains `expected`."""
        if not any(expected in line for line in self.lines):
            event = self._waiting.setdefault(expected, trio.Event())
            with trio.fail_after(WAIT_S_MAX):
                await event.wait()


async def _keep_values(task, submission, secrets):
    return submission, secrets


NO_SERVICES = TaskServices(_keep_values, lambda task, pause_s: None, None, None, lambda task: "ada")
"""The services of a machine that has no shared values, debugger, job API or tokens. Ada requests every run."""


class RunnerHarness:
    """A runner in a temporary directory."""

    def __init__(self, directory: Path, settings: RunnerSettings | None = None, key: SigningKey | None = None) -> None:
        self.directory = directory
        self.blobs = FileBlobs(directory / "blobs", 10**8)
        self.store = BlobArtifactStore(self.blobs, RUN)
        self.log = MemoryLog()
        self.reports: list[str | None] = []
        if settings is None:
            settings = RunnerSettings(name="here", env=filter_environment(os.environ), grace=SHORT_GRACE)
        if settings.isolation.level not in ("auto", "host"):
            require_sandbox()
        self.work_dir = directory / "work"
        self.work_dir.mkdir(exist_ok=True)
        self.jobs = JobRunner(self.work_dir, settings)
        self.runner = LocalRunner(self.jobs, self.blobs, get_wall_ms, key, NO_SERVICES)

    @property
    def reported_steps(self) -> list[str]:
        return [step for step in self.reports if step is not None]

    def make_task(
        self,
        workflow: str,
        task: str | None = None,
        *,
        placement: Placement = "job",
        source: Cid | None = None,
        needs: Mapping[str, NeedResult] | None = None,
        ancestors: Mapping[str, Status] | None = None,
        inputs: Mapping[str, Json] | None = None,
        payload: Mapping[str, Json] | None = None,
        files: Mapping[str, str] | None = None,
        attempt: int = 1,
        ref: str = "refs/heads/main",
    ) -> StartTask:
        """Build a task of the workflow, by default for its first job."""
        plan = plan_workflow("test.yml", workflow, event="push")
        git = RunMetadata(sha="a" * 40, ref=ref, ref_name="main", repository="me/it", actor="me")
        submission = Submission(plan, "push", payload or {}, inputs or {}, git, files or {})
        id = task or ("run" if placement == "run" else plan.jobs[0].id)
        return StartTask(
            run=RUN,
            task=id,
            job=next((job.job for job in plan.jobs if job.id == id), id),
            attempt=attempt,
            claim=CLAIM,
            placement=placement,
            workflow="test.yml",
            event="push",
            submitter=PeerId("12D3KooWsubmitter"),
            plan=self.blobs.put(encode_submission(submission)),
            source=source,
            inputs={},
            needs=needs or {},
            ancestors=ancestors or {},
        )

    def store_tree(self, files: Mapping[str, str]) -> Cid:
        """Store a source tree with these files, keyed by path, and return its CID."""
        root = self.directory / f"tree-{len(list(self.directory.glob('tree-*')))}"
        for name, text in files.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        pack_directory(root, self.directory / "packed.tar")
        return self.blobs.put_file(self.directory / "packed.tar")

    async def run_with_files(self, files: Mapping[str, str], steps: str, job: str = "") -> TaskResult:
        """Run a job that checks out these files and then runs these steps."""
        steps = "- uses: actions/checkout@v5\n" + steps.strip("\n")
        return await self.run(self.make_task(make_single_job_workflow(steps, job=job), source=self.store_tree(files)))

    async def run(self, task: StartTask, seconds: float = 20) -> TaskResult:
        """Run a task, writing its output to `log`."""
        with trio.fail_after(seconds):
            return await self.runner.run(task, self.log, self.reports.append, self.store)

    async def run_steps(self, steps: str, **statuses: Status) -> TaskResult:
        """Run a job with these steps, written as unindented YAML."""
        return await self.run(self.make_task(make_single_job_workflow(steps)))


def make_single_job_workflow(steps: str, head: str = "", job: str = "") -> str:
    """Return a workflow whose only job, `it`, has these steps. `head` and `job` add top-level and job-level keys."""
    top = f"on: push\n{head.strip()}\njobs:\n  it:\n    runs-on: any\n"
    return top + indent(job.strip("\n") + "\n", "    ") + "    steps:\n" + indent(steps.strip("\n"), "      ")


async def wait_for_number(path: Path) -> int:
    """Wait until a step has written a number to the file, and return the number."""
    file = trio.Path(path)
    with trio.fail_after(WAIT_S_MAX):
        # Polling is simpler than watching for writes by another process.
        while not await file.exists() or not (await file.read_text()).strip():  # noqa: ASYNC110
            await trio.sleep(0.01)
        return int(await file.read_text())


def is_alive(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


async def wait_for_exit(pid: int) -> None:
    with trio.fail_after(WAIT_S_MAX):
        while is_alive(pid):  # noqa: ASYNC110
            await trio.sleep(0.01)
