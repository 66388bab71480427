"""Runs a workflow whose jobs pause, and gives tests a client for each pause."""

import math
import os
from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Literal

import trio

from coterie.actions.runner.jobs.contexts import JobAttempt
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.output.step_records import StepResult
from coterie.actions.runner.runs.workflow_instance import MatrixJob, RunValues, WorkflowInstance
from coterie.actions.runner.runs.workflow_run import RunExecutionRequest, WorkflowRun
from coterie.app.local.local_artifact_store import LocalArtifactStore
from coterie.client.debugging import DebugClient
from coterie.formats.debug_protocol import Data, DebugChannel, Request, touches_job
from coterie.node.ports.debugger import PausedJob, PauseRules
from coterie.sandbox.isolation.isolation import IsolationSettings, Level
from coterie.source.tree import pack_for_run
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.runner_harness import CLAIM, RUN, SHORT_GRACE, WAIT_S_MAX, MemoryLog

SECRET = "hunter2-secret"
ON_FAILURE = PauseRules(limit_s=600)


class DebugHarness:
    """The debugger and the observer of one run. `tree` is its source tree, which has the workflow as `ci.yml`."""

    def __init__(self, directory: Path, rules: PauseRules) -> None:
        self.tree = directory / "tree"
        self.store = LocalArtifactStore(directory / "run", directory / "caches")
        self.rules = rules
        self.is_touched = False
        self.log = MemoryLog()
        self.steps: list[StepResult] = []
        self.statuses: dict[str, str] = {}
        self.pause_count = 0
        self.admitted: list[Request] = []
        self.job_finished = trio.Event()
        self.latest_pause: PausedJob
        self.run: WorkflowRun
        self._send_pause, self._pauses = trio.open_memory_channel[PausedJob](math.inf)

    async def wait_for_pause(self) -> DebugClient:
        return DebugClient(partial(self.connect, await self._pauses.receive()))

    @asynccontextmanager
    async def connect(self, job: PausedJob) -> AsyncGenerator[trio.abc.Stream]:
        async def serve() -> None:
            async with theirs:
                await job.serve(theirs, self._admit)

        ours, theirs = map(trio.SocketStream, trio.socket.socketpair())
        async with trio.open_nursery() as nursery, ours:
            nursery.start_soon(serve)
            yield ours

    def _admit(self, request: Request) -> None:
        self.is_touched |= touches_job(request)
        self.admitted.append(request)

    def on_paused(self, job: PausedJob) -> None:
        self.pause_count += 1
        self.latest_pause = job
        self._send_pause.send_nowait(job)

    def on_resumed(self, job: PausedJob) -> None: ...
    def on_job_started(self, job: MatrixJob) -> None: ...
    def on_step_started(self, job: MatrixJob, title: str, depth: int) -> None: ...

    def open_log(self, job: MatrixJob) -> MemoryLog:
        return self.log

    def on_step_finished(self, job: MatrixJob, result: StepResult) -> None:
        self.steps.append(result)

    def on_job_finished(self, job: MatrixJob) -> None:
        self.statuses[job.id] = job.outcome.status
        self.job_finished.set()


@asynccontextmanager
async def debug_workflow(
    directory: Path,
    workflow: str,
    files: Mapping[str, str] | None = None,
    rules: PauseRules = ON_FAILURE,
    level: Level | Literal["auto"] = "host",
    timeout_s: float = WAIT_S_MAX,
) -> AsyncGenerator[DebugHarness]:
    """Start the workflow, with the secret TOKEN, and wait for it to finish when the context exits."""
    harness = DebugHarness(directory, rules)
    for name, text in {"ci.yml": workflow, **(files or {})}.items():
        (harness.tree / name).parent.mkdir(parents=True, exist_ok=True)
        (harness.tree / name).write_text(text)
    pack_for_run(harness.tree, directory / "source.tar", [workflow], for_others=False)
    plan = plan_workflow("ci.yml", workflow, event="push")
    submission = Submission(
        plan, "push", {}, {}, RunMetadata(repository="me/it", ref="refs/heads/main"), {"ci.yml": workflow}
    )
    instance = WorkflowInstance(submission, RunValues({"": {"TOKEN": SECRET}}))
    request = RunExecutionRequest(
        JobAttempt(RUN, "run", 1, CLAIM), instance, directory / "source.tar", harness.store, debugger=harness
    )
    settings = RunnerSettings(env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=IsolationSettings(level))
    harness.run = WorkflowRun(request, JobRunner(directory / "work", settings), harness)
    with trio.fail_after(timeout_s):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(harness.run.run)
            yield harness


async def run_script(client: DebugClient, script: str, masked: bool = False) -> tuple[int, str]:
    """Run a script in the job, and return its exit code and all of its output."""
    output = bytearray()
    code = await client.run_command(("sh", "-c", script), output.extend, output.extend, masked=masked)
    return code, output.decode()


async def read_until(channel: DebugChannel, expected: str) -> bytes:
    """Return a shell's output up to the frame that completes `expected`."""
    output = b""
    while expected.encode() not in output:
        output += (await channel.expect(Data)).content
    return output
