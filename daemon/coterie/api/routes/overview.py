"""The overview routes (current activity, run lists and log pages), and the change feed that triggers refreshes."""

from collections.abc import Sequence
from typing import Annotated, Final, Literal

from fastapi import Query

from coterie.api.feed import open_feed
from coterie.api.routes.insights import add_insight_routes
from coterie.api.routing import DASHBOARD, LINK, READER, Routes
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.cluster.interface import Daemon
from coterie.cluster.overview import home, views
from coterie.cluster.overview.log_pages import LINES_MAX
from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.overview.run_index import RunFilter
from coterie.cluster.triggers.views import RepositoryView, TriggerServices
from coterie.engine.service.service import ExecutionService

ROWS_MAX: Final = 200

FilterText = Annotated[str, Query(max_length=256)]
Attempt = Annotated[int | None, Query(ge=1)]
Status = Literal["", "queued", "running", "completed", "success", "failure", "cancelled", "skipped"]


def add_overview_routes(
    routes: Routes,
    overview: OverviewQueries,
    daemon: Daemon,
    executions: ExecutionService | None,
    triggers: TriggerServices | None,
) -> None:
    _add_list_routes(routes, overview)
    _add_log_routes(routes, overview)
    add_insight_routes(routes, overview)

    @routes.get("/v1/feed", DASHBOARD, LINK, READER, media_type=EVENT_STREAM)
    async def changes() -> StreamResponse:
        """Stream `changes` events, which list the changed runs and executions and flag other changes in the coterie."""
        return StreamResponse(lambda: open_feed(daemon, executions), EVENT_STREAM, {"cache-control": "no-store"})

    def list_recorded() -> Sequence[RepositoryView]:
        return triggers.repositories.list_repositories() if triggers else ()

    @routes.get("/v1/repository-summaries", DASHBOARD, READER)
    async def repository_summaries(repository: FilterText = "") -> views.RepositorySummariesView:
        """Return the default branch, pull requests, recent runs and durations of each repository, or of one."""
        return await overview.summarize_repositories(list_recorded(), repository)

    @routes.get("/v1/home", DASHBOARD, READER)
    async def get_home() -> home.HomeView:
        """Return a row for each repository, the broken default branches and the failing pull requests."""
        return await overview.get_home(list_recorded())

    @routes.get("/v1/home/details", DASHBOARD, READER)
    async def details(
        repository: Annotated[list[str], Query(max_length=home.DETAILS_MAX)],
    ) -> home.RepositoryDetailsView:
        """Return the typical duration and the deployed commits of each `repository`, given by its full name."""
        return await overview.list_details(list_recorded(), repository)

    @routes.get("/v1/home/approvals", DASHBOARD, READER)
    async def approvals() -> home.ApprovalsView:
        """Return the jobs that the caller may approve."""
        return await overview.list_approvals()


def _add_list_routes(routes: Routes, overview: OverviewQueries) -> None:
    @routes.get("/v1/now", DASHBOARD)
    async def now() -> views.NowView:
        """Return the running jobs and their machines, recent failures, and waiting jobs with their reasons."""
        return await overview.get_snapshot()

    @routes.get("/v1/runs", DASHBOARD, READER)
    async def rows(
        status: Status = "",
        workflow: FilterText = "",
        branch: FilterText = "",
        tag: FilterText = "",
        text: FilterText = "",
        repository: FilterText = "",
        ref: FilterText = "",
        event: FilterText = "",
        actor: FilterText = "",
        commit: FilterText = "",
        since_ms: int | None = None,
        until_ms: int | None = None,
        latest_attempts: bool = False,
        number: int | None = None,
        before: FilterText = "",
        limit: Annotated[int, Query(ge=1, le=ROWS_MAX)] = 50,
    ) -> views.RunRowsView:
        """List run summaries, newest first. To get the next page, pass the response's `next` as `before`."""
        run_filter = RunFilter(
            status, workflow, branch, tag, text, repository, ref, event, actor, commit, since_ms, until_ms
        )
        run_filter = run_filter._replace(latest_attempts=latest_attempts, number=number)
        return await overview.list_rows(run_filter, before, limit)

    @routes.get("/v1/runs/{run}", DASHBOARD, LINK, READER)
    async def row(run: str) -> views.RunRow:
        """Return the summary of a run by its ID or a unique ID prefix."""
        return await overview.get_row(run)

    @routes.get("/v1/workflows/{run}/explain", DASHBOARD)
    async def explain(run: str) -> views.ExplainView:
        """Explain why the jobs of a run are waiting, and what prevents each machine from running them."""
        return overview.explain(run)


def _add_log_routes(routes: Routes, overview: OverviewQueries) -> None:
    @routes.get("/v1/workflows/{run}/lines/{job:path}", DASHBOARD, LINK, READER)
    async def lines(
        run: str,
        job: str,
        attempt: Attempt = None,
        first: Annotated[int, Query(alias="from")] = 1,
        count: Annotated[int, Query(ge=0, le=LINES_MAX)] = 1000,
    ) -> views.LogLinesView:
        """Return a range of lines from a job's log. A negative `from` counts from the end."""
        return await overview.logs.read_lines(run, job, attempt, first, count)

    @routes.get("/v1/workflows/{run}/search/{job:path}", DASHBOARD, LINK, READER)
    async def search(
        run: str,
        job: str,
        text: Annotated[str, Query(min_length=1, max_length=256)],
        attempt: Attempt = None,
        after: Annotated[int, Query(ge=0)] = 0,
    ) -> views.LogMatchesView:
        """Return the numbers of the lines in a job's log that contain `text`, ignoring case."""
        return await overview.logs.search(run, job, attempt, text, after)
