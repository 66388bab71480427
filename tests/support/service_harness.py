"""A peer with its service, for testing user-visible behavior."""

import os
from functools import cached_property
from pathlib import Path

import trio

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.jobs.job_runner import JobRunner
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.actions.runner.output.logs import FileLogs
from coterie.actions.runner.runner import LocalRunner
from coterie.cluster.daemon_service import DaemonService
from coterie.cluster.requests import SubmitRequest, TriggerRequest
from coterie.cluster.runs.splitter import Splitter
from coterie.cluster.runs.submission import Submitter
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.triggers.manual_triggers import ManualTriggers
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.cluster.views import RunView
from coterie.node.store.blobs import BlobStore
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.system.wall_clock import unix_ms
from coterie_protocols.scheduling.settings import SchedulerSettings
from coterie_protocols.sync.messages import VERSION
from protocols.builders import EventBuilder, key
from support.peer_harness import PeerHarness
from support.runner_harness import NO_SERVICES

OTHER = key(2).peer_id
WORKFLOW_TEXT = """
name: ci
on: {workflow_dispatch: {inputs: {target: {type: choice, options: [test, prod], default: test}}}, push: {}}
jobs:
  build: {runs-on: ubuntu-latest, steps: [{run: make}]}
  test:
    needs: build
    runs-on: ubuntu-latest
    strategy: {matrix: {os: [a, b]}}
    steps: [{run: make test}]
"""
REQUEST = SubmitRequest("ci.yml", WORKFLOW_TEXT, "push")
INVALID_WORKFLOW_TEXT = "on: push\njobs: {build: {steps: 7}}\n"


class ServiceHarness:
    """A peer with its service. Blobs and logs are stored in real files."""

    def __init__(
        self,
        tmp_path: Path,
        author: EventBuilder | None = None,
        number: int = 1,
        slots: int = 1,
        labels: tuple[str, ...] = ("ubuntu-latest",),
        version: int = VERSION,
        runs_steps: bool = False,
    ) -> None:
        """With `runs_steps`, jobs are really executed, without a sandbox."""
        blobs = BlobStore(tmp_path / "blobs", 10_000_000)
        logs = FileLogs(tmp_path / "logs", 1_000_000, unix_ms)
        self.jobs, runner, scheduler = None, None, None
        if runs_steps:
            settings = RunnerSettings("home", env=filter_environment(os.environ), isolation=IsolationSettings("host"))
            self.jobs = JobRunner(tmp_path / "work", settings)
            runner = LocalRunner(self.jobs, blobs, unix_ms, key(number), NO_SERVICES)
            scheduler = SchedulerSettings(frozenset(labels), slots, settle_s=0, group_settle_s=0)
        self.peer_harness = PeerHarness(
            author,
            number,
            slots=slots,
            labels=labels,
            scheduler=scheduler,
            blobs=blobs,
            logs=logs,
            runner=runner,
            version=version,
        )
        self.blobs, self.logs, self.stopping = blobs, logs, trio.Event()
        secret_store = ValueStores.in_directory(tmp_path, unix_ms)
        replica, own_key = self.peer_harness.replica, self.peer_harness.key
        splitter = Splitter(replica, blobs, self.peer_harness.blob_fetcher)
        self.submitter = Submitter(
            replica, blobs, secret_store, ActionSources(), tmp_path / "called", own_key, splitter=splitter
        )
        self.service = DaemonService(
            key=self.peer_harness.key,
            name="home",
            data_dir=tmp_path,
            peer=self.peer_harness.peer,
            store=self.peer_harness.store,
            network=self.peer_harness.network,
            blobs=blobs,
            local_logs=logs,
            blob_fetcher=self.peer_harness.blob_fetcher,
            values=secret_store,
            submitter=self.submitter,
            stopping=self.stopping,
            started_at=0.0,
        )

    @cached_property
    def registry(self) -> WorkflowRegistry:
        member = self.peer_harness
        return WorkflowRegistry(member.peer.node, self.blobs, member.blob_fetcher, self.submitter, self.copy_blobs)

    async def copy_blobs(self, blobs) -> None:
        """There is no other member to copy them to."""

    async def trigger(self, request: TriggerRequest, dispatcher=None):
        """Send an event to the registered workflows. Only those of polled repositories need a `dispatcher`."""
        member = self.peer_harness
        manual = ManualTriggers(member.peer.node, self.registry, self.blobs, member.key, dispatcher)
        return await manual.trigger(request)

    async def read_log(
        self, run: str, job: str, attempt: int | None = None, offset: int = 0, follow: bool = False
    ) -> bytes:
        async with self.service.open_log(run, job, attempt, offset, follow) as chunks:
            return b"".join([chunk async for chunk in chunks])

    async def wait_for_status(self, run: str, status: str) -> RunView:
        """Wait until the run has this status, and return it."""
        with self.service.watch_changes() as changes:
            while (view := self.service.run(run)).status != status:
                await anext(changes)
            return view


def make_two_member_harness(tmp_path: Path, slots: int = 0) -> tuple[EventBuilder, ServiceHarness]:
    """Return the history of a two-member coterie and a harness for its founder, which has no slots by default."""
    author = EventBuilder()
    author.join(2)
    return author, ServiceHarness(tmp_path, author, slots=slots)
