"""Runs the real repository service on a simulated machine. Only Git, HTTP, archives and threads are replaced."""

import itertools
import random
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar
from unittest.mock import patch

import httpx
import trio

from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.cluster.runs import submission
from coterie.cluster.runs.reruns import RerunPlanner
from coterie.cluster.runs.submission import Submitter
from coterie.cluster.secrets.given_values import GivenValues
from coterie.cluster.secrets.value_store import ValueStores
from coterie.cluster.triggers.automatic_runs import AutomaticSubmitter, TriggerLauncher
from coterie.cluster.triggers.launcher import WorkflowLauncher
from coterie.cluster.triggers.registry import WorkflowRegistry
from coterie.features.migration.audit import Auditor
from coterie.features.people.actions import PersonActions
from coterie.features.people.comment_commands import CommentCommands
from coterie.forge.events import pushes
from coterie.forge.repositories import commit_files, dispatch
from coterie.forge.repositories.commit_workflows import CommitWorkflows, RunStarter
from coterie.forge.repositories.git import GitRepository
from coterie.forge.sync import added_list
from coterie.forge.sync.mirrors import Mirrors
from coterie.forge.sync.service import RepositoryService, RepositorySettings
from coterie.node.peer.peer import Peer
from coterie.node.transfer.blob_fetcher import BlobFetcher
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.ops import RunId, TaskSpec
from coterie_protocols.effects import StartTask
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.authority.approval import APPROVAL_JOB
from coterie_protocols.workflow.planning.task_specs import format_placeholder_id
from simulation import runner
from simulation.delivery.forge import URL, Document
from simulation.delivery.git import Mirror
from simulation.machine import Machine
from simulation.swarm import Swarm
from support.local_singleton_tasks import LocalSingletonTasks

T = TypeVar("T")

POLL_INTERVAL_S: Final = 5.0
APPROVAL_TASK: Final = format_placeholder_id(APPROVAL_JOB)


class RepositoryDaemon:
    """The repository service of a machine, which restarts with it. Its mirror and `directory` persist."""

    def __init__(self, swarm: Swarm, machine: Machine, mirror: Mirror, directory: Path) -> None:
        self.machine, self.mirror = machine, mirror
        self.dispatched: list[RunId] = []
        self._swarm, self._directory = swarm, directory
        self.service: RepositoryService
        self._nursery: trio.Nursery | None = None
        machine.build_launcher, machine.companions = self._build_launcher, [self._run]

    def _build_launcher(self, peer: Peer, fetcher: BlobFetcher) -> TriggerLauncher:
        machine, directory, key = self.machine, self._directory, self.machine.settings.key
        values = ValueStores.in_directory(directory, machine.wall_ms)
        submitter = Submitter(peer.replica, machine.files, values, ActionSources(), directory / "called", key)
        registry = WorkflowRegistry(peer.node, machine.files, fetcher, submitter, self._copy_blobs)
        automatic = AutomaticSubmitter(peer.node, self._copy_blobs)
        starter = RunStarter(peer.node, registry, automatic, machine.files, directory / "commits")
        settings = RepositorySettings(directory, POLL_INTERVAL_S)
        self.given = GivenValues(peer.node, key)
        service = self.service = RepositoryService(
            settings, starter, fetcher, LocalSingletonTasks(), self.given, environment={}
        )
        planner = RerunPlanner(key, peer.replica, machine.files, fetcher, values, submitter)
        self.people = PersonActions(peer.node, service, planner)
        service.audit_added = Auditor(service.added_poller).audit_added
        service.sync.serve_comments = CommentCommands(self.people).serve
        transport = httpx.MockTransport(partial(self.mirror.forge.handle_request, machine.name))
        service.clients.http = httpx.AsyncClient(transport=transport, trust_env=False)
        prepare = WorkflowLauncher(machine.files, key).prepare
        return TriggerLauncher(automatic, fetcher, prepare, service.refresher.refresh)

    async def _run(self, peer: Peer) -> None:
        async with trio.open_nursery() as self._nursery:
            try:
                await self.service.run()
            finally:
                self._nursery = None  # a nursery refuses new tasks before it has finished closing

    async def add_repository(self) -> None:
        """Do what `coterie repository add` does."""
        await self.service.add(URL, "", "token", None)

    def deliver(self, payload: Document) -> None:
        """Deliver a webhook, unless the machine is down."""
        if self._nursery is not None:
            self._nursery.start_soon(self.service.handle_delivery, payload)

    def dispatch(self, ref: str, request: str) -> None:
        """Dispatch the workflow `manual`, unless the machine is down."""
        if self._nursery is not None:
            self._nursery.start_soon(self._dispatch, ref, request)

    async def _dispatch(self, ref: str, request: str) -> None:
        for repository in self.machine.replica.coterie.repositories:
            with suppress(UserError):  # the user is told that nothing has started
                path, inputs = ".github/workflows/manual.yml", {"request": request}
                self.dispatched.append(await self.service.dispatcher.dispatch(repository.id, path, ref, inputs))

    async def _copy_blobs(self, blobs: Sequence[Cid]) -> None:
        await trio.sleep(0.02)
        for other in list_reachable(self._swarm, self.machine)[:1]:
            for blob in filter(self.machine.files.has, blobs):
                other.files.put(self.machine.files.read_bytes(blob))


def list_reachable(swarm: Swarm, machine: Machine) -> list[Machine]:
    """Return the other machines that would answer a message now."""
    connected = machine.network.connected() if machine.network else frozenset()
    return [
        other
        for other in swarm.machines.values()
        if other.peer_id in connected
        and other.network is not None
        and other.network.up
        and not other.network.is_frozen
        and not swarm.medium.weather.severed(machine.name, other.name, swarm.medium.now())
    ]


@contextmanager
def replace_edges(mirrors: Mapping[str, Mirror], seed: int) -> Generator[None]:
    """Replace what the service does outside of trio's scheduler. A machine's directory must have its name."""

    async def fetch(
        owner: Mirrors, _repository: Any, _host: Any, _token: Any, refspecs: Sequence[str]
    ) -> GitRepository:
        return await mirrors[owner.directory.parent.name].fetch(refspecs)

    async def archive(workflows: CommitWorkflows, commit: str, ref: str, *_use: str) -> Cid:
        await trio.lowlevel.checkpoint()
        return workflows.starter.blobs.put(f"{ref} {commit}".encode())

    async def run_inline(function: Callable[..., T], *arguments: Any, **_options: Any) -> T:
        await trio.lowlevel.checkpoint()
        return function(*arguments)

    def expand_approval(_: random.Random, start: StartTask) -> tuple[TaskSpec, ...]:
        return (TaskSpec(APPROVAL_JOB, APPROVAL_JOB, (), ()),) if start.task == APPROVAL_TASK else ()

    with ExitStack() as stack:
        for owner, name, replacement in (
            (Mirrors, "fetch_record", fetch),
            (CommitWorkflows, "_archive_commit", archive),
            (commit_files, "_blob_texts", BoundedCache(max_weight=commit_files.CACHED_CHARS_MAX)),
            (pushes, "_commit_texts", BoundedCache(max_weight=pushes.CACHED_CHARS_MAX)),
            (trio.to_thread, "run_sync", run_inline),
            (added_list, "write_file_durably", Path.write_bytes),
            (runner, "expand_task", expand_approval),
            (dispatch, "generate_nonce", map(str, itertools.count()).__next__),
            (submission, "_generate_placeholder_run_id", map(str, itertools.count()).__next__),
        ):
            stack.enter_context(patch.object(owner, name, replacement))
        stack.callback(random.setstate, random.getstate())
        random.seed(seed)  # the jitter of HTTP retries
        yield
