"""`P2PWorkflowDiscoveryService`: submit tagged workflows from an owner's repositories as worker tasks."""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import trio

from coterie.forge.api import http_client
from coterie.forge.hosts import parse_owner
from coterie.forge.rate_limits import RESERVED_FRACTION
from coterie.forge.survey import Survey, SurveyedWorkflow, fetch_token_owner
from coterie.p2p.scheduler import P2PTask, P2PWorkflowScheduler
from coterie.system.wall_clock import unix_ms

INTERVAL_S: Final = 300.0

Stats = dict[str, Any]


@dataclass(frozen=True, slots=True)
class WorkflowDiscovery:
    """A workflow that is eligible to run peer to peer. `workflow_id` changes with the file's content."""

    owner: str
    repo: str
    workflow_id: str
    workflow_name: str
    workflow_path: str
    tags: list[str]
    created_at: float = field(default_factory=lambda: unix_ms() / 1000)


class P2PWorkflowDiscoveryService:
    """Poller that scans the repositories of `owner` (default: the token's account) every `poll_interval` seconds.

    Each workflow is submitted once to `scheduler`, whose workers execute it. Members run it automatically if the
    `github` setting lists the owner and `allow` in the `policy` setting lists the repository.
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
        """Return all eligible workflows. Raise UserError if the forge cannot be queried."""
        return trio.run(self._scan_once, _list_discoveries)

    def discover_workflows_in_repo(self, owner: str, repo: str) -> list[WorkflowDiscovery]:
        """Return the eligible workflows of one repository."""
        discoveries = P2PWorkflowDiscoveryService(owner, scheduler=self.scheduler).discover_workflows()
        return [discovery for discovery in discoveries if discovery.repo == repo]

    def submit_workflow_to_scheduler(self, discovery: WorkflowDiscovery) -> bool:
        """Submit a workflow as a task. Return False if it was already submitted."""
        name = f"{discovery.owner}/{discovery.repo}: {discovery.workflow_name}"
        task = P2PTask(discovery.workflow_id, discovery.workflow_id, name, list(discovery.tags))
        return self.scheduler.submit_task(task)

    def run_discovery_cycle(self) -> Stats:
        """Poll once and return `discovered`, `submitted`, `scheduler` (its status) and `timestamp`.

        Raise UserError if the forge cannot be queried.
        """
        return trio.run(self._scan_once, self._submit_discoveries)

    def start(self, tell: Callable[[Stats], None] | None = None) -> None:
        """Poll until `stop` is called, passing the statistics of each cycle to `tell`.

        A failed query is reported under the `problem` key and retried in the next cycle.
        """
        try:
            trio.run(self._watch, tell or (lambda stats: None))
        finally:
            self._running = None

    def stop(self) -> None:
        """Make `start` return immediately. Safe to call from any thread."""
        if self._running is not None:
            token, scope = self._running
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(scope.cancel)

    def own_name(self) -> str:
        """Return the owner, or else the token's account name. Raise UserError if there is neither."""
        return self.owner or trio.run(self._fetch_account_name)

    async def _fetch_account_name(self) -> str:
        async with http_client() as http:
            return str(await fetch_token_owner(os.environ, http))

    async def _scan_once(self, build_result: Callable[[Survey], Any]) -> Any:
        async with http_client() as http:
            survey = await self._create_survey(http)
            await survey.scan()
            for account in survey.accounts:
                if account.problem is not None:
                    raise account.problem
            return build_result(survey)

    async def _watch(self, on_cycle: Callable[[Stats], None]) -> None:
        scope = trio.CancelScope()
        self._running = trio.lowlevel.current_trio_token(), scope
        with scope:
            await self._poll_forever(on_cycle)

    async def _poll_forever(self, on_cycle: Callable[[Stats], None]) -> None:
        async with http_client() as http:
            survey = await self._create_survey(http, RESERVED_FRACTION)
            while True:
                await survey.scan()
                problems = [account.problem.message for account in survey.accounts if account.problem]
                on_cycle({**self._submit_discoveries(survey), "problem": "; ".join(problems)})
                await trio.sleep(self.poll_interval)

    async def _create_survey(self, http: Any, floor: float = 0.0) -> Survey:
        owner = parse_owner(self.owner, os.environ) if self.owner else await fetch_token_owner(os.environ, http)
        return Survey([owner], (), os.environ, http, reserved_fraction=floor)

    def _submit_discoveries(self, survey: Survey) -> Stats:
        discoveries = _list_discoveries(survey)
        return {
            "discovered": len(discoveries),
            "submitted": sum(map(self.submit_workflow_to_scheduler, discoveries)),
            "scheduler": self.scheduler.get_status(),
            "timestamp": unix_ms() / 1000,
        }


def _list_discoveries(survey: Survey) -> list[WorkflowDiscovery]:
    return [_to_discovery(surveyed) for surveyed in survey.workflows if surveyed.workflow.tags.route != "github"]


def _to_discovery(surveyed: SurveyedWorkflow) -> WorkflowDiscovery:
    owner, repo = surveyed.repository.split("/")[-2:]
    workflow = surveyed.workflow
    return WorkflowDiscovery(
        owner=owner,
        repo=repo,
        workflow_id=f"{surveyed.repository}/{workflow.path}@{workflow.oid[:12]}",
        workflow_name=workflow.tags.name or workflow.path.rpartition("/")[2],
        workflow_path=workflow.path,
        tags=list(workflow.tags.list_names()),
    )
