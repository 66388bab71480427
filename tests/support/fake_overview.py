"""A fake overview service that derives its views from the runs of a fake daemon."""

from collections import Counter
from collections.abc import Container, Sequence
from dataclasses import replace
from itertools import islice

from coterie.cluster.diagnosis.waiting import find_blocked_jobs
from coterie.cluster.interface import Daemon
from coterie.cluster.overview.home import ApprovalsView, HomeView, ListApprovable, RepositoryDetailsView, RepositoryRow
from coterie.cluster.overview.insights.views import DeploymentsView, HistoriesView, PendingDeploymentsView, TimingsView
from coterie.cluster.overview.log_pages import LogPages
from coterie.cluster.overview.run_index import RunFilter
from coterie.cluster.overview.views import (
    ExplainView,
    FailureView,
    JobRow,
    NowView,
    RepositorySummariesView,
    RepositorySummary,
    RunRow,
    RunRowsView,
    WaitingView,
)
from coterie.cluster.triggers.views import RepositoryView
from coterie.cluster.views import JobView, RunView


class FakeOverview:
    """Implements `Overviews` on top of a fake daemon. All runs are on branch main, and all failures are in line 7."""

    def __init__(self, daemon: Daemon) -> None:
        self.daemon = daemon
        self.logs = LogPages(daemon, lambda *_: True)

    async def get_snapshot(self) -> NowView:
        runs, machines = self.daemon.list_runs(1000), self.daemon.list_members()
        running = tuple(_make_job_row(run, job) for run in runs for job in run.jobs if job.status == "running")
        waiting = tuple(_make_job_row(run, job) for run in runs for job in find_blocked_jobs(run.jobs))
        failed = tuple(_make_run_row(run) for run in runs if run.status == "failure")
        lists = {"machines": machines, "running": running, "failed": failed, "waiting": waiting}
        return NowView(
            **lists,
            totals={
                "free": 1,
                "draining": 0,
                "paused": 0,
                "away": 0,
                **{name: len(items) for name, items in lists.items()},
            },
        )

    async def list_rows(self, run_filter: RunFilter, before: str, limit: int) -> RunRowsView:
        runs = self.daemon.list_runs(100_000)
        older = runs[[run.run for run in runs].index(self.daemon.run(before).run) + 1 :] if before else runs
        rows = [row for row in map(_make_run_row, older) if _matches_filter(row, run_filter)]
        page = tuple(islice(rows, limit))
        names = tuple(sorted({run.workflow for run in runs}))
        return RunRowsView(page, page[-1].run if len(rows) > limit else None, names, ("main",), ())

    async def summarize_repositories(
        self, recorded: Sequence[RepositoryView], name: str = ""
    ) -> RepositorySummariesView:
        rows = tuple(map(_make_run_row, self.daemon.list_runs(5)))
        summaries = tuple(
            RepositorySummary(view.repository, True, view.problems, view.default_branch, None, (), (), 0, rows, "", ())
            for view in recorded
        )
        return RepositorySummariesView(summaries, len(summaries))

    async def get_home(
        self, recorded: Sequence[RepositoryView], login: str = "", writable: Container[str] = ()
    ) -> HomeView:
        rows = tuple(
            RepositoryRow(
                view.repository, "main", view.problems, run.run, run.status, run.is_provisional, False, (), 0, None
            )
            for view in recorded
            for run in map(_make_run_row, self.daemon.list_runs(1))
        )
        return HomeView(rows, (), 0, (), 0)

    async def list_details(self, recorded: Sequence[RepositoryView], names: Sequence[str]) -> RepositoryDetailsView:
        return RepositoryDetailsView(())

    async def list_approvals(self, list_approvable: ListApprovable | None = None) -> ApprovalsView:
        return ApprovalsView(())

    async def get_row(self, run: str) -> RunRow:
        return replace(_make_run_row(self.daemon.run(run)), inputs={})

    async def find_test_histories(self, run: str) -> HistoriesView:
        return HistoriesView(self.daemon.run(run).run, (), True)

    async def list_pending_deployments(self, run: str) -> PendingDeploymentsView:
        return PendingDeploymentsView(self.daemon.run(run).run, ())

    async def list_deployments(self, repository: str) -> DeploymentsView:
        return DeploymentsView(repository, ())

    async def measure_timings(self, repository: str) -> TimingsView:
        return TimingsView(repository, ())

    def explain(self, run: str) -> ExplainView:
        view = self.daemon.run(run)
        waiting = (job for job in view.jobs if job.status in ("queued", "waiting"))
        return ExplainView(view.run, tuple(WaitingView(job.id, job.status, job.reason, ()) for job in waiting))


def _matches_filter(row: RunRow, run_filter: RunFilter) -> bool:
    comparisons = (run_filter.status, row.status), (run_filter.workflow, row.workflow), (run_filter.branch, row.branch)
    searchable = f"{row.run} {row.workflow} {row.branch} {row.commit} {row.title} {row.submitter}".casefold()
    names_match = all(
        name.casefold() in ("", actual.casefold()) for name, actual in (*comparisons, (run_filter.tag, row.tag))
    )
    return names_match and not run_filter.commit and run_filter.text.casefold() in searchable


def _make_run_row(run: RunView) -> RunRow:
    failed_job = next((job for job in run.jobs if job.has_failed), None)
    failure = (
        FailureView(failed_job.id, "Test", failed_job.reason, "src/a.py", 7, 3, failed_job.name) if failed_job else None
    )
    return RunRow(
        run=run.run,
        workflow=run.workflow,
        status=run.status,
        event=run.event,
        branch="main",
        tag="",
        commit="0123456789abcdef0123456789abcdef01234567",
        title="Add a test",
        submitter="peer-1",
        submitted_at=run.submitted_at,
        ended_at=run.ended_at,
        jobs=Counter(job.status for job in run.jobs),
        failure=failure,
        why=next((job.reason for job in find_blocked_jobs(run.jobs)), None),
        is_trial=run.is_trial,
        is_provisional=run.finality == "provisional",
        run_attempt=run.run_attempt,
        awaits_approval=any(job.approvers for job in run.jobs)
        and not any(job.status in ("queued", "running") for job in run.jobs),
        may_cancel=run.ended_at is None,
    )


def _make_job_row(run: RunView, job: JobView) -> JobRow:
    name, submitted_at, needs_approval = "peer-1" if job.peer else "", run.submitted_at, bool(job.approvers)
    return JobRow(
        run.run,
        run.workflow,
        job.id,
        job.status,
        job.peer,
        name,
        job.started_at,
        submitted_at,
        job.step,
        job.reason,
        needs_approval,
    )
