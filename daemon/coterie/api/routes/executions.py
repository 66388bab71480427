"""The execution routes, which translate between HTTP and `ExecutionService`.

Responses are serialized directly from the dataclasses in `coterie.engine.service.views`.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any

import trio
from fastapi import Query, Request
from pydantic import TypeAdapter, ValidationError
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.events import open_execution_stream
from coterie.api.peer_credentials import describe_peer_user
from coterie.api.problems import RequestRejected, format_validation_errors
from coterie.api.responses import build_json_response
from coterie.api.routing import DASHBOARD, Routes
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.api.uploads import Uploads
from coterie.cluster.interface import Daemon
from coterie.cluster.views import RunView
from coterie.engine.model import Json, StepSpec, WorkflowSpec
from coterie.engine.planning.plan import ExecutionPlan, build_edges, compute_batches
from coterie.engine.planning.spec_document import spec_from_json
from coterie.engine.service import views
from coterie.engine.service.plans import validate
from coterie.engine.service.service import ExecutionService, ExecutionSubmission
from coterie.node.transfer.fetch_server import closing
from coterie_protocols.errors import NotFound, UserError

EXECUTIONS_PATH = "/v1/executions"
LARGE_BODY_BYTES = 256 * 1024
"""Request bodies above this size are parsed in a worker thread."""
SUBMISSION = TypeAdapter(ExecutionSubmission)
EXECUTIONS_MAX = 1000
STEPS_MAX = 1000
COLUMNS_MAX = 1000
TIMELINE_MEDIA_TYPES = {"text": "text/plain; charset=utf-8", "svg": "image/svg+xml"}

Limit = Annotated[int, Query(ge=1, le=EXECUTIONS_MAX)]
Start = Annotated[int, Query(ge=0)]
PageSize = Annotated[int, Query(ge=1, le=STEPS_MAX)]


def add_execution_routes(routes: Routes, daemon: Daemon, executions: ExecutionService, uploads: Uploads) -> None:
    _add_collection_routes(routes, executions, uploads)
    _add_detail_routes(routes, executions)
    _add_stream_routes(routes, executions)
    _add_command_routes(routes, executions)
    _add_plan_routes(routes, daemon, executions)


def _add_collection_routes(routes: Routes, executions: ExecutionService, uploads: Uploads) -> None:
    @routes.post(EXECUTIONS_PATH, status=201, openapi_extra=_describe_submission_body())
    async def submit(request: Request) -> views.ExecutionView:
        """Submit an execution. Responds once the execution is durable and has started."""
        body = await request.body()
        if len(body) > LARGE_BODY_BYTES:
            submission = await trio.to_thread.run_sync(_parse_submission, body)
        else:
            submission = _parse_submission(body)
        with uploads.consume(submission.source) as tree:
            return await executions.submit(submission, describe_peer_user(), tree)

    @routes.get(EXECUTIONS_PATH, DASHBOARD)
    async def newest(limit: Limit = 50, workflow: str | None = None) -> views.ExecutionsView:
        """List executions, newest first, optionally only those of one workflow."""
        return executions.queries.list_views(limit, workflow)


def _add_detail_routes(routes: Routes, executions: ExecutionService) -> None:
    queries = executions.queries

    @routes.get("/v1/executions/{execution}", DASHBOARD)
    async def one(execution: str) -> views.ExecutionView:
        """Return an execution by ID, ID prefix, `@last`, `@last-failed`, or workflow ID (its latest execution)."""
        return queries.get_view(execution)

    @routes.get("/v1/executions/{execution}/steps", DASHBOARD)
    async def steps(execution: str, start: Start = 0, limit: PageSize = 100) -> views.StepsView:
        """Return one page of an execution's steps, ordered by position."""
        return await queries.list_steps(execution, start, limit)

    @routes.get("/v1/executions/{execution}/steps/{step}/result", DASHBOARD)
    async def result(execution: str, step: str) -> views.ResultView | Response:
        """Return the result of a completed step."""
        return Response(await queries.get_result(execution, step), media_type="application/json")

    @routes.get("/v1/executions/{execution}/explain", DASHBOARD)
    async def explain(execution: str, step: str | None = None) -> views.ExplanationView:
        """Explain the state of `step` or, if it is omitted, of all steps that did not complete normally."""
        return queries.explain(execution, step)

    @routes.get("/v1/executions/{execution}/metrics", DASHBOARD)
    async def metrics(execution: str, start: Start = 0, limit: PageSize = 100) -> views.MetricsView:
        """Return the durations, wait times, retries, parallel efficiency and critical path of an execution."""
        return await executions.measurer.get_metrics(execution, start, limit)

    @routes.get("/v1/executions/{execution}/timeline", DASHBOARD)
    async def timeline(
        execution: str,
        format: bodies.TimelineFormat = "json",
        start: Start = 0,
        columns: Annotated[int, Query(ge=20, le=COLUMNS_MAX)] = 80,
    ) -> views.TimelineView | Response:
        """Return the times at which each attempt became ready, started and finished, as JSON, text or SVG."""
        if format == "json":
            return await executions.timelines.get_timeline(execution, start)
        diagram = await executions.timelines.render(execution, format, columns)
        return Response(diagram, media_type=TIMELINE_MEDIA_TYPES[format])


def _add_stream_routes(routes: Routes, executions: ExecutionService) -> None:
    @routes.get("/v1/executions/{execution}/events", DASHBOARD, media_type=EVENT_STREAM)
    async def events(execution: str) -> StreamResponse:
        """Stream `execution` events (coterie.execution/1) and `step` events until the execution finishes."""
        source = partial(open_execution_stream, executions, execution)
        return StreamResponse(source, EVENT_STREAM, {"cache-control": "no-store"})

    @routes.get("/v1/executions/{execution}/logs/{step}", DASHBOARD, media_type="text/plain")
    async def logs(
        execution: str,
        step: str,
        attempt: Annotated[int | None, Query(ge=1)] = None,
        offset: Start = 0,
        follow: bool = False,
    ) -> StreamResponse:
        """Stream the log of an attempt (by default the last) from byte `offset`.

        With `follow`, keep streaming until the attempt finishes.
        """

        @asynccontextmanager
        async def source() -> AsyncGenerator[AsyncIterator[bytes]]:
            async with closing(executions.streams.stream_log(execution, step, attempt, offset, follow)) as chunks:
                yield chunks

        return StreamResponse(source, "text/plain; charset=utf-8")


def _add_command_routes(routes: Routes, executions: ExecutionService) -> None:
    @routes.post("/v1/executions/{execution}/cancel", DASHBOARD)
    async def cancel(execution: str, body: bodies.CancelBody) -> views.ExecutionView:
        """Stop the running steps and start no new ones. Responds once the execution has finished."""
        return await executions.cancel(execution, body.reason)

    @routes.post("/v1/executions/{execution}/pause", DASHBOARD)
    async def pause(execution: str, body: bodies.NoBody | None = None) -> views.ExecutionView:
        """Start no new steps until the execution is resumed. Running steps continue."""
        return await executions.pause(execution)

    @routes.post("/v1/executions/{execution}/resume", DASHBOARD)
    async def resume(execution: str, body: bodies.NoBody | None = None) -> views.ExecutionView:
        """Resume a paused execution."""
        return await executions.resume(execution)

    @routes.post("/v1/executions/{execution}/retry", DASHBOARD)
    async def retry(execution: str, body: bodies.RetryBody) -> views.ExecutionView:
        """Retry one step, or all failed and cancelled steps, within the same execution."""
        return await executions.retry(execution, body.step)

    @routes.post("/v1/executions/{execution}/rerun", DASHBOARD, status=201)
    async def rerun(execution: str, body: bodies.RerunBody) -> views.ExecutionView:
        """Start a new execution of the same plan, and return it."""
        return await executions.rerun(execution, body.failed, body.step)

    @routes.post("/v1/executions/{execution}/skip", DASHBOARD)
    async def skip(execution: str, body: bodies.SkipBody) -> views.ExecutionView:
        """Mark a step as finished without a result, stopping it if it is running."""
        return await executions.skip(execution, body.step, body.reason)

    @routes.post("/v1/executions/{execution}/signal", DASHBOARD)
    async def signal(execution: str, body: bodies.SignalBody) -> views.ExecutionView:
        """Send a signal. It is retained until a `wait` step consumes it."""
        return await executions.signal(execution, body.name, body.data)

    @routes.post("/v1/executions/{execution}/answer", DASHBOARD)
    async def answer(execution: str, body: bodies.AnswerBody) -> views.ExecutionView:
        """Provide the answer to an `input` step."""
        return await executions.answer(execution, body.step, body.value)


def _add_plan_routes(routes: Routes, daemon: Daemon, executions: ExecutionService) -> None:
    plans = executions.plans

    @routes.get("/v1/workflows/{workflow}/execution-plan", DASHBOARD)
    async def execution_plan(workflow: str) -> Response:
        """Return the plan (coterie.execution-plan/1) of an execution, a run, or a workflow's latest execution."""
        try:
            return build_json_response(await plans.get_execution_plan(workflow))
        except UserError as error:
            return build_json_response(build_run_plan(_find_run(daemon, workflow, error)))

    @routes.post("/v1/workflows/{workflow}/validate-dependencies")
    async def validate_dependencies(workflow: str, body: bodies.ValidateBody | None = None) -> views.ValidationView:
        """Validate the workflow in the body, or else the one named in the path. Reports all problems and cycles."""
        if body is not None and body.document is not None:
            return await validate(partial(spec_from_json, body.document))
        try:
            spec = await plans.get_spec(workflow)
        except UserError as error:
            return _build_valid_result(build_run_plan(_find_run(daemon, workflow, error)))
        return await validate(partial(_return_spec, spec))


def _find_run(daemon: Daemon, run: str, original_error: UserError) -> RunView:
    """Return the run with the given ID. Raise `original_error` if there is no such run."""
    try:
        return daemon.run(run)
    except NotFound:
        raise original_error from None


def build_run_plan(run: RunView) -> dict[str, Json]:
    """Build the execution plan of a GitHub Actions run, with one step per task."""
    tasks: dict[str, list[str]] = {}
    for job in run.jobs:
        tasks.setdefault(job.job, []).append(job.id)
    steps = tuple(
        StepSpec(job.id, "job", needs=tuple(id_ for need in job.needs for id_ in tasks.get(need, ())))
        for job in run.jobs
    )
    spec = WorkflowSpec(id=run.workflow, steps=steps)
    index = {step.id: position for position, step in enumerate(steps)}
    batches = compute_batches(build_edges([step.needs for step in steps], index))
    return ExecutionPlan(spec, tuple(batches)).to_json()


def _build_valid_result(plan: Mapping[str, Json]) -> views.ValidationView:
    """Return a successful validation result for a run's plan, which was validated when the run was submitted."""
    batches: list[list[str]] = plan["batches"]
    return views.ValidationView(True, (), (), tuple([tuple(batch) for batch in batches]), tuple(plan["critical_path"]))


def _return_spec(spec: WorkflowSpec) -> WorkflowSpec:
    return spec


def _parse_submission(body: bytes) -> ExecutionSubmission:
    """Parse a submission. Raise RequestRejected if the body is invalid."""
    try:
        return SUBMISSION.validate_json(body)
    except ValidationError as error:
        problems = [{**problem, "loc": ("body", *problem["loc"])} for problem in error.errors(include_url=False)]
        raise RequestRejected(HTTPStatus.UNPROCESSABLE_ENTITY, format_validation_errors(problems)) from None


def _describe_submission_body() -> dict[str, Any]:
    """Return the OpenAPI description of the submission body, which the route parses manually."""
    content = {"application/json": {"schema": SUBMISSION.json_schema()}}
    return {"requestBody": {"required": True, "content": content}}
