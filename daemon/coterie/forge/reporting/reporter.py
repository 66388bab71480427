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

from coterie.cluster.singleton_tasks import GIVE_WAY_S, REFUSALS_MAX, Duties
from coterie.cluster.views import JobStepsView, RunView
from coterie.forge.answers import Limited, is_for_others
from coterie.forge.api import http_client
from coterie.forge.app_key import AppKey
from coterie.forge.hosts import Owner, read_owner
from coterie.forge.reporting.accounts import Accounts
from coterie.forge.reporting.reports import Commit, commit_of, reports_of
from coterie.forge.reporting.senders import Finding, Sender
from coterie.peer.peer import Peer
from coterie.system.changes import Watcher
from coterie.system.wall_clock import unix_ms
from coterie_protocols.backoff import compute_backoff
from coterie_protocols.clock.ops import RunId
from coterie_protocols.errors import UserError
from coterie_protocols.replica.queries.runs import RunQueries

PAUSE_S: Final = 2.0
"""The delay between two reports on a run, which coalesces bursts of changes."""
RETRY_S: Final = 30.0
"""The delay before the first retry of a failed report. It doubles with each further retry."""
RETRY_S_MAX: Final = 3600.0
RECENT_MS: Final = 24 * 3600 * 1000
"""The maximum age of a run that is reported. Retries also stop at this age."""

log = structlog.get_logger(__name__)


class ShownRuns(Protocol):
    """The part of `Service` that provides views of runs."""

    def run(self, prefix: str) -> RunView:
        """Return the view of a run."""
        ...

    async def steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        """Return the steps of the run's finished jobs."""
        ...


@dataclass(slots=True)
class Due:
    """A report that is due at time `at`. `failures` counts consecutive failed attempts."""

    at: float
    failed: int = 0


@dataclass(slots=True)
class Reporter:
    """The reporter for runs of pushed commits.

    `get_sender` returns None for repositories that are not reported to. `duty` is the name of the singleton task that
    ensures only one member reports.
    """

    queries: RunQueries
    runs: ShownRuns
    watch: Callable[[], AbstractContextManager[Watcher[RunId | None]]]
    duties: Duties
    duty: str
    sender_for: Callable[[Commit], Awaitable[Sender | None]]
    names: Callable[[], dict[str, str]]
    wall_ms: Callable[[], int] = unix_ms
    problems: dict[RunId, str] = field(default_factory=dict[RunId, str])
    """The last error of each run whose report is waiting for a retry."""
    _due: dict[RunId, Due] = field(default_factory=dict[RunId, Due])
    _refusals: int = 0
    _repeated: set[RunId] = field(default_factory=set[RunId])
    """Runs that have been rerun. Only the latest rerun is reported for a commit."""

    async def run(self) -> None:
        """Report whenever this machine holds the singleton task, until cancelled."""
        while True:
            async with self.duties.hold(self.duty):
                with self.watch() as changes:
                    self._due = {run.id: Due(-inf) for run in self.queries.all}
                    for run in self._due:
                        self._note_repeated(run)
                    await self._report_until_refused(changes)
            if self._refusals:
                await trio.sleep(GIVE_WAY_S)
            self._refusals = 0
            self.problems.clear()  # the next holder of the task reports its own errors

    async def _report_until_refused(self, changes: Watcher[RunId | None]) -> None:
        while self._refusals < REFUSALS_MAX:
            now = trio.current_time()
            for run in [run for run, due in self._due.items() if due.at <= now]:
                await self._report(run)
            with trio.move_on_at(min((due.at for due in self._due.values()), default=inf)):
                await changes.wait()
            for changed in changes.take(len(changes.pending)):
                if changed is not None:
                    self._note_repeated(changed)
                    self._due.setdefault(changed, Due(trio.current_time() + PAUSE_S))

    async def _report(self, id_: RunId) -> None:
        due = self._due.pop(id_)
        run = self.queries.get(id_)
        self.problems.pop(id_, None)
        if run is None or run.origin is None or self.wall_ms() - run.origin.submitted_ms > RECENT_MS:
            return
        commit = None if run.void or id_ in self._repeated else commit_of(run, self.queries)
        if commit is None:
            return
        try:
            if sender := await self.sender_for(commit):
                view = self.runs.run(id_)
                steps = await self.runs.steps(id_, summaries=False)
                await sender.send(Finding(view, commit, reports_of(view, commit, self.names()), steps))
                self._refusals = 0
        except UserError as error:
            wait = error.wait_s if isinstance(error, Limited) else compute_backoff(due.failed, RETRY_S, RETRY_S_MAX)
            self._due[id_] = Due(trio.current_time() + wait, due.failed + 1)
            self.problems[id_] = error.message
            self._refusals += is_for_others(error)
            log.warning("cannot report run", run=id_, reason=error.message, retry_s=round(wait))

    def _note_repeated(self, id_: RunId) -> None:
        run = self.queries.get(id_)
        if run is not None and run.origin is not None and run.origin.rerun is not None:
            self._repeated.add(run.origin.rerun.run)


@dataclass(frozen=True, slots=True)
class ReportingSettings:
    """`owners` as written in the settings, and `app` if reports are sent as a GitHub App."""

    owners: tuple[str, ...]
    app: AppKey | None


class CommitReporting:
    """The daemon component that runs one reporter per owner."""

    def __init__(self, settings: ReportingSettings, peer: Peer, runs: ShownRuns, duties: Duties) -> None:
        self._settings, self._peer, self._runs, self._duties = settings, peer, runs, duties
        self._reporters: tuple[Reporter, ...] = ()

    async def run(self) -> None:
        """Report until cancelled. Log a warning and return if the configured proxy is unusable."""
        try:
            async with http_client() as http:
                await self._report_by(http)
        except UserError as error:
            log.warning("commit reporting is disabled", reason=error.message, hint=error.hint)

    async def _report_by(self, http: httpx.AsyncClient) -> None:
        """Run the reporters. Each owner has a separate singleton task, because members may configure different
        owners.
        """
        accounts = Accounts(http, os.environ, self._settings.app)
        owners = [read_owner(name, os.environ) for name in self._settings.owners]
        by_name = {str(owner).lower(): owner for owner in owners}
        self._reporters = tuple(self._reporter(owner, accounts) for owner in by_name.values())
        async with trio.open_nursery() as nursery:
            for reporter in self._reporters:
                nursery.start_soon(reporter.run)

    def _reporter(self, owner: Owner, accounts: Accounts) -> Reporter:
        replica = self._peer.replica
        return Reporter(
            replica.runs,
            self._runs,
            self._peer.changes.watch,
            self._duties,
            f"reports to {owner}".lower(),
            partial(accounts.sender_for, owner),
            replica.members.names,
        )

    def problems(self) -> Mapping[str, str]:
        """Return the last error of each run whose report is waiting for a retry."""
        return {str(run): reason for reporter in self._reporters for run, reason in reporter.problems.items()}
