"""Reporting of run progress. One member reports for the whole coterie and retries until the forge accepts."""

import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from functools import partial
from math import inf
from typing import Final, Protocol

import httpx
import structlog
import trio

from coterie.cluster.singleton_tasks import REJECTIONS_MAX, STEP_DOWN_S, SingletonTasks
from coterie.cluster.views import JobStepsView, RunView
from coterie.forge.api import http_client
from coterie.forge.app_key import AppKey
from coterie.forge.hosts import Owner, parse_owner
from coterie.forge.reporting.accounts import ReportingAccounts
from coterie.forge.reporting.reports import Commit, build_reports, find_pushed_commit
from coterie.forge.reporting.senders import ReportSender, RunReport
from coterie.forge.responses import RateLimited, is_access_error
from coterie.peer.peer import Peer
from coterie.system.changes import Watcher
from coterie.system.wall_clock import unix_ms
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import UserError
from coterie_protocols.replica.queries.runs import RunQueries

DEBOUNCE_S: Final = 2.0
"""The delay between two reports on a run, which coalesces bursts of changes."""
RETRY_S: Final = 30.0
"""The delay before the first retry of a failed report. It doubles with each further retry."""
RETRY_S_MAX: Final = 3600.0
RECENT_MS: Final = 24 * 3600 * 1000
"""The maximum age of a run that is reported. Retries also stop at this age."""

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
    """The reporter for runs of pushed commits.

    `get_sender` returns None for repositories that are not reported to. `duty` is the name of the singleton task that
    ensures only one member reports.
    """

    queries: RunQueries
    runs: RunViews
    watch: Callable[[], AbstractContextManager[Watcher[RunId | None]]]
    duties: SingletonTasks
    duty: str
    get_sender: Callable[[Commit], Awaitable[ReportSender | None]]
    names: Callable[[], dict[str, str]]
    wall_ms: Callable[[], int] = unix_ms
    problems: dict[RunId, str] = field(default_factory=dict[RunId, str])
    """The last error of each run whose report is waiting for a retry."""
    _due: dict[RunId, PendingReport] = field(default_factory=dict[RunId, PendingReport])
    _access_errors: int = 0
    _superseded: set[RunId] = field(default_factory=set[RunId])
    """Runs that have been rerun. Only the latest rerun is reported for a commit."""

    async def run(self) -> None:
        """Report whenever this machine holds the singleton task, until cancelled."""
        while True:
            async with self.duties.hold(self.duty):
                with self.watch() as changes:
                    self._due = {run.id: PendingReport(-inf) for run in self.queries.all}
                    for run in self._due:
                        self._mark_superseded(run)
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
                    self._mark_superseded(changed)
                    self._due.setdefault(changed, PendingReport(trio.current_time() + DEBOUNCE_S))

    async def _report(self, id_: RunId) -> None:
        due = self._due.pop(id_)
        run = self.queries.get(id_)
        self.problems.pop(id_, None)
        if run is None or run.origin is None or self.wall_ms() - run.origin.submitted_ms > RECENT_MS:
            return
        commit = None if run.invalidation or id_ in self._superseded else find_pushed_commit(run, self.queries)
        if commit is None:
            return
        try:
            if sender := await self.get_sender(commit):
                view = self.runs.run(id_)
                steps = await self.runs.fetch_steps(id_, summaries=False)
                await sender.send(RunReport(view, commit, build_reports(view, commit, self.names()), steps))
                self._access_errors = 0
        except UserError as error:
            wait = (
                error.wait_s if isinstance(error, RateLimited) else compute_backoff(due.failures, RETRY_S, RETRY_S_MAX)
            )
            self._due[id_] = PendingReport(trio.current_time() + wait, due.failures + 1)
            self.problems[id_] = error.message
            self._access_errors += is_access_error(error)
            log.warning("cannot report run", run=id_, reason=error.message, retry_s=round(wait))

    def _mark_superseded(self, id_: RunId) -> None:
        run = self.queries.get(id_)
        if run is not None and run.origin is not None and run.origin.rerun is not None:
            self._superseded.add(run.origin.rerun.run)


@dataclass(frozen=True, slots=True)
class ReportingSettings:
    """The reporting settings. `owners` are as written by the user. `app` is set to report as a GitHub App."""

    owners: tuple[str, ...]
    app: AppKey | None


class CommitReportingService:
    """The daemon component that runs one reporter per owner."""

    def __init__(self, settings: ReportingSettings, peer: Peer, runs: RunViews, duties: SingletonTasks) -> None:
        self._settings, self._peer, self._runs, self._duties = settings, peer, runs, duties
        self._reporters: tuple[CommitReporter, ...] = ()

    async def run(self) -> None:
        """Report until cancelled. Log a warning and return if the configured proxy is unusable."""
        try:
            async with http_client() as http:
                await self._run_reporters(http)
        except UserError as error:
            log.warning("commit reporting is disabled", reason=error.message, hint=error.hint)

    async def _run_reporters(self, http: httpx.AsyncClient) -> None:
        """Run the reporters.

        Each owner has a separate singleton task, because members may configure different owners.
        """
        accounts = ReportingAccounts(http, os.environ, self._settings.app)
        owners = [parse_owner(name, os.environ) for name in self._settings.owners]
        by_name = {str(owner).lower(): owner for owner in owners}
        self._reporters = tuple(self._create_reporter(owner, accounts) for owner in by_name.values())
        async with trio.open_nursery() as nursery:
            for reporter in self._reporters:
                nursery.start_soon(reporter.run)

    def _create_reporter(self, owner: Owner, accounts: ReportingAccounts) -> CommitReporter:
        replica = self._peer.replica
        return CommitReporter(
            replica.runs,
            self._runs,
            self._peer.changes.watch,
            self._duties,
            f"reports to {owner}".lower(),
            partial(accounts.get_sender, owner),
            replica.members.get_names,
        )

    def problems(self) -> Mapping[str, str]:
        """Return the last error of each run whose report is waiting for a retry."""
        return {str(run): reason for reporter in self._reporters for run, reason in reporter.problems.items()}
