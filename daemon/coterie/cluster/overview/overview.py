"""Implements the overview queries on the runs in this peer's clock."""

from collections.abc import Container, Iterable, Iterator
from typing import Final, NamedTuple, Protocol

import trio

from coterie.cluster.daemon_service import Service
from coterie.cluster.diagnosis.waiting import find_blocked_jobs
from coterie.cluster.overview.commits import AboutCommit
from coterie.cluster.overview.explaining import explained
from coterie.cluster.overview.failures import Failures
from coterie.cluster.overview.log_pages import LogPages
from coterie.cluster.overview.planned_steps import PlannedSteps
from coterie.cluster.overview.run_index import Listed, RunFilter, RunIndex
from coterie.cluster.overview.run_rows import RunRows
from coterie.cluster.overview.views import (
    ExplainView,
    JobRow,
    NowView,
    RunRow,
    RunRowsView,
)
from coterie.cluster.views import JobView, MemberView, RunView
from coterie_protocols.identity import PeerId

JOBS_SHOWN: Final = 100
"""The maximum number of running jobs, and separately of waiting jobs, in the overview."""
FAILED_SHOWN: Final = 10
IDLE_SHOWN: Final = 12
"""The maximum number of machines in each of the free, draining and offline groups."""
HERE: Final = frozenset({"self", "alive"})
RUNS_LOOKED_AT: Final = 300
"""The maximum number of unfinished runs to inspect. Each additional run is counted as one waiting job."""
RESTS: Final = 4
"""The ratio of idle time to snapshot build time. It limits snapshots to a fifth of the time in a busy coterie."""
FRESH_S: Final = 2.0
"""The snapshot is rebuilt after every change, and otherwise at this age to update its heartbeat times."""
PLANS_AT_A_TIME: Final = 20
"""The number of plans that a search reads (in a few milliseconds) before yielding to other tasks."""
COMMITS_SEARCHED_MAX: Final = 1_000
"""The number of recent runs that can be searched by commit, which requires their plans. Older runs match by name."""


class Overviews(Protocol):
    """The queries behind the overview routes. Errors are UserErrors."""

    @property
    def logs(self) -> LogPages:
        """Line-based access to job logs."""
        ...

    async def now(self) -> NowView:
        """Return the current activity of the coterie."""
        ...

    async def rows(self, run_filter: RunFilter, before: str, limit: int) -> RunRowsView:
        """Return matching runs, newest first, optionally only those older than `before`. May raise NotFound."""
        ...

    async def row(self, run: str) -> RunRow:
        """Return the summary of a run. May raise NotFound."""
        ...

    def explain(self, run: str) -> ExplainView:
        """Explain why the jobs of a run are waiting. May raise NotFound."""
        ...


class _Picture(NamedTuple):
    """A cached `NowView`, with the index version that it reflects and the start and end time of its build."""

    version: int
    began_at: float
    ended_at: float
    view: NowView


class Overview:
    """Implements `OverviewQueries` on top of a `DaemonService`."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._replica = service.peer.replica
        self._index = RunIndex(self._replica.runs, service.peer.changes)
        self.logs = LogPages(service, service.has_log, PlannedSteps(self._replica.runs, service.blobs).titles)
        self._failures = Failures(service, self.logs)
        self._rows = RunRows(service, self._failures)
        self._last: _Picture | None = None
        self._turn = trio.Lock()

    async def now(self) -> NowView:
        """Return the current activity of the coterie."""
        async with self._turn:  # Concurrent requests share the snapshot that the first one builds.
            await self._index.refresh()
            last, now = self._last, trio.current_time()
            if last is not None and last.version == self._index.version and now < last.began_at + FRESH_S:
                return last.view
            if last is not None:
                await trio.sleep_until(last.ended_at + RESTS * (last.ended_at - last.began_at))
                await self._index.refresh()
            version, started_at = self._index.version, trio.current_time()
            view = await self._look()
            self._last = _Picture(version, started_at, trio.current_time(), view)
            return view

    async def _look(self) -> NowView:
        started = [entry for entry in self._index.newest() if entry.status == "running"]
        queued = [entry for entry in self._index.newest() if entry.status == "queued"]
        runs = await self._rows.views([*started, *reversed(queued)][:RUNS_LOOKED_AT])
        uninspected = len(started) + len(queued) - len(runs)
        running = [self._job_row(run, job) for run in runs for job in run.jobs if job.status == "running"]
        waiting = [self._job_row(run, job) for run in runs for job in find_blocked_jobs(run.jobs)]
        failing = {run.run for run in runs if any(job.status == "failure" for job in run.jobs)}
        failed = list(unrepaired(self._index.newest(), failing))
        rows = await self._rows.of(failed[:FAILED_SHOWN])
        machines = self._service.members()
        busy, free, draining, offline = sorted_by_use(machines, {job.peer for job in running})
        return NowView(
            machines=(*busy, *free[:IDLE_SHOWN], *draining[:IDLE_SHOWN], *offline[:IDLE_SHOWN]),
            running=tuple(sorted(running, key=lambda job: job.started_at or "")[:JOBS_SHOWN]),
            failed=rows,
            waiting=tuple(sorted(waiting, key=lambda job: (not job.asks, job.submitted_at))[:JOBS_SHOWN]),
            totals={
                "machines": len(machines),
                "free": len(free),
                "draining": len(draining),
                "away": len(offline),
                "running": len(running),
                "failed": len(failed),
                "waiting": len(waiting) + uninspected,
            },
            again_s=self._again_s(rows),
        )

    async def rows(self, run_filter: RunFilter, before: str, limit: int) -> RunRowsView:
        """Return matching runs, newest first, optionally only those older than `before`. May raise NotFound."""
        await self._index.refresh()
        matches = await self._find(run_filter, before, limit + 1)
        names = self._index.names()
        rows = await self._rows.of(matches[:limit])
        return RunRowsView(rows, rows[-1].run if len(matches) > limit else None, *names, self._again_s(rows))

    def _again_s(self, rows: Iterable[RunRow]) -> float | None:
        return self._failures.again_s(row.run for row in rows)

    async def _find(self, run_filter: RunFilter, before: str, count: int) -> list[Listed]:
        matches: list[Listed] = []
        text = run_filter.text.casefold()
        for number, entry in enumerate(self._index.newest(before)):
            if entry.is_wanted(run_filter) and (not text or text in self._words(entry, number < COMMITS_SEARCHED_MAX)):
                matches.append(entry)
                if len(matches) == count:
                    break
            if text and number % PLANS_AT_A_TIME == PLANS_AT_A_TIME - 1:
                await trio.lowlevel.checkpoint()
        return matches

    def _words(self, entry: Listed, with_commit: bool) -> str:
        assert entry.run.origin is not None, "only submitted runs are listed"
        commit = self._rows.commit(entry) if with_commit else AboutCommit()
        submitter = self._replica.members.name_of(entry.run.origin.submitter)
        return f"{entry.words}\0{commit.sha}\0{commit.title}\0{submitter}".casefold()

    async def row(self, run: str) -> RunRow:
        """Return the summary of a run. May raise NotFound."""
        await self._index.refresh()
        return (await self._rows.of([self._index.listed(self._service.run(run).run)]))[0]

    def explain(self, run: str) -> ExplainView:
        """Explain why the jobs of a run are waiting. May raise NotFound."""
        return explained(self._service, self._service.run(run))

    def _job_row(self, run: RunView, job: JobView) -> JobRow:
        return JobRow(
            run=run.run,
            workflow=run.workflow,
            job=job.id,
            status=job.status,
            peer=job.peer,
            machine=self._replica.members.name_of(PeerId(job.peer)) if job.peer else "",
            started_at=job.started_at,
            submitted_at=run.submitted_at,
            step=job.step,
            why=job.reason,
            asks=self._replica.me in job.approvers,
        )


def sorted_by_use(
    members: Iterable[MemberView], running_on: Container[str | None]
) -> tuple[list[MemberView], list[MemberView], list[MemberView], list[MemberView]]:
    """Split the machines into four lists: busy, free, draining and offline."""
    members = tuple(members)
    idle = [member for member in members if member.peer not in running_on]
    return (
        [member for member in members if member.peer in running_on],
        [member for member in idle if member.state in HERE and member.slots and not member.draining],
        [member for member in idle if member.state in HERE and member.draining],
        [member for member in idle if member.state not in HERE],
    )


def unrepaired(newest: Iterable[Listed], failing: Container[str] = ()) -> Iterator[Listed]:
    """Yield the failed runs that have no newer success or failure of the same workflow on the same branch or tag.

    `failing` contains the IDs of unfinished runs that already have a failed job.
    """
    seen: set[tuple[tuple[str, str], str, str, str]] = set()
    for entry in newest:
        assert entry.run.origin is not None, "only submitted runs are listed"
        key = (entry.run.origin.file, entry.workflow, entry.branch, entry.tag)
        has_failed = entry.status == "failure" or entry.run.id in failing
        if has_failed and key not in seen:
            yield entry
        if has_failed or entry.status == "success":
            seen.add(key)
