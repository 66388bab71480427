"""`P2PWorkflowDiscoveryService`: run the tagged workflows in an owner's repositories."""

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Any, Final

import trio

from coterie.forge.client.api import http_client
from coterie.forge.client.rate_limits import RESERVED_FRACTION
from coterie.forge.discovery.survey import Survey, SurveyedWorkflow, fetch_token_owner
from coterie.forge.hosts import parse_owner
from coterie.p2p.discovered_runs import RunOutcome, start_run
from coterie.p2p.discovered_runs import WorkflowDiscovery as WorkflowDiscovery
from coterie.p2p.scheduler import P2PTask, P2PWorkflowScheduler
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import InvalidWorkflow, UserError
from coterie_protocols.workflow.syntax.tags import read_tags_untrusted

INTERVAL_S: Final = 300.0

Stats = dict[str, Any]


class P2PWorkflowDiscoveryService:
    """Poller that scans the repositories of `owner` (default: the token's account) every `poll_interval` seconds.

    Each version of a workflow is submitted once. The coterie runs it if `allow` in the daemon's `policy` setting lists
    the repository. Otherwise it becomes a task of `scheduler`, for your workers.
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
        self.denied: frozenset[str] = frozenset()
        """The IDs of the workflows in the latest cycle that the daemon's policy does not allow."""
        self._invalid: dict[str, str] = {}
        self._running: tuple[trio.lowlevel.TrioToken, trio.CancelScope] | None = None

    def discover_workflows(self) -> list[WorkflowDiscovery]:
        """Return all eligible workflows. Raise UserError if the forge cannot be queried."""
        return trio.run(self._scan_once)

    def discover_workflows_in_repo(self, owner: str, repo: str) -> list[WorkflowDiscovery]:
        """Return the eligible workflows of one repository."""
        discoveries = P2PWorkflowDiscoveryService(owner, scheduler=self.scheduler).discover_workflows()
        return [discovery for discovery in discoveries if discovery.repo == repo]

    def _parse_workflow_tags(self, workflow_content: str) -> list[str]:
        """Return the known tags in a workflow's text, sorted. Scripts call this method despite its name."""
        return list(read_tags_untrusted(workflow_content).list_names())

    def submit_workflow_to_scheduler(self, discovery: WorkflowDiscovery) -> bool:
        """Run a workflow, or submit it as a task. Return False if it was already submitted.

        Raise UserError if the workflow is allowed but cannot start.
        """
        with ThreadPoolExecutor(1) as thread:  # the caller may be inside an event loop
            outcome = thread.submit(trio.run, start_run, self.scheduler.client, discovery).result()
        return self._update_task(discovery, outcome)

    def _update_task(self, discovery: WorkflowDiscovery, outcome: RunOutcome) -> bool:
        """Submit a task unless the workflow has a run, and return whether the run or the task is new."""
        if outcome == "started":  # the repository may have been allowed since an earlier cycle
            self.scheduler.withdraw_task(discovery.workflow_id)
        if outcome in ("started", "started earlier"):
            return outcome == "started"
        name = f"{discovery.owner}/{discovery.repo}: {discovery.workflow_name}"
        task = P2PTask(discovery.workflow_id, discovery.workflow_id, name, list(discovery.tags))
        return self.scheduler.submit_task(task)

    def run_discovery_cycle(self) -> Stats:
        """Poll once and return `discovered`, `submitted`, `started`, `denied`, `problem`, `scheduler` and `timestamp`.

        `submitted` counts new runs and tasks, and `started` only the runs. `problem` describes the allowed workflows
        that could not start. Raise UserError if the forge cannot be queried.
        """
        return trio.run(self._submit_all, self.discover_workflows())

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

    async def _scan_once(self) -> list[WorkflowDiscovery]:
        async with http_client() as http:
            survey = await self._create_survey(http)
            await survey.scan()
            for account in survey.accounts:
                if account.problem is not None:
                    raise account.problem
            return _list_discoveries(survey)

    async def _watch(self, on_cycle: Callable[[Stats], None]) -> None:
        scope = trio.CancelScope()
        self._running = trio.lowlevel.current_trio_token(), scope
        with scope:
            await self.poll_forever(on_cycle)

    async def poll_forever(self, on_cycle: Callable[[Stats], None]) -> None:
        """Like `start`, but run in the caller's trio event loop until cancelled."""
        async with http_client() as http:
            survey = await self._create_survey(http, RESERVED_FRACTION)
            while True:
                await survey.scan()
                problems = [account.problem.message for account in survey.accounts if account.problem]
                stats = await self._submit_all(_list_discoveries(survey))
                on_cycle({**stats, "problem": "; ".join(filter(None, (*problems, stats["problem"])))})
                await trio.sleep(self.poll_interval)

    async def _create_survey(self, http: Any, floor: float = 0.0) -> Survey:
        owner = parse_owner(self.owner, os.environ) if self.owner else await fetch_token_owner(os.environ, http)
        return Survey([owner], (), os.environ, http, reserved_fraction=floor)

    async def _submit_all(self, discoveries: list[WorkflowDiscovery]) -> Stats:
        outcomes: dict[str, RunOutcome] = {}
        invalid: dict[str, str] = {}
        problems: list[str] = []
        submitted = 0
        for discovery in discoveries:
            id = discovery.workflow_id
            if id in self._invalid:  # cloning the repository again would not help
                invalid[id] = self._invalid[id]
                continue
            if self.scheduler.is_task_taken(id):
                continue
            try:
                outcomes[id] = await start_run(self.scheduler.client, discovery)
            except UserError as error:
                if error.exit_code == InvalidWorkflow.exit_code:
                    invalid[id] = f"{id}: {error.message}"
                else:
                    problems.append(f"{id}: {error.message}")
            else:
                submitted += self._update_task(discovery, outcomes[id])
        self._invalid = invalid
        self.denied = frozenset(id for id, outcome in outcomes.items() if outcome == "not allowed")
        return {
            "discovered": len(discoveries),
            "submitted": submitted,
            "started": list(outcomes.values()).count("started"),
            "denied": len(self.denied),
            "problem": "; ".join((*problems, *invalid.values())),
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
        host=surveyed.account.scanner.api.host if surveyed.account.scanner else None,
        branch=surveyed.branch,
    )
