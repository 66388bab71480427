"""Reporting of run progress. One member reports for the whole coterie and retries until the forge accepts."""

import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final, Protocol

import structlog
import trio

from coterie.cluster.singleton_tasks import REJECTIONS_MAX, STEP_DOWN_S, SingletonTasks
from coterie.cluster.views import JobStepsView, RunView
from coterie.forge.api import GitHubApi, http_client
from coterie.forge.app_key import AppKey
from coterie.forge.hosts import Owner, parse_owner
from coterie.forge.reporting.accounts import ReportingAccounts
from coterie.forge.reporting.commit_runs import Commit, find_commit, list_commit_runs
from coterie.forge.reporting.problems import publish_report_problems
from coterie.forge.reporting.reports import build_reports, merge_reports
from coterie.forge.reporting.senders import CommitReport, ReportSender
from coterie.forge.repositories.access import RepositoryAccess
from coterie.forge.responses import RateLimited, is_access_error
from coterie.peer.peer import Peer
from coterie.system.changes import Watcher
from coterie.system.wall_clock import unix_ms
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import UserError
from coterie_protocols.replica.queries.repositories import RepositoryQueries
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.scheduling.run import Run

DEBOUNCE_S: Final = 2.0
"""The delay between two reports on a run, which coalesces bursts of changes."""
RETRY_S: Final = 30.0
"""The delay before the first retry of a failed report. It doubles with each further retry."""
RETRY_S_MAX: Final = 3600.0
RECENT_MS: Final = 24 * 3600 * 1000
"""How long after its end a run is reported. Retries also stop then."""
REPOSITORY_CHECK_S: Final = 2.0
"""The interval at which the service looks for added and removed repositories."""

CommentUpdater = Callable[[GitHubApi, Run], Awaitable[None]]
"""Updates the comment on the pull request that a run belongs to, if any. May raise UserError."""

log = structlog.get_logger(__name__)


class RunViews(Protocol):
    """The part of `DaemonService` that provides views of runs."""

    def run(self, prefix: str) -> RunView:
        """Return the view of a run."""
        ...

    async def fetch_steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        """Return the steps of the run's finished jobs."""
        ...


@dataclass(slots=True)
class PendingReport:
    """A report that is due at time `at`. `failures` counts consecutive failed attempts."""

    at: float
    failures: int = 0


@dataclass(slots=True)
class CommitReporter:
    """The reporter for the runs of pushes and pull requests.

    `get_sender` returns None for repositories that are not reported to. `duty` is the name of the singleton task that
    ensures only one member reports.
    """

    queries: RunQueries
    repositories: RepositoryQueries
    runs: RunViews
    watch: Callable[[], AbstractContextManager[Watcher[RunId | None]]]
    duties: SingletonTasks
    duty: str
    get_sender: Callable[[Commit], Awaitable[ReportSender | None]]
    names: Callable[[], dict[str, str]]
    get_run_url: Callable[[str], str] = lambda _: ""
    wall_ms: Callable[[], int] = unix_ms
    update_comment: CommentUpdater | None = None
    problems: dict[RunId, str] = field(default_factory=dict[RunId, str])
    """The last error of each run whose report is waiting for a retry."""
    _due: dict[RunId, PendingReport] = field(default_factory=dict[RunId, PendingReport])
    _access_errors: int = 0

    async def run(self) -> None:
        """Report whenever this machine holds the singleton task, until cancelled."""
        while True:
            async with self.duties.hold(self.duty):
                with self.watch() as changes:
                    self._due = {run.id: PendingReport(-inf) for run in self.queries.all}
                    await self._report_until_denied(changes)
            if self._access_errors:
                await trio.sleep(STEP_DOWN_S)
            self._access_errors = 0
            self.problems.clear()  # the next holder of the task reports its own errors

    async def _report_until_denied(self, changes: Watcher[RunId | None]) -> None:
        while self._access_errors < REJECTIONS_MAX:
            now = trio.current_time()
            for run in [run for run, due in self._due.items() if due.at <= now]:
                await self._report(run)
            with trio.move_on_at(min((due.at for due in self._due.values()), default=inf)):
                await changes.wait()
            for changed in changes.take(len(changes.pending)):
                if changed is not None:
                    self._due.setdefault(changed, PendingReport(trio.current_time() + DEBOUNCE_S))

    async def _report(self, id_: RunId) -> None:
        due = self._due.pop(id_)
        run = self.queries.get(id_)
        self.problems.pop(id_, None)
        if run is None or run.origin is None:
            return
        # A run that ends long after its submission, as after an approval, must not stay pending.
        ended_ms = self.queries.get_ended_ms(run) or run.origin.submitted_ms
        if self.queries.has_ended(run) and self.wall_ms() - ended_ms > RECENT_MS:
            return
        commit = find_commit(run, self.queries, self.repositories)
        if commit is None:
            return
        try:
            if sender := await self.get_sender(commit):
                await sender.send(self._build_report(commit))
                if self.update_comment is not None:
                    await self.update_comment(sender.api, run)
                self._access_errors = 0
        except UserError as error:
            wait = (
                error.wait_s if isinstance(error, RateLimited) else compute_backoff(due.failures, RETRY_S, RETRY_S_MAX)
            )
            self._due[id_] = PendingReport(trio.current_time() + wait, due.failures + 1)
            self.problems[id_] = error.message
            self._access_errors += is_access_error(error)
            log.warning("cannot report run", run=id_, reason=error.message, retry_s=round(wait))

    def _build_report(self, commit: Commit) -> CommitReport:
        """Combine all runs of a workflow for a commit, so that the order of reporting does not matter."""
        names, steps = self.names(), dict[str, Sequence[JobStepsView]]()

        async def fetch_steps(run: str) -> Sequence[JobStepsView]:
            if run not in steps:
                steps[run] = await self.runs.fetch_steps(run, summaries=False)
            return steps[run]

        reports = merge_reports(
            ((origin.event, origin.ref), report)
            for run in list_commit_runs(commit, self.queries, self.repositories)
            if (origin := self.queries.get_original(run).origin)
            for report in build_reports(self.runs.run(run.id), commit, names)
        )
        return CommitReport(commit, reports, fetch_steps, self.get_run_url)


@dataclass(frozen=True, slots=True)
class ReportingSettings:
    """The reporting settings. `owners` are as written by the user. `app` is set to report as a GitHub App."""

    owners: tuple[str, ...]
    app: AppKey | None


@dataclass(slots=True)
class CommitReportingService:
    """The daemon component that runs one reporter per configured owner and per added repository.

    Each has a separate singleton task, because members may have access to different repositories.
    """

    settings: ReportingSettings
    peer: Peer
    runs: RunViews
    duties: SingletonTasks
    find_access: Callable[[str], Awaitable[RepositoryAccess | None]]
    get_run_url: Callable[[str], str] = lambda _: ""
    update_comment: CommentUpdater | None = None
    _added: set[str] = field(default_factory=set[str])
    _retry_at: dict[str, float] = field(default_factory=dict[str, float])
    _reporters: dict[str, CommitReporter] = field(default_factory=dict[str, CommitReporter])

    async def run(self) -> None:
        """Report until cancelled. Log a warning and return if the configured proxy is unusable."""
        if not self.settings.owners:  # creating an HTTP client is slow, and most daemons need none
            while not await self._list_added():  # noqa: ASYNC110 - access changes without an event in the clock
                await trio.sleep(REPOSITORY_CHECK_S)
        try:
            async with http_client() as http:
                await self._run_reporters(ReportingAccounts(http, os.environ, self.settings.app))
        except UserError as error:
            log.warning("commit reporting is disabled", reason=error.message, hint=error.hint)

    async def _run_reporters(self, accounts: ReportingAccounts) -> None:
        owners = {
            str(owner).lower(): owner for owner in (parse_owner(name, os.environ) for name in self.settings.owners)
        }
        scopes: dict[str, trio.CancelScope] = {}
        async with trio.open_nursery() as nursery:
            for name, owner in owners.items():
                get_sender = partial(_get_owner_sender, accounts, owner)
                nursery.start_soon(self._run_reporter, f"reports to {name}", get_sender, trio.CancelScope())
            while True:
                added = await self._list_added()
                for id_ in scopes.keys() - added:
                    scopes.pop(id_).cancel()
                for id_ in added - scopes.keys():
                    scopes[id_], get_sender = trio.CancelScope(), partial(self._get_added_sender, accounts, id_)
                    nursery.start_soon(self._run_reporter, f"reports to repository {id_}", get_sender, scopes[id_])
                await publish_report_problems(self.peer, self.problems())
                await trio.sleep(REPOSITORY_CHECK_S)

    async def _list_added(self) -> set[str]:
        """Return the IDs of the added repositories on forges to which this member can report."""
        recorded = {
            repository.id
            for repository in self.peer.replica.coterie.repositories
            if repository.mode == "added" and repository.host_type not in ("git", "directory")
        }
        self._added &= recorded
        self._retry_at = {id_: at for id_, at in self._retry_at.items() if at > trio.current_time()}
        for id_ in recorded - self._added - self._retry_at.keys():  # checking the access may cost a request
            try:
                access = await self.find_access(id_)
            except UserError as error:
                log.warning("cannot report to repository", repository=id_, reason=error.message, retry_s=RETRY_S)
                self._retry_at[id_] = trio.current_time() + RETRY_S
                continue
            if access is not None and (access.token or self.settings.app):
                self._added.add(id_)
            elif access is not None:
                self._retry_at[id_] = trio.current_time() + RETRY_S
        return set(self._added)

    async def _get_added_sender(self, accounts: ReportingAccounts, id_: str, commit: Commit) -> ReportSender | None:
        if commit.added_id != id_:
            return None
        access = await self.find_access(id_)
        if access is None or access.host is None:
            self._added.discard(id_)  # this ends the reporter, so that another member takes over
            return None
        if access.repository.full_name.lower() != commit.repository.lower():  # any poller can rewrite the record
            raise UserError(f"this machine has not yet seen that the repository is now named {commit.repository}")
        return await accounts.get_host_sender(access.host, commit, access.token)

    async def _run_reporter(
        self, duty: str, get_sender: Callable[[Commit], Awaitable[ReportSender | None]], scope: trio.CancelScope
    ) -> None:
        replica = self.peer.replica
        reporter = self._reporters[duty] = CommitReporter(
            replica.runs,
            replica.coterie.repositories,
            self.runs,
            self.peer.changes.watch,
            self.duties,
            duty,
            get_sender,
            replica.members.get_names,
            self.get_run_url,
            update_comment=self.update_comment,
        )
        with scope:
            await reporter.run()
        reporter.problems.clear()

    def problems(self) -> Mapping[str, str]:
        """Return the last error of each run whose report is waiting for a retry."""
        return {str(run): reason for reporter in self._reporters.values() for run, reason in reporter.problems.items()}


async def _get_owner_sender(accounts: ReportingAccounts, owner: Owner, commit: Commit) -> ReportSender | None:
    return None if commit.added_id else await accounts.get_sender(owner, commit)
