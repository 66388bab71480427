"""Builds the rows of run lists: a one-line summary of each run, with its failure or its reason for waiting."""

from collections import Counter
from collections.abc import Iterable, Sequence

import trio

from coterie.cluster.daemon_service import Service
from coterie.cluster.diagnosis.waiting import find_blocked_jobs
from coterie.cluster.overview.commits import AboutCommit, commit_in
from coterie.cluster.overview.failures import Failures
from coterie.cluster.overview.run_index import Listed
from coterie.cluster.overview.views import RunRow
from coterie.cluster.view_building import run_view
from coterie.cluster.views import RunView
from coterie_protocols.identity import PeerId
from coterie_protocols.scheduling.run import Run


class RunRows:
    """Builds rows from index entries."""

    def __init__(self, service: Service, failures: Failures) -> None:
        self._service = service
        self._replica = service.peer.replica
        self._failures = failures

    async def of(self, entries: Sequence[Listed]) -> tuple[RunRow, ...]:
        """Return a row for each entry. The rows of finished runs are cached, so most are built only once."""
        rows = {entry.run.id: entry.row for entry in entries if entry.row is not None}
        runs = {run.run: run for run in await self.views([entry for entry in entries if entry.run.id not in rows])}
        await self._failures.look_into(runs.values())
        return tuple(rows.get(entry.run.id) or self._row(entry, runs[entry.run.id]) for entry in entries)

    async def views(self, entries: Iterable[Listed]) -> list[RunView]:
        """Return the current view of each run, yielding to other tasks between runs."""
        views: list[RunView] = []
        for entry in entries:
            views.append(self._view(entry.run))
            await trio.lowlevel.checkpoint()
        return views

    def _row(self, entry: Listed, run: RunView) -> RunRow:
        commit = self.commit(entry)
        waiting = [] if any(job.status == "running" for job in run.jobs) else find_blocked_jobs(run.jobs)
        row = RunRow(
            run=run.run,
            workflow=run.workflow,
            status=run.status,
            event=run.event,
            branch=entry.branch,
            tag=entry.tag,
            commit=commit.sha,
            title=commit.title,
            submitter=self._replica.members.name_of(PeerId(run.submitter)),
            submitted_at=run.submitted_at,
            ended_at=run.ended_at,
            jobs=Counter(job.status for job in run.jobs),
            failure=self._failures.of(run),
            why=next((job.reason for job in waiting if job.reason), None),
        )
        if run.ended_at is not None and self._failures.is_known(run):
            entry.row = row
        return row

    def commit(self, entry: Listed) -> AboutCommit:
        """Return the run's commit, which is empty if the plan is not stored locally."""
        blobs = self._service.blobs
        if entry.plan is None:
            assert entry.run.submission is not None, "only submitted runs are listed"
            entry.plan = entry.run.submission.op.plan
        if entry.commit is None and blobs.has(entry.plan):
            entry.commit = commit_in(blobs, entry.plan)
        return entry.commit or AboutCommit()

    def _view(self, run: Run) -> RunView:
        return run_view(self._replica, run, self._service.peer.steps, trio.current_time())
