"""Makes the rows of lists: a run on one line, with where it failed, or why it waits."""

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
    """The rows of runs that the index has."""

    def __init__(self, service: Service, failures: Failures) -> None:
        self._service = service
        self._replica = service.peer.replica
        self._failures = failures

    async def of(self, listed: Sequence[Listed]) -> tuple[RunRow, ...]:
        """The rows. Those of runs that have ended are kept: most of a long list is never made again."""
        rows = {each.run.id: each.row for each in listed if each.row is not None}
        runs = {run.run: run for run in await self.views([each for each in listed if each.run.id not in rows])}
        await self._failures.look_into(runs.values())
        return tuple(rows.get(each.run.id) or self._row(each, runs[each.run.id]) for each in listed)

    async def views(self, listed: Iterable[Listed]) -> list[RunView]:
        """The runs as they are; others have their turn in between."""
        views: list[RunView] = []
        for each in listed:
            views.append(self._view(each.run))
            await trio.lowlevel.checkpoint()
        return views

    def _row(self, listed: Listed, run: RunView) -> RunRow:
        commit = self.commit(listed)
        waiting = [] if any(job.status == "running" for job in run.jobs) else find_blocked_jobs(run.jobs)
        row = RunRow(
            run=run.run,
            workflow=run.workflow,
            status=run.status,
            event=run.event,
            branch=listed.branch,
            tag=listed.tag,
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
            listed.row = row
        return row

    def commit(self, listed: Listed) -> AboutCommit:
        """Reads the commit, as far as it is known here."""
        blobs = self._service.blobs
        if listed.plan is None:
            assert listed.run.submission is not None, "only submitted runs are listed"
            listed.plan = listed.run.submission.op.plan
        if listed.commit is None and blobs.has(listed.plan):
            listed.commit = commit_in(blobs, listed.plan)
        return listed.commit or AboutCommit()

    def _view(self, run: Run) -> RunView:
        return run_view(self._replica, run, self._service.peer.steps, trio.current_time())
