"""A member whose repositories are polled on demand."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

from coterie.cluster.secrets.given_values import GivenValues
from coterie.cluster.triggers.automatic_runs import AutomaticSubmitter
from coterie.features.migration.audit import Auditor
from coterie.features.people.actions import PersonActions
from coterie.features.people.comment_commands import CommentCommands
from coterie.forge.repositories.commit_workflows import RunStarter
from coterie.forge.sync.lister import ListRepositories
from coterie.forge.sync.service import RepositoryService, RepositorySettings
from coterie_protocols.clock.ops import Submit
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.blobs.document import decode_submission_untrusted
from coterie_protocols.workflow.model import Submission
from simulation.launcher import do_nothing
from support.local_singleton_tasks import LocalSingletonTasks
from support.service_harness import ServiceHarness

WORKFLOWS_DIR = ".github/workflows"
JOBS = "jobs: {a: {runs-on: nowhere, steps: [{run: make}]}}\n"


class RepositoryHarness:
    """A member with a `RepositoryService`. No machine has the label in JOBS, so runs stay queued."""

    def __init__(
        self,
        tmp_path: Path,
        environment: Mapping[str, str] | None = None,
        lister: ListRepositories | None = None,
        node: ServiceHarness | None = None,
        copy_blobs=do_nothing,
        **settings: Any,
    ) -> None:
        self.tmp_path, self.node = tmp_path, node or ServiceHarness(tmp_path / "node", version=VERSION)
        self.environment, self._lister = dict(environment or {}), lister
        member = self.node.peer_harness
        self.peer, self.replica = member.peer, member.replica
        self.registry, self._copy_blobs = self.node.registry, copy_blobs
        self._settings = RepositorySettings(tmp_path, 0.05, forge_lag_s=0)
        self._services: list[RepositoryService] = []
        self.restart(**settings)

    @asynccontextmanager
    async def start(self) -> AsyncGenerator[None]:
        async with self.node.peer_harness.start():
            try:
                yield
            finally:
                for service in self._services:
                    await service.clients.aclose()

    def restart(self, **settings: Any) -> None:
        """Replace the service with one that knows only what is in the clock and on disk."""
        self._settings = replace(self._settings, **settings)
        fetcher = self.node.peer_harness.blob_fetcher
        automatic = AutomaticSubmitter(self.peer.node, self._copy_blobs)
        starter = RunStarter(self.peer.node, self.registry, automatic, self.node.blobs, self.tmp_path / "commits")
        self.given = GivenValues(self.peer.node, self.node.peer_harness.key)
        self.service = RepositoryService(
            self._settings, starter, fetcher, LocalSingletonTasks(), self.given, self._lister, self.environment
        )
        self.people = PersonActions(self.peer.node, self.service, self.node.service.rerun_planner)
        self.auditor = Auditor(self.service.added_poller)
        self.service.audit_added = self.auditor.audit_added
        self.service.sync.serve_comments = CommentCommands(self.people).serve
        self._services.append(self.service)

    async def poll(self) -> None:
        """Poll every watched, added and discovered repository once."""
        await self.service.watcher.poll_all()
        poller = self.service.added_poller
        for batch in poller.group_into_batches(await poller.list_targets()):
            await poller.poll(batch)
        for owner_poller in self.service.owner_pollers:
            await owner_poller.poll()

    async def trigger(self, request):
        return await self.node.trigger(request, self.service.dispatcher)

    def list_submits(self) -> list[Submit]:
        return [run.submission.op for run in self.replica.state.runs if run.submission]

    def list_plans(self) -> list[Submission]:
        return [decode_submission_untrusted(self.node.blobs.read_bytes(op.plan)) for op in self.list_submits()]

    def list_registered(self) -> dict[str, tuple[str, ...]]:
        """Return the cron expressions of each registered workflow."""
        views = self.registry.list_registrations()
        return {view.name: tuple(schedule.cron for schedule in view.schedules) for view in views}
