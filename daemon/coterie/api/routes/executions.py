"""The routes of executions, each a thin translation between HTTP and `Executions`.

Answers are dataclasses of `coterie.engine.service.views`, turned into JSON as they are.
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
"""A larger request body is parsed in a thread."""
SUBMISSION = TypeAdapter(ExecutionSubmission)
EXECUTIONS_MAX = 1000
STEPS_MAX = 1000
COLUMNS_MAX = 1000
PICTURES = {"text": "text/plain; charset=utf-8", "svg": "image/svg+xml"}

Limit = Annotated[int, Query(ge=1, le=EXECUTIONS_MAX)]
Start = Annotated[int, Query(ge=0)]
Page = Annotated[int, Query(ge=1, le=STEPS_MAX)]


def execution_routes(daemon: Daemon, executions: Executions, uploads: Uploads) -> APIRouter:
    """The routes under /v1/executions, and those of /v1/workflows for plans."""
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
        """Submits an execution; it is durable and has begun when this answers."""
        body = await request.body()
        if len(body) > LARGE_BODY_BYTES:
            submission = await trio.to_thread.run_sync(_parse_submission, body)
        else:
            submission = _parse_submission(body)
        with uploads.taken(submission.source) as tree:
            return json_answer(await executions.submit(submission, describe_peer_user(), tree), 201)

    @router.get(EXECUTIONS_PATH, **answers(views.ExecutionsView))
    async def newest(limit: Limit = 50, workflow: str | None = None) -> Response:
        """The newest executions first, of one workflow or of all."""
        return json_answer(executions.reading.views(limit, workflow))

    use(submit, newest)


def _details(router: APIRouter, executions: Executions) -> None:
    reading = executions.reading

    @router.get("/v1/executions/{execution}", **answers(views.ExecutionView))
    async def one(execution: str) -> Response:
        """One execution: by its id, a prefix of it, `@last`, `@last-failed`, or the newest of a workflow's id."""
        return json_answer(reading.view(execution))

    @router.get("/v1/executions/{execution}/steps", **answers(views.StepsView))
    async def steps(execution: str, start: Start = 0, limit: Page = 100) -> Response:
        """Its steps by position, a page."""
        return json_answer(await reading.steps(execution, start, limit))

    @router.get("/v1/executions/{execution}/steps/{step}/result", **answers(views.ResultView))
    async def result(execution: str, step: str) -> Response:
        """The result of a completed step."""
        return Response(await reading.result(execution, step), media_type="application/json")

    @router.get("/v1/executions/{execution}/explain", **answers(views.ExplanationView))
    async def explain(execution: str, step: str | None = None) -> Response:
        """Explains the state of a step; without one, of all that did not simply complete."""
        return json_answer(reading.explain(execution, step))

    @router.get("/v1/executions/{execution}/metrics", **answers(views.MetricsView))
    async def metrics(execution: str, start: Start = 0, limit: Page = 100) -> Response:
        """The durations, waits, retries, parallel efficiency and critical path of an execution."""
        return json_answer(await executions.measuring.metrics(execution, start, limit))

    @router.get("/v1/executions/{execution}/timeline", **answers(views.TimelineView))
    async def timeline(
        execution: str,
        format: bodies.Picture = "json",
        start: Start = 0,
        columns: Annotated[int, Query(ge=20, le=COLUMNS_MAX)] = 80,
    ) -> Response:
        """The times at which each attempt was ready, began and ended; as JSON, or as a picture."""
        if format == "json":
            return json_answer(await executions.timelines.timeline(execution, start))
        picture = await executions.timelines.picture(execution, format, columns)
        return Response(picture, media_type=PICTURES[format])

    use(one, steps, result, explain, metrics, timeline)


def _streams(router: APIRouter, executions: Executions) -> None:
    @router.get(
        "/v1/executions/{execution}/events",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {EVENT_STREAM: {}}}},
    )
    async def events(execution: str) -> StreamResponse:
        """`execution` events with coterie.execution/1, and `step` events, until it has ended."""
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
        """The output of an attempt (by default the last one), from byte `offset` on; with `follow` until it ends."""

        @asynccontextmanager
        async def source() -> AsyncGenerator[AsyncIterator[bytes]]:
            async with closing(executions.following.log(execution, step, attempt, offset, follow)) as chunks:
                yield chunks

        return StreamResponse(source, "text/plain; charset=utf-8")

    use(events, logs)


def _commands(router: APIRouter, executions: Executions) -> None:
    changed = answers(views.ExecutionView)

    @router.post("/v1/executions/{execution}/cancel", **changed)
    async def cancel(execution: str, body: bodies.CancelBody) -> Response:
        """Stops what runs and starts nothing more; answers once it has ended."""
        return json_answer(await executions.cancel(execution, body.reason))

    @router.post("/v1/executions/{execution}/pause", **changed)
    async def pause(execution: str, body: bodies.NoBody | None = None) -> Response:
        """Starts nothing more until it is resumed; what runs goes on."""
        return json_answer(await executions.pause(execution))

    @router.post("/v1/executions/{execution}/resume", **changed)
    async def resume(execution: str, body: bodies.NoBody | None = None) -> Response:
        """Goes on with a paused execution."""
        return json_answer(await executions.resume(execution))

    @router.post("/v1/executions/{execution}/retry", **changed)
    async def retry(execution: str, body: bodies.RetryBody) -> Response:
        """Tries failed and cancelled steps (or one) again, in the same execution."""
        return json_answer(await executions.retry(execution, body.step))

    @router.post("/v1/executions/{execution}/rerun", **answers(views.ExecutionView, 201))
    async def rerun(execution: str, body: bodies.RerunBody) -> Response:
        """Executes the same plan again, as a new execution, which this answers with."""
        return json_answer(await executions.rerun(execution, body.failed, body.step), 201)

    @router.post("/v1/executions/{execution}/skip", **changed)
    async def skip(execution: str, body: bodies.SkipBody) -> Response:
        """Has a step count as done without a result; one that runs is stopped."""
        return json_answer(await executions.skip(execution, body.step, body.reason))

    @router.post("/v1/executions/{execution}/signal", **changed)
    async def signal(execution: str, body: bodies.SignalBody) -> Response:
        """Sends a signal, which a `wait` step takes, now or later."""
        return json_answer(await executions.signal(execution, body.name, body.data))

    @router.post("/v1/executions/{execution}/answer", **changed)
    async def answer(execution: str, body: bodies.AnswerBody) -> Response:
        """Answers an `input` step."""
        return json_answer(await executions.answer(execution, body.step, body.value))

    use(cancel, pause, resume, retry, rerun, skip, signal, answer)


def _plans(router: APIRouter, daemon: Daemon, executions: Executions) -> None:
    planning = executions.planning

    @router.get("/v1/workflows/{workflow}/execution-plan", status_code=200, response_model=None)
    async def execution_plan(workflow: str) -> Response:
        """The plan (coterie.execution-plan/1) of a workflow's newest execution, of an execution, or of a run."""
        try:
            return json_answer(await planning.execution_plan(workflow))
        except UserError as error:
            return json_answer(plan_of_run(_run(daemon, workflow, error)))

    @router.post("/v1/workflows/{workflow}/validate-dependencies", **answers(views.ValidationView))
    async def validate_dependencies(workflow: str, body: bodies.ValidateBody) -> Response:
        """Is the workflow of the document sound, or the one that the path names? With every problem and cycle."""
        if body.document is not None:
            return json_answer(await validate(partial(spec_from_json, body.document)))
        try:
            spec = await planning.spec(workflow)
        except UserError as error:
            return json_answer(_sound(plan_of_run(_run(daemon, workflow, error))))
        return json_answer(await validate(partial(_same, spec)))

    use(execution_plan, validate_dependencies)


def _run(daemon: Daemon, run: str, otherwise: UserError) -> RunView:
    """The run of that id. Raises `otherwise` where there is none either."""
    try:
        return daemon.run(run)
    except NotFound:
        raise otherwise from None


def plan_of_run(run: RunView) -> dict[str, Json]:
    """The plan of a run of a GitHub Actions file, a step for each task."""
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
    """The plan of a run as one without problems: it was planned before the run began."""
    listed: list[list[str]] = plan["batches"]
    return views.ValidationView(True, (), (), tuple([tuple(batch) for batch in listed]), tuple(plan["critical_path"]))


def _same(spec: WorkflowSpec) -> WorkflowSpec:
    return spec


def _parse_submission(body: bytes) -> ExecutionSubmission:
    """Raises RequestRefused if the body is invalid."""
    try:
        return SUBMISSION.validate_json(body)
    except ValidationError as error:
        problems = [{**problem, "loc": ("body", *problem["loc"])} for problem in error.errors(include_url=False)]
        raise RequestRefused(HTTPStatus.UNPROCESSABLE_ENTITY, sentence_of(problems)) from None


def _submission_body() -> dict[str, Any]:
    """The OpenAPI description of a body that the route reads by itself."""
    content = {"application/json": {"schema": SUBMISSION.json_schema()}}
    return {"requestBody": {"required": True, "content": content}}
