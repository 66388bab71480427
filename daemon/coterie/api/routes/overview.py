"""The overview routes (current activity, run lists and log pages), and the change feed that triggers refreshes."""

from typing import Annotated, Final, Literal

from fastapi import APIRouter, Query
from starlette.responses import Response

from coterie.api.feed import open_feed
from coterie.api.responses import build_json_response, describe_response
from coterie.api.routes.insights import add_insight_routes
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.cluster.interface import Daemon
from coterie.cluster.overview import views
from coterie.cluster.overview.log_pages import LINES_MAX
from coterie.cluster.overview.overview import OverviewQueries
from coterie.cluster.overview.run_index import RunFilter
from coterie.cluster.triggers.views import TriggerServices
from coterie.engine.service.service import ExecutionService

ROWS_MAX: Final = 200

FilterText = Annotated[str, Query(max_length=256)]
Attempt = Annotated[int | None, Query(ge=1)]
Status = Literal["", "queued", "running", "completed", "success", "failure", "cancelled", "skipped"]


def build_overview_router(
    overview: OverviewQueries, daemon: Daemon, executions: ExecutionService | None, triggers: TriggerServices | None
) -> APIRouter:
    router = APIRouter()
    _add_list_routes(router, overview)
    _add_log_routes(router, overview)
    add_insight_routes(router, overview)

    @router.get(
        "/v1/feed",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {EVENT_STREAM: {}}}},
    )
    async def changes() -> StreamResponse:
        """Stream `changes` events, which list the changed runs and executions and flag other changes in the coterie."""
        return StreamResponse(lambda: open_feed(daemon, executions), EVENT_STREAM, {"cache-control": "no-store"})

    @router.get("/v1/repository-summaries", **describe_response(views.RepositorySummariesView))
    async def repository_summaries() -> Response:
        """Return each repository's default branch status, open pull requests, recent runs and durations."""
        recorded = triggers.repositories.list_repositories() if triggers else ()
        return build_json_response(await overview.summarize_repositories(recorded))

    return router


def _add_list_routes(router: APIRouter, overview: OverviewQueries) -> None:
    @router.get("/v1/now", **describe_response(views.NowView))
    async def now() -> Response:
        """Return the running jobs and their machines, recent failures, and waiting jobs with their reasons."""
        return build_json_response(await overview.get_snapshot())

    @router.get("/v1/runs", **describe_response(views.RunRowsView))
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
        before: FilterText = "",
        limit: Annotated[int, Query(ge=1, le=ROWS_MAX)] = 50,
    ) -> Response:
        """List run summaries, newest first. To get the next page, pass the response's `next` as `before`."""
        run_filter = RunFilter(
            status, workflow, branch, tag, text, repository, ref, event, actor, commit, since_ms, until_ms
        )
        return build_json_response(await overview.list_rows(run_filter, before, limit))

    @router.get("/v1/runs/{run}", **describe_response(views.RunRow))
    async def row(run: str) -> Response:
        """Return the summary of a run by its ID or a unique ID prefix."""
        return build_json_response(await overview.get_row(run))

    @router.get("/v1/workflows/{run}/explain", **describe_response(views.ExplainView))
    async def explain(run: str) -> Response:
        """Explain why the jobs of a run are waiting, and what prevents each machine from running them."""
        return build_json_response(overview.explain(run))


def _add_log_routes(router: APIRouter, overview: OverviewQueries) -> None:
    @router.get("/v1/workflows/{run}/lines/{job:path}", **describe_response(views.LogLinesView))
    async def lines(
        run: str,
        job: str,
        attempt: Attempt = None,
        first: Annotated[int, Query(alias="from")] = 1,
        count: Annotated[int, Query(ge=0, le=LINES_MAX)] = 1000,
    ) -> Response:
        """Return a range of lines from a job's log. A negative `from` counts from the end."""
        return build_json_response(await overview.logs.read_lines(run, job, attempt, first, count))

    @router.get("/v1/workflows/{run}/search/{job:path}", **describe_response(views.LogMatchesView))
    async def search(
        run: str,
        job: str,
        text: Annotated[str, Query(min_length=1, max_length=256)],
        attempt: Attempt = None,
        after: Annotated[int, Query(ge=0)] = 0,
    ) -> Response:
        """Return the numbers of the lines in a job's log that contain `text`, ignoring case."""
        return build_json_response(await overview.logs.search(run, job, attempt, text, after))
