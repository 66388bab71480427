"""`P2PWorkflowDiscoveryService`: tagged workflows in an owner's repositories become tasks for workers."""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from coterie.forge.api import http_client
from coterie.forge.hosts import read_owner
from coterie.forge.limits import FLOOR
from coterie.forge.survey import Survey, Surveyed, own_account
from coterie.p2p.scheduler import P2PTask, P2PWorkflowScheduler
from coterie.system.wall_clock import unix_ms

INTERVAL_S: Final = 300.0

Stats = dict[str, Any]


@dataclass(frozen=True, slots=True)
class WorkflowDiscovery:
    """A workflow that may run peer to peer. `workflow_id` is that of its present content."""

    owner: str
    repo: str
    workflow_id: str
    workflow_name: str
    workflow_path: str
    tags: list[str]
    created_at: float = field(default_factory=lambda: unix_ms() / 1000)


class P2PWorkflowDiscoveryService:
    """Looks at the repositories of `owner`, else those of the token's, every `poll_interval` seconds.

    What it finds is submitted once to the `scheduler`, whose workers carry it out. Members run it by themselves where
    the setting `github` names the owner, and `allow` in the setting `policy` the repository.
    """

    def __init__(
        self,
        owner: str | None = None,
        poll_interval: float = INTERVAL_S,
        scheduler: P2PWorkflowScheduler | None = None,
    ) -> None:
        self.owner = owner
        self.poll_interval = poll_interval
        self.scheduler = scheduler or P2PWorkflowScheduler("discovery")
        self._running: tuple[trio.lowlevel.TrioToken, trio.CancelScope] | None = None

    def discover_workflows(self) -> list[WorkflowDiscovery]:
        """All that is there now. Raises UserError where the host can't be asked."""
        return trio.run(self._once, _discoveries)

    def discover_workflows_in_repo(self, owner: str, repo: str) -> list[WorkflowDiscovery]:
        """Those of one repository."""
        found = P2PWorkflowDiscoveryService(owner, scheduler=self.scheduler).discover_workflows()
        return [each for each in found if each.repo == repo]

    def submit_workflow_to_scheduler(self, discovery: WorkflowDiscovery) -> bool:
        """Makes a task of a workflow; False where it is one already."""
        name = f"{discovery.owner}/{discovery.repo}: {discovery.workflow_name}"
        task = P2PTask(discovery.workflow_id, discovery.workflow_id, name, list(discovery.tags))
        return self.scheduler.submit_task(task)

    def run_discovery_cycle(self) -> Stats:
        """Looks once: `discovered`, `submitted`, the `scheduler`'s status and the `timestamp`. Raises UserError."""
        return trio.run(self._once, self._submitted)

    def start(self, tell: Callable[[Stats], None] | None = None) -> None:
        """Looks again and again until `stop`, and tells what came of each look. An owner that can't be asked now is
        asked again; its `problem` is told."""
        try:
            trio.run(self._watch, tell or (lambda stats: None))
        finally:
            self._running = None

    def stop(self) -> None:
        """Ends `start` at once, from any thread."""
        if self._running is not None:
            token, scope = self._running
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(scope.cancel)

    def own_name(self) -> str:
        """The owner, or whoever the token is of. Raises UserError without one."""
        return self.owner or trio.run(self._own_name)

    async def _own_name(self) -> str:
        async with http_client() as http:
            return str(await own_account(os.environ, http))

    async def _once(self, result: Callable[[Survey], Any]) -> Any:
        async with http_client() as http:
            survey = await self._survey(http)
            await survey.look()
            for account in survey.accounts:
                if account.problem is not None:
                    raise account.problem
            return result(survey)

    async def _watch(self, tell: Callable[[Stats], None]) -> None:
        scope = trio.CancelScope()
        self._running = trio.lowlevel.current_trio_token(), scope
        with scope:
            await self._look_for_ever(tell)

    async def _look_for_ever(self, tell: Callable[[Stats], None]) -> None:
        async with http_client() as http:
            survey = await self._survey(http, FLOOR)
            while True:
                await survey.look()
                problems = [account.problem.message for account in survey.accounts if account.problem]
                tell({**self._submitted(survey), "problem": "; ".join(problems)})
                await trio.sleep(self.poll_interval)

    async def _survey(self, http: Any, floor: float = 0.0) -> Survey:
        owner = read_owner(self.owner, os.environ) if self.owner else await own_account(os.environ, http)
        return Survey([owner], (), os.environ, http, floor=floor)

    def _submitted(self, survey: Survey) -> Stats:
        found = _discoveries(survey)
        return {
            "discovered": len(found),
            "submitted": sum(map(self.submit_workflow_to_scheduler, found)),
            "scheduler": self.scheduler.get_status(),
            "timestamp": unix_ms() / 1000,
        }


def _discoveries(survey: Survey) -> list[WorkflowDiscovery]:
    return [_discovery(each) for each in survey.workflows if each.workflow.tags.route != "github"]


def _discovery(found: Surveyed) -> WorkflowDiscovery:
    owner, repo = found.repository.split("/")[-2:]
    workflow = found.workflow
    return WorkflowDiscovery(
        owner=owner,
        repo=repo,
        workflow_id=f"{found.repository}/{workflow.path}@{workflow.oid[:12]}",
        workflow_name=workflow.tags.name or workflow.path.rpartition("/")[2],
        workflow_path=workflow.path,
        tags=list(workflow.tags.names()),
    )
