"""Runs a job for real, and then asks whether another one would reuse its result."""

import os
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Final
from unittest.mock import AsyncMock

import pytest

from coterie.actions.runner.jobs.job_outcome import JobOutcome
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.runner import LocalRunner
from coterie.actions.runner.runs.workflow_instance import RunValues, WorkflowInstance
from coterie.cluster.runs.reuse import TaskLookup
from coterie.node.peer.artifact_store import BlobArtifactStore
from coterie.node.ports.relay import TOKEN_PREFIX, JobToken
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie_protocols.clock.op_decoding import parse_op_untrusted
from coterie_protocols.clock.op_encoding import op_to_value
from coterie_protocols.clock.ops import Artifact, Cache, Done, RunId
from coterie_protocols.encoding import Cid, compute_event_cid
from coterie_protocols.errors import TryLater
from coterie_protocols.identity import SigningKey
from coterie_protocols.results import NeedResult
from coterie_protocols.scheduling.runs.reuse import Candidate
from coterie_protocols.stimuli import TaskResult
from coterie_protocols.workflow.blobs.document import encode_submission
from coterie_protocols.workflow.model import Submission
from coterie_protocols.workflow.planning.deferred_jobs import plan_call
from coterie_protocols.workflow.planning.plan import plan_workflow
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.runner_harness import (
    NO_SERVICES,
    RUN,
    SHORT_GRACE,
    RunnerHarness,
    get_wall_ms,
    make_single_job_workflow,
)

MAIN: Final = "refs/heads/main"
GIT: Final = RunMetadata(sha="a" * 40, ref="refs/pull/1/merge", repository="me/it", actor="ada", default_branch="main")
SETTINGS: Final = RunnerSettings(
    env=filter_environment(os.environ), grace=SHORT_GRACE, isolation=IsolationSettings("host")
)
CLAIM: Final = compute_event_cid(b"claim")


@dataclass(frozen=True)
class Inputs:
    """Everything that a job is started with."""

    workflow: str
    git: RunMetadata = GIT
    tree: str = "1"
    payload: dict[str, Any] = field(default_factory=lambda: {"number": 1, "labels": ["a"]})
    variables: dict[str, str] = field(default_factory=lambda: {"LEVEL": "1"})
    needs: dict[str, NeedResult] = field(default_factory=dict)
    artifacts: tuple[Artifact, ...] = ()
    caches: tuple[Cache, ...] = ()
    settings: RunnerSettings = SETTINGS
    is_enabled: bool = True
    is_run_tainted: bool = False
    reused_gate: str = ""
    source: Cid | None = None
    splits: dict[str, Any] = field(default_factory=dict)
    task: str = "it"

    def with_git(self, **entries: str) -> "Inputs":
        return replace(self, git=self.git | RunMetadata(**entries))

    def merged(self, **changes: Any) -> "Inputs":
        return replace(self.with_git(sha="b" * 40, ref=MAIN), **changes)


class Tokens:
    @asynccontextmanager
    async def issue(self, *_):
        async def forward(stream) -> None:
            await stream.send_all(b"HTTP/1.0 200 OK\r\n\r\n")

        yield JobToken(TOKEN_PREFIX + os.urandom(8).hex(), {}, "/nowhere", forward, has_forge=False)


class Machine(RunnerHarness):
    """Runs the job `it`. Every result is final at once."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, SETTINGS)
        self.results: list[tuple[Done, str]] = []
        self.receivers: tuple[Done, ...] = ()
        self.find_follower = AsyncMock(return_value="")

    async def _require(self, blobs, *_, **__) -> None:
        if not all(map(self.blobs.has, blobs)):
            raise TryLater("no reachable peer has it")

    async def start(self, inputs: Inputs) -> TaskResult:
        plan, files = plan_workflow("test.yml", inputs.workflow, event="push"), {"test.yml": inputs.workflow}
        submission = Submission(plan, "push", inputs.payload, {}, inputs.git, files, {"": inputs.variables})
        submission = replace(submission, splits=inputs.splits)
        task = self.make_task(inputs.workflow, inputs.task, needs=inputs.needs, source=inputs.source)
        task = replace(task, plan=self.blobs.put(encode_submission(submission)))
        finder: Any = SimpleNamespace(wall_ms=get_wall_ms, fetcher=SimpleNamespace(require=self._require))
        found = tuple(
            Candidate(done.run, done, done.reuse, ref == inputs.git.ref, "", self.receivers)
            for done, ref in self.results
        )
        gates = inputs.reused_gate, self.find_follower
        lookup = TaskLookup(
            inputs.is_enabled, "", inputs.tree, "", lambda: inputs.is_run_tainted, finder, task, "", found, *gates
        )
        services = replace(NO_SERVICES, tokens=Tokens(), find_earlier_results=lambda _: lookup)
        self.jobs.configure(inputs.settings)
        self.runner = LocalRunner(self.jobs, self.blobs, get_wall_ms, SigningKey(bytes(32)), services)
        self.store = BlobArtifactStore(self.blobs, RUN, lambda _: inputs.artifacts, lambda: inputs.caches)
        return await self.run(task, 60)

    async def provide(self, inputs: Inputs, status: str = "success") -> Done:
        result = await self.start(inputs)
        assert result.status == status, self.log.text
        done = Done(RunId(f"run{len(self.results)}"), "it", 1, CLAIM, result.status, result.outputs, None, 0, 0, "")
        store, times = self.store, {"started_ms": result.started_ms, "ended_ms": result.ended_ms}
        done = replace(done, artifacts=store.added_artifacts, caches=store.added_caches, steps=result.steps, **times)
        self.results.append((parse_op_untrusted(op_to_value(replace(done, reuse=result.reuse))), inputs.git.ref))
        return self.results[-1][0]

    async def explain(self, inputs: Inputs) -> str:
        """Return why a job is not reused, or `reused`. The job does not run."""
        started: list[object] = []

        async def pretend(request: object) -> JobOutcome:
            started.append(request)
            return JobOutcome("success")

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.jobs, "run", pretend)
            record = (await self.start(inputs)).reuse
        assert (record.state == "reused") != bool(started)
        return record.note or record.state


def build(steps: str, head: str = "", job: str = "") -> Inputs:
    return Inputs(make_single_job_workflow(steps, head, job))


def open_call(files: dict[str, str]) -> WorkflowInstance:
    """Return the workflow that the first job of the file `top` calls."""
    plan = plan_workflow("top", files["top"], event="push", files=files)
    top = WorkflowInstance(Submission(plan, "push", {}, {}, GIT | RunMetadata(ref=MAIN), files), RunValues())
    return WorkflowInstance(plan_call(top.submission, plan.jobs[0], {}), RunValues(), (top, plan.jobs[0]), "call / ")
