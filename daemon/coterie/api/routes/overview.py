"""The routes that answer what people ask first, and the stream that tells them when to ask again."""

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
    """All of them."""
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
        """`changes` events: which runs and executions changed, and whether anything else of the coterie did."""
        return StreamResponse(lambda: feed(daemon, executions), EVENT_STREAM, {"cache-control": "no-store"})

    use(changes)
    return router


def _lists(router: APIRouter, overview: Overviews) -> None:
    @router.get("/v1/now", **answers(views.NowView))
    async def now() -> Response:
        """Tells what runs where, what failed and on which line, what waits and why."""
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
        """The newest runs first, one line each; `before` is the `next` of the list that came before."""
        return json_answer(await overview.rows(RunFilter(status, workflow, branch, tag, text), before, limit))

    @router.get("/v1/runs/{run}", **answers(views.RunRow))
    async def row(run: str) -> Response:
        """One of them, by its id or a unique prefix."""
        return json_answer(await overview.row(run))

    @router.get("/v1/workflows/{run}/explain", **answers(views.ExplainView))
    async def explain(run: str) -> Response:
        """Explains why the jobs of a run wait, and what stands in the way on each machine."""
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
        """A part of a job's output by the numbers of its lines; a negative `from` counts from the end."""
        return json_answer(await overview.logs.lines(run, job, attempt, first, count))

    @router.get("/v1/workflows/{run}/search/{job:path}", **answers(views.LogMatchesView))
    async def search(
        run: str,
        job: str,
        text: Annotated[str, Query(min_length=1, max_length=256)],
        attempt: Attempt = None,
        after: Annotated[int, Query(ge=0)] = 0,
    ) -> Response:
        """The lines of a job's output that contain a text, in upper or lower case."""
        return json_answer(await overview.logs.search(run, job, attempt, text, after))

    use(lines, search)
