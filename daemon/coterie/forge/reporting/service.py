"""The daemon component that reports commit statuses."""

import os
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import structlog
import trio

from coterie.cluster.interface import RunViews
from coterie.cluster.singleton_tasks import SingletonTasks
from coterie.forge.client.api import http_client
from coterie.forge.client.write_budget import WriteBudgets
from coterie.forge.credentials.app_key import AppKey
from coterie.forge.hosts import parse_owner
from coterie.forge.reporting.accounts import ReportingAccounts
from coterie.forge.reporting.commit_runs import Commit
from coterie.forge.reporting.duties import Duty, OwnerDuty, RepositoryDuty
from coterie.forge.reporting.problems import publish_report_problems
from coterie.forge.reporting.reporter import (
    IDLE_INTERVAL_S,
    CommentUpdater,
    CommitReporter,
    GetSender,
    announce_presence,
)
from coterie.forge.reporting.senders import ReportSender
from coterie.forge.reporting.settled import SettledFile
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.sync.added_poller import read_pollers
from coterie.node.interface import Node
from coterie.system.error_boundaries import keep_running
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.errors import UserError
from coterie_protocols.scheduling.repositories import Repository

REPOSITORY_CHECK_S: Final = 2.0
"""The shortest interval at which the service looks for added and removed repositories."""

log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class ReportingSettings:
    """The reporting settings. `owners` are as written by the user. `app` is set to report as a GitHub App."""

    owners: tuple[str, ...]
    app: AppKey | None
    has_comments: bool = True


@dataclass(slots=True)
class CommitReportingService:
    """Runs one reporter per configured owner and per added repository.

    Each has a separate election, because members may have access to different repositories.
    """

    settings: ReportingSettings
    node: Node
    runs: RunViews
    singleton_tasks: SingletonTasks
    find_access: Callable[[str], Awaitable[RepositoryAccess | None]]
    get_run_url: Callable[[str], str] = lambda _: ""
    update_comment: CommentUpdater | None = None
    quotes_output: Callable[[str], bool] = lambda _: False
    budgets: WriteBudgets = field(default_factory=WriteBudgets)
    settled_file: SettledFile | None = None
    _reporters: dict[str, CommitReporter] = field(default_factory=dict[str, CommitReporter])
    """By owner or by repository ID."""
    _accounts: ReportingAccounts | None = None

    def set_app(self, app: AppKey | None) -> None:
        """Report as another App or as none, and forget the tokens that were used so far."""
        self.settings = replace(self.settings, app=app)
        if self._accounts is not None:
            self._accounts.reset(app)

    async def run(self) -> None:
        """Report until cancelled. Log a warning and return if the configured proxy is unusable."""
        # Creating an HTTP client is slow, and most daemons need none.
        while not self.settings.owners and not self._list_added():  # noqa: ASYNC110 - cheaper than waking for each event
            await trio.sleep(REPOSITORY_CHECK_S)
        try:
            async with http_client() as http:
                settings = self.settings
                self._accounts = ReportingAccounts(http, os.environ, settings.app, settings.has_comments, self.budgets)
                await self._run_reporters(self._accounts)
        except UserError as error:
            log.warning("commit reporting is disabled", reason=error.message, hint=error.hint)

    async def _run_reporters(self, accounts: ReportingAccounts) -> None:
        owners = {
            str(owner).lower(): owner for owner in (parse_owner(name, os.environ) for name in self.settings.owners)
        }
        node, scopes = self.node, dict[str, trio.CancelScope]()
        restored = self.settled_file.load() if self.settled_file else frozenset[str]()
        self._reporters.clear()

        def start(key: str, duty: Duty, get_sender: GetSender) -> trio.CancelScope:
            options = self.get_run_url, self.update_comment, self.quotes_output, restored
            self._reporters[key] = CommitReporter(node, self.runs, duty, self.singleton_tasks, get_sender, *options)
            nursery.start_soon(_run_reporter, self._reporters[key], scope := trio.CancelScope())
            return scope

        with node.changes.watch() as changes:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(announce_presence, node)
                for name, owner in owners.items():
                    start(name, OwnerDuty(node, owner), partial(accounts.get_sender, owner))
                while True:
                    added = self._list_added()
                    for id_ in scopes.keys() - added:
                        scopes.pop(id_).cancel()
                        del self._reporters[id_]
                    for id_ in added - scopes.keys():
                        scopes[id_] = start(id_, RepositoryDuty(node, id_), partial(self._get_added_sender, accounts))
                    was_idle = self._is_idle
                    await publish_report_problems(node, self.problems())
                    await trio.sleep(REPOSITORY_CHECK_S)
                    if self.settled_file is not None:
                        digests = (digest for item in self._reporters.values() for digest in item.settled_digests)
                        await self.settled_file.save(frozenset(digests))
                    with trio.move_on_after(IDLE_INTERVAL_S if was_idle and self._is_idle else 0):
                        await changes.wait()
                    changes.pending.clear()

    @property
    def _is_idle(self) -> bool:
        return all(reporter.is_idle for reporter in self._reporters.values())

    def _list_added(self) -> set[str]:
        """Return the IDs of the added repositories on forges to which this member has access."""
        return {
            repository.id
            for repository in self.node.coterie.repositories
            if repository.mode == "added"
            and repository.host_type in DIALECTS
            and self.node.me in read_pollers(self.node, repository)
        }

    async def _get_added_sender(self, accounts: ReportingAccounts, commit: Commit) -> ReportSender | None:
        access = await self.find_access(commit.added_id)
        if access is None or access.host is None:
            return None
        if access.token is None and (self.settings.app is None or not self.settings.app.serves(access.host)):
            return None
        if access.repository.full_name.lower() != commit.repository.lower():  # any poller can rewrite the record
            raise UserError(f"this machine has not yet seen that the repository is now named {commit.repository}")
        return await accounts.get_host_sender(access.host, commit, access.token)

    def retry_now(self, repository: Repository) -> None:
        """Report without further delay, because this machine may have a new token for a repository."""
        for reporter in self._reporters.values():
            reporter.retry_now(repository.full_name)

    def problems(self) -> Mapping[str, str]:
        """Return the last error of each run whose statuses are waiting for a retry."""
        return {str(run): reason for item in self._reporters.values() for run, reason in item.problems.items()}


async def _run_reporter(reporter: CommitReporter, scope: trio.CancelScope) -> None:
    with scope:
        await keep_running(reporter.run)
