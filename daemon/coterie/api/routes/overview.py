"""The overview routes (current activity, run lists and log pages), and the change feed that triggers refreshes."""

from typing import Annotated, Final, Literal

from fastapi import APIRouter, Query
from starlette.responses import Response

from coterie.api.answers import answers, json_answer, use
from coterie.api.feed import feed
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.cluster.interface import Daemon
from coterie.cluster.overview import views
from coterie.cluster.overview.log_pages import LINES_MAX
from coterie.cluster.overview.overview import Overviews
from coterie.cluster.overview.run_index import RunFilter
from coterie.engine.service.service import Executions

ROWS_MAX: Final = 200

Wish = Annotated[str, Query(max_length=256)]
Attempt = Annotated[int | None, Query(ge=1)]
Status = Literal["", "queued", "running", "success", "failure", "cancelled"]


def overview_routes(overview: Overviews, daemon: Daemon, executions: Executions | None) -> APIRouter:
    router = APIRouter()
    _lists(router, overview)
    _logs(router, overview)

    @router.get(
        "/v1/feed",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {EVENT_STREAM: {}}}},
    )
    async def changes() -> StreamResponse:
        """Stream `changes` events, which list the changed runs and executions and flag other changes in the coterie."""
        return StreamResponse(lambda: feed(daemon, executions), EVENT_STREAM, {"cache-control": "no-store"})

    use(changes)
    return router


def _lists(router: APIRouter, overview: Overviews) -> None:
    @router.get("/v1/now", **answers(views.NowView))
    async def now() -> Response:
        """Return the running jobs and their machines, recent failures, and waiting jobs with their reasons."""
        return json_answer(await overview.now())

    @router.get("/v1/runs", **answers(views.RunRowsView))
    async def rows(
        status: Status = "",
        workflow: Wish = "",
        branch: Wish = "",
        tag: Wish = "",
        text: Wish = "",
        before: Wish = "",
        limit: Annotated[int, Query(ge=1, le=ROWS_MAX)] = 50,
    ) -> Response:
        """List run summaries, newest first. To get the next page, pass the response's `next` as `before`."""
        return json_answer(await overview.rows(RunFilter(status, workflow, branch, tag, text), before, limit))

    @router.get("/v1/runs/{run}", **answers(views.RunRow))
    async def row(run: str) -> Response:
        """Return the summary of a run by its ID or a unique ID prefix."""
        return json_answer(await overview.row(run))

    @router.get("/v1/workflows/{run}/explain", **answers(views.ExplainView))
    async def explain(run: str) -> Response:
        """Explain why the jobs of a run are waiting, and what prevents each machine from running them."""
        return json_answer(overview.explain(run))

    use(now, rows, row, explain)


def _logs(router: APIRouter, overview: Overviews) -> None:
    @router.get("/v1/workflows/{run}/lines/{job:path}", **answers(views.LogLinesView))
    async def lines(
        run: str,
        job: str,
        attempt: Attempt = None,
        first: Annotated[int, Query(alias="from")] = 1,
        count: Annotated[int, Query(ge=0, le=LINES_MAX)] = 1000,
    ) -> Response:
        """Return a range of lines from a job's log. A negative `from` counts from the end."""
        return json_answer(await overview.logs.lines(run, job, attempt, first, count))

    @router.get("/v1/workflows/{run}/search/{job:path}", **answers(views.LogMatchesView))
    async def search(
        run: str,
        job: str,
        text: Annotated[str, Query(min_length=1, max_length=256)],
        attempt: Attempt = None,
        after: Annotated[int, Query(ge=0)] = 0,
    ) -> Response:
        """Return the numbers of the lines in a job's log that contain `text`, ignoring case."""
        return json_answer(await overview.logs.search(run, job, attempt, text, after))

    use(lines, search)
