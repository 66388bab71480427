"""Reports runs as they go on. One member does it for all, and repeats what fails until the service takes it."""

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
"""Between two reports on a run, so that a burst of changes is one."""
RETRY_S: Final = 30.0
"""Before the first repetition of a report that failed; doubled before each further one."""
RETRY_S_MAX: Final = 3600.0
RECENT_MS: Final = 24 * 3600 * 1000
"""The age up to which runs are reported: also the end of all repetitions."""

log = structlog.get_logger(__name__)


class ShownRuns(Protocol):
    """The runs of the coterie, as `Service` shows them."""

    def run(self, prefix: str) -> RunView:
        """Describes a run."""
        ...

    async def steps(self, prefix: str, summaries: bool) -> tuple[JobStepsView, ...]:
        """The steps of its ended jobs."""
        ...


@dataclass(slots=True)
class Due:
    """A run to report on, at `at`; `failed` counts the tries in a row that failed."""

    at: float
    failed: int = 0


@dataclass(slots=True)
class Reporter:
    """Reports the runs of pushed commits. `sender_for` returns None for repositories that are not reported to.

    `duty` is the name of the duty to do so.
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
    """The reasons why the last report of a run failed, for the runs that wait for another try."""
    _due: dict[RunId, Due] = field(default_factory=dict[RunId, Due])
    _refusals: int = 0
    _repeated: set[RunId] = field(default_factory=set[RunId])
    """Runs of which the last repetition is what counts for the commit."""

    async def run(self) -> None:
        """Reports while this machine holds the duty to, until cancelled."""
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
            self.problems.clear()  # whoever has the duty now knows better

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
            log.warning("a run could not be reported", run=id_, reason=error.message, retry_s=round(wait))

    def _note_repeated(self, id_: RunId) -> None:
        run = self.queries.get(id_)
        if run is not None and run.origin is not None and run.origin.rerun is not None:
            self._repeated.add(run.origin.rerun.run)


@dataclass(frozen=True, slots=True)
class ReportingSettings:
    """`owners` as users write them; `app` where a GitHub App reports."""

    owners: tuple[str, ...]
    app: AppKey | None


class CommitReporting:
    """The part of the daemon that reports."""

    def __init__(self, settings: ReportingSettings, peer: Peer, runs: ShownRuns, duties: Duties) -> None:
        self._settings, self._peer, self._runs, self._duties = settings, peer, runs, duties
        self._reporters: tuple[Reporter, ...] = ()

    async def run(self) -> None:
        """Reports until cancelled; not at all where the proxy of this environment cannot be used."""
        try:
            async with http_client() as http:
                await self._report_by(http)
        except UserError as error:
            log.warning("no commits are reported", reason=error.message, hint=error.hint)

    async def _report_by(self, http: httpx.AsyncClient) -> None:
        """Each owner is a duty of its own, as members may name different ones."""
        accounts = Accounts(http, os.environ, self._settings.app)
        owners = [read_owner(each, os.environ) for each in self._settings.owners]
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
        """The reason why the last report of each run failed. It is repeated."""
        return {str(run): why for each in self._reporters for run, why in each.problems.items()}
