"""Answers what people ask first, over the runs of this peer's clock."""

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
"""The jobs that are shown of those that run, and of those that wait."""
FAILED_SHOWN: Final = 10
IDLE_SHOWN: Final = 12
"""The machines that are shown of those that are free, draining, or away."""
HERE: Final = frozenset({"self", "alive"})
RUNS_LOOKED_AT: Final = 300
"""The open runs that are looked at. Of a longer queue each further run counts as one job that waits."""
RESTS: Final = 4
"""The picture of now takes a fifth of the time at most, however much happens in a large coterie."""
FRESH_S: Final = 2.0
"""The picture of now is made anew after each change, and else this often, for the signs of life in it."""
PLANS_AT_A_TIME: Final = 20
"""Plans that a search reads before others have their turn: a few milliseconds."""
COMMITS_SEARCHED_MAX: Final = 1_000
"""The newest runs that are found by their commits, which stand in their plans; older ones are found by their names."""


class Overviews(Protocol):
    """The answers that the routes give. Errors are UserErrors."""

    @property
    def logs(self) -> LogPages:
        """The logs by their lines."""
        ...

    async def now(self) -> NowView:
        """The coterie as it is now."""
        ...

    async def rows(self, wanted: RunFilter, before: str, limit: int) -> RunRowsView:
        """The newest runs first, or those before a run. Raises NotFound."""
        ...

    async def row(self, run: str) -> RunRow:
        """The row of a run. Raises NotFound."""
        ...

    def explain(self, run: str) -> ExplainView:
        """Explains why the jobs of a run wait. Raises NotFound."""
        ...


class _Picture(NamedTuple):
    """The coterie in a `version` of the index, and when it was looked at."""

    version: int
    began_at: float
    ended_at: float
    view: NowView


class Overview:
    """Implements `Overviews` for a daemon's `service`."""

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
        """The coterie as it is now."""
        async with self._turn:  # many pages ask at once: the first one's answer is for all
            await self._index.refresh()
            last, now = self._last, trio.current_time()
            if last is not None and last.version == self._index.version and now < last.began_at + FRESH_S:
                return last.view
            if last is not None:
                await trio.sleep_until(last.ended_at + RESTS * (last.ended_at - last.began_at))
                await self._index.refresh()
            version, began_at = self._index.version, trio.current_time()
            view = await self._look()
            self._last = _Picture(version, began_at, trio.current_time(), view)
            return view

    async def _look(self) -> NowView:
        begun = [each for each in self._index.newest() if each.status == "running"]
        queued = [each for each in self._index.newest() if each.status == "queued"]
        runs = await self._rows.views([*begun, *reversed(queued)][:RUNS_LOOKED_AT])
        more = len(begun) + len(queued) - len(runs)
        running = [self._job_row(run, job) for run in runs for job in run.jobs if job.status == "running"]
        waiting = [self._job_row(run, job) for run in runs for job in find_blocked_jobs(run.jobs)]
        broken = {run.run for run in runs if any(job.status == "failure" for job in run.jobs)}
        failed = list(unrepaired(self._index.newest(), broken))
        rows = await self._rows.of(failed[:FAILED_SHOWN])
        machines = self._service.members()
        busy, free, draining, away = sorted_by_use(machines, {job.peer for job in running})
        return NowView(
            machines=(*busy, *free[:IDLE_SHOWN], *draining[:IDLE_SHOWN], *away[:IDLE_SHOWN]),
            running=tuple(sorted(running, key=lambda job: job.started_at or "")[:JOBS_SHOWN]),
            failed=rows,
            waiting=tuple(sorted(waiting, key=lambda job: (not job.asks, job.submitted_at))[:JOBS_SHOWN]),
            totals={
                "machines": len(machines),
                "free": len(free),
                "draining": len(draining),
                "away": len(away),
                "running": len(running),
                "failed": len(failed),
                "waiting": len(waiting) + more,
            },
            again_s=self._again_s(rows),
        )

    async def rows(self, wanted: RunFilter, before: str, limit: int) -> RunRowsView:
        """The newest runs first, or those before a run. Raises NotFound."""
        await self._index.refresh()
        found = await self._find(wanted, before, limit + 1)
        names = self._index.names()
        rows = await self._rows.of(found[:limit])
        return RunRowsView(rows, rows[-1].run if len(found) > limit else None, *names, self._again_s(rows))

    def _again_s(self, rows: Iterable[RunRow]) -> float | None:
        return self._failures.again_s(row.run for row in rows)

    async def _find(self, wanted: RunFilter, before: str, count: int) -> list[Listed]:
        found: list[Listed] = []
        text = wanted.text.casefold()
        for number, each in enumerate(self._index.newest(before)):
            if each.is_wanted(wanted) and (not text or text in self._words(each, number < COMMITS_SEARCHED_MAX)):
                found.append(each)
                if len(found) == count:
                    break
            if text and number % PLANS_AT_A_TIME == PLANS_AT_A_TIME - 1:
                await trio.lowlevel.checkpoint()
        return found

    def _words(self, listed: Listed, with_commit: bool) -> str:
        assert listed.run.origin is not None, "only submitted runs are listed"
        commit = self._rows.commit(listed) if with_commit else AboutCommit()
        submitter = self._replica.members.name_of(listed.run.origin.submitter)
        return f"{listed.words}\0{commit.sha}\0{commit.title}\0{submitter}".casefold()

    async def row(self, run: str) -> RunRow:
        """The row of a run. Raises NotFound."""
        await self._index.refresh()
        return (await self._rows.of([self._index.listed(self._service.run(run).run)]))[0]

    def explain(self, run: str) -> ExplainView:
        """Explains why the jobs of a run wait. Raises NotFound."""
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
    """The machines on which jobs run; of the others those that could take some, are draining, or are away."""
    members = tuple(members)
    idle = [each for each in members if each.peer not in running_on]
    return (
        [each for each in members if each.peer in running_on],
        [each for each in idle if each.state in HERE and each.slots and not each.draining],
        [each for each in idle if each.state in HERE and each.draining],
        [each for each in idle if each.state not in HERE],
    )


def unrepaired(newest: Iterable[Listed], broken: Container[str] = ()) -> Iterator[Listed]:
    """The runs that failed, less those whose workflow has ended anew since on the same branch or tag.

    `broken` are those that go on, though a job of theirs has failed.
    """
    known: set[tuple[tuple[str, str], str, str, str]] = set()
    for each in newest:
        assert each.run.origin is not None, "only submitted runs are listed"
        about = (each.run.origin.file, each.workflow, each.branch, each.tag)
        has_failed = each.status == "failure" or each.run.id in broken
        if has_failed and about not in known:
            yield each
        if has_failed or each.status == "success":
            known.add(about)
