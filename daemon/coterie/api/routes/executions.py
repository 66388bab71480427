"""The execution routes, which translate between HTTP and `Executions`.

Responses are serialized directly from the dataclasses in `coterie.engine.service.views`.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any

import trio
from fastapi import APIRouter, Query, Request
from pydantic import TypeAdapter, ValidationError
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.answers import answers, json_answer, use
from coterie.api.events import execution_stream
from coterie.api.peer_credentials import describe_peer_user
from coterie.api.problems import RequestRefused, sentence_of
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.api.uploads import Uploads
from coterie.cluster.interface import Daemon
from coterie.cluster.views import RunView
from coterie.engine.model import Json, StepSpec, WorkflowSpec
from coterie.engine.planning.plan import ExecutionPlan, batches_of, edges_of
from coterie.engine.planning.spec_document import spec_from_json
from coterie.engine.service import views
from coterie.engine.service.planning import validate
from coterie.engine.service.service import Executions, ExecutionSubmission
from coterie.peer.serving import closing
from coterie_protocols.errors import NotFound, UserError

EXECUTIONS_PATH = "/v1/executions"
LARGE_BODY_BYTES = 256 * 1024
"""Request bodies above this size are parsed in a worker thread."""
SUBMISSION = TypeAdapter(ExecutionSubmission)
EXECUTIONS_MAX = 1000
STEPS_MAX = 1000
COLUMNS_MAX = 1000
PICTURES = {"text": "text/plain; charset=utf-8", "svg": "image/svg+xml"}

Limit = Annotated[int, Query(ge=1, le=EXECUTIONS_MAX)]
Start = Annotated[int, Query(ge=0)]
Page = Annotated[int, Query(ge=1, le=STEPS_MAX)]


def execution_routes(daemon: Daemon, executions: Executions, uploads: Uploads) -> APIRouter:
    """Create the routes under /v1/executions, and the plan routes under /v1/workflows."""
    router = APIRouter()
    _lists(router, executions, uploads)
    _details(router, executions)
    _streams(router, executions)
    _commands(router, executions)
    _plans(router, daemon, executions)
    return router


def _lists(router: APIRouter, executions: Executions, uploads: Uploads) -> None:
    @router.post(EXECUTIONS_PATH, **answers(views.ExecutionView, 201), openapi_extra=_submission_body())
    async def submit(request: Request) -> Response:
        """Submit an execution. Responds once the execution is durable and has started."""
        body = await request.body()
        if len(body) > LARGE_BODY_BYTES:
            submission = await trio.to_thread.run_sync(_parse_submission, body)
        else:
            submission = _parse_submission(body)
        with uploads.taken(submission.source) as tree:
            return json_answer(await executions.submit(submission, describe_peer_user(), tree), 201)

    @router.get(EXECUTIONS_PATH, **answers(views.ExecutionsView))
    async def newest(limit: Limit = 50, workflow: str | None = None) -> Response:
        """List executions, newest first, optionally only those of one workflow."""
        return json_answer(executions.reading.views(limit, workflow))

    use(submit, newest)


def _details(router: APIRouter, executions: Executions) -> None:
    queries = executions.reading

    @router.get("/v1/executions/{execution}", **answers(views.ExecutionView))
    async def one(execution: str) -> Response:
        """Return an execution by ID, ID prefix, `@last`, `@last-failed`, or workflow ID (its latest execution)."""
        return json_answer(queries.view(execution))

    @router.get("/v1/executions/{execution}/steps", **answers(views.StepsView))
    async def steps(execution: str, start: Start = 0, limit: Page = 100) -> Response:
        """Return one page of an execution's steps, ordered by position."""
        return json_answer(await queries.steps(execution, start, limit))

    @router.get("/v1/executions/{execution}/steps/{step}/result", **answers(views.ResultView))
    async def result(execution: str, step: str) -> Response:
        """Return the result of a completed step."""
        return Response(await queries.result(execution, step), media_type="application/json")

    @router.get("/v1/executions/{execution}/explain", **answers(views.ExplanationView))
    async def explain(execution: str, step: str | None = None) -> Response:
        """Explain the state of `step` or, if it is omitted, of all steps that did not complete normally."""
        return json_answer(queries.explain(execution, step))

    @router.get("/v1/executions/{execution}/metrics", **answers(views.MetricsView))
    async def metrics(execution: str, start: Start = 0, limit: Page = 100) -> Response:
        """Return the durations, wait times, retries, parallel efficiency and critical path of an execution."""
        return json_answer(await executions.measuring.metrics(execution, start, limit))

    @router.get("/v1/executions/{execution}/timeline", **answers(views.TimelineView))
    async def timeline(
        execution: str,
        format: bodies.Picture = "json",
        start: Start = 0,
        columns: Annotated[int, Query(ge=20, le=COLUMNS_MAX)] = 80,
    ) -> Response:
        """Return the times at which each attempt became ready, started and finished, as JSON, text or SVG."""
        if format == "json":
            return json_answer(await executions.timelines.timeline(execution, start))
        diagram = await executions.timelines.picture(execution, format, columns)
        return Response(diagram, media_type=PICTURES[format])

    use(one, steps, result, explain, metrics, timeline)


def _streams(router: APIRouter, executions: Executions) -> None:
    @router.get(
        "/v1/executions/{execution}/events",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {EVENT_STREAM: {}}}},
    )
    async def events(execution: str) -> StreamResponse:
        """Stream `execution` events (coterie.execution/1) and `step` events until the execution finishes."""
        source = partial(execution_stream, executions, execution)
        return StreamResponse(source, EVENT_STREAM, {"cache-control": "no-store"})

    @router.get(
        "/v1/executions/{execution}/logs/{step}",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {"text/plain": {}}}},
    )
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
            async with closing(executions.following.log(execution, step, attempt, offset, follow)) as chunks:
                yield chunks

        return StreamResponse(source, "text/plain; charset=utf-8")

    use(events, logs)


def _commands(router: APIRouter, executions: Executions) -> None:
    execution_response = answers(views.ExecutionView)

    @router.post("/v1/executions/{execution}/cancel", **execution_response)
    async def cancel(execution: str, body: bodies.CancelBody) -> Response:
        """Stop the running steps and start no new ones. Responds once the execution has finished."""
        return json_answer(await executions.cancel(execution, body.reason))

    @router.post("/v1/executions/{execution}/pause", **execution_response)
    async def pause(execution: str, body: bodies.NoBody | None = None) -> Response:
        """Start no new steps until the execution is resumed. Running steps continue."""
        return json_answer(await executions.pause(execution))

    @router.post("/v1/executions/{execution}/resume", **execution_response)
    async def resume(execution: str, body: bodies.NoBody | None = None) -> Response:
        """Resume a paused execution."""
        return json_answer(await executions.resume(execution))

    @router.post("/v1/executions/{execution}/retry", **execution_response)
    async def retry(execution: str, body: bodies.RetryBody) -> Response:
        """Retry one step, or all failed and cancelled steps, within the same execution."""
        return json_answer(await executions.retry(execution, body.step))

    @router.post("/v1/executions/{execution}/rerun", **answers(views.ExecutionView, 201))
    async def rerun(execution: str, body: bodies.RerunBody) -> Response:
        """Start a new execution of the same plan, and return it."""
        return json_answer(await executions.rerun(execution, body.failed, body.step), 201)

    @router.post("/v1/executions/{execution}/skip", **execution_response)
    async def skip(execution: str, body: bodies.SkipBody) -> Response:
        """Mark a step as finished without a result, stopping it if it is running."""
        return json_answer(await executions.skip(execution, body.step, body.reason))

    @router.post("/v1/executions/{execution}/signal", **execution_response)
    async def signal(execution: str, body: bodies.SignalBody) -> Response:
        """Send a signal. It is retained until a `wait` step consumes it."""
        return json_answer(await executions.signal(execution, body.name, body.data))

    @router.post("/v1/executions/{execution}/answer", **execution_response)
    async def answer(execution: str, body: bodies.AnswerBody) -> Response:
        """Provide the answer to an `input` step."""
        return json_answer(await executions.answer(execution, body.step, body.value))

    use(cancel, pause, resume, retry, rerun, skip, signal, answer)


def _plans(router: APIRouter, daemon: Daemon, executions: Executions) -> None:
    plans = executions.planning

    @router.get("/v1/workflows/{workflow}/execution-plan", status_code=200, response_model=None)
    async def execution_plan(workflow: str) -> Response:
        """Return the plan (coterie.execution-plan/1) of an execution, a run, or a workflow's latest execution."""
        try:
            return json_answer(await plans.execution_plan(workflow))
        except UserError as error:
            return json_answer(plan_of_run(_run(daemon, workflow, error)))

    @router.post("/v1/workflows/{workflow}/validate-dependencies", **answers(views.ValidationView))
    async def validate_dependencies(workflow: str, body: bodies.ValidateBody) -> Response:
        """Validate the workflow in the body, or else the one named in the path. Reports all problems and cycles."""
        if body.document is not None:
            return json_answer(await validate(partial(spec_from_json, body.document)))
        try:
            spec = await plans.spec(workflow)
        except UserError as error:
            return json_answer(_sound(plan_of_run(_run(daemon, workflow, error))))
        return json_answer(await validate(partial(_same, spec)))

    use(execution_plan, validate_dependencies)


def _run(daemon: Daemon, run: str, original_error: UserError) -> RunView:
    """Return the run with the given ID. Raise `original_error` if there is no such run."""
    try:
        return daemon.run(run)
    except NotFound:
        raise original_error from None


def plan_of_run(run: RunView) -> dict[str, Json]:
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
    batches = batches_of(edges_of([step.needs for step in steps], index))
    return ExecutionPlan(spec, tuple(batches)).to_json()


def _sound(plan: Mapping[str, Json]) -> views.ValidationView:
    """Return a successful validation result for a run's plan, which was validated when the run was submitted."""
    batches: list[list[str]] = plan["batches"]
    return views.ValidationView(True, (), (), tuple([tuple(batch) for batch in batches]), tuple(plan["critical_path"]))


def _same(spec: WorkflowSpec) -> WorkflowSpec:
    return spec


def _parse_submission(body: bytes) -> ExecutionSubmission:
    """Parse a submission. Raise RequestRejected if the body is invalid."""
    try:
        return SUBMISSION.validate_json(body)
    except ValidationError as error:
        problems = [{**problem, "loc": ("body", *problem["loc"])} for problem in error.errors(include_url=False)]
        raise RequestRefused(HTTPStatus.UNPROCESSABLE_ENTITY, sentence_of(problems)) from None


def _submission_body() -> dict[str, Any]:
    """Return the OpenAPI description of the submission body, which the route parses manually."""
    content = {"application/json": {"schema": SUBMISSION.json_schema()}}
    return {"requestBody": {"required": True, "content": content}}
