"""The FastAPI application and its core routes, which translate between HTTP and the `Daemon` protocol."""

import os
from contextlib import aclosing
from typing import Annotated, Any, cast

from fastapi import APIRouter, FastAPI, Query, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import PlainTextResponse
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.answers import Health, Problem, Source, Stopping, answers, described_when_asked, json_answer, use
from coterie.api.bodies import DOCUMENT_BYTES_MAX
from coterie.api.events import event_stream
from coterie.api.guard import Guard
from coterie.api.problems import MEDIA_TYPE, body_of, problem_of_status, sentence_of
from coterie.api.routes.blobs import BLOBS_PATH, blob_routes
from coterie.api.routes.dashboard import dashboard_routes
from coterie.api.routes.executions import EXECUTIONS_PATH, execution_routes
from coterie.api.routes.machine import check_routes, disk_routes, notify_routes, policy_routes
from coterie.api.routes.members import member_routes
from coterie.api.routes.network import bootstrap_routes, network_routes
from coterie.api.routes.overview import overview_routes
from coterie.api.routes.secrets import environment_routes, value_routes
from coterie.api.routes.tasks import task_routes
from coterie.api.routes.triggers import trigger_routes
from coterie.api.services import Services
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.api.uploads import Uploads
from coterie.cluster import views
from coterie.cluster.interface import Daemon
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.monitoring.health_checks import Checks
from coterie.retention.views import KeepBody, KeptRunView

RUNS_MAX = 1000
SOURCES_PATH = "/v1/sources"
OPENAPI_PATH = "/v1/openapi.json"


@described_when_asked
def create_app(daemon: Daemon, services: Services, uploads: Uploads, version: str) -> FastAPI:
    """Create the application, with routes for `daemon` and for each service that is present."""
    app = FastAPI(
        title="Coterie control socket",
        version=version,
        openapi_url=OPENAPI_PATH,
        docs_url=None,
        redoc_url=None,
        responses={"4XX": {"model": Problem}, "5XX": {"model": Problem}},
    )
    app.include_router(_views(daemon))
    app.include_router(_actions(daemon, uploads))
    app.include_router(_streams(daemon))
    app.include_router(value_routes(daemon, "secrets"))
    app.include_router(value_routes(daemon, "variables"))
    app.include_router(environment_routes(daemon))
    report = None if services.reporting is None else services.reporting.report
    app.include_router(check_routes(Checks(daemon, report, services.triggers, services.notifying)))
    if services.executions is not None:
        app.include_router(execution_routes(daemon, services.executions, uploads))
    if services.triggers is not None:
        app.include_router(trigger_routes(services.triggers, uploads))
    if services.searching is not None:
        app.include_router(bootstrap_routes(services.searching))
    if services.blobs is not None:
        app.include_router(blob_routes(services.blobs))
    if services.reporting is not None:
        app.include_router(network_routes(daemon, services.reporting))
    if services.served is not None:
        app.include_router(policy_routes(services.served))
    if services.tasks is not None:
        app.include_router(task_routes(services.tasks))
    if services.overview is not None:
        app.include_router(overview_routes(services.overview, daemon, services.executions))
    if services.page is not None:
        app.include_router(dashboard_routes(services.page))
    if services.notifying is not None:
        app.include_router(notify_routes(services.notifying))
    if services.membership is not None:
        app.include_router(member_routes(services.membership))
    if services.disk is not None:
        app.include_router(disk_routes(services.disk))
    warning = services.membership.warning if services.membership is not None else str
    body_limits = {EXECUTIONS_PATH: DOCUMENT_BYTES_MAX}
    app.add_middleware(
        cast("Any", Guard), streamed=frozenset({SOURCES_PATH, BLOBS_PATH}), large=body_limits, warning=warning
    )
    app.add_exception_handler(RequestValidationError, _invalid)
    app.add_exception_handler(HTTPException, _plain)
    return app


def _views(daemon: Daemon) -> APIRouter:
    router = APIRouter()

    @router.get("/v1/status", **answers(views.StatusView))
    async def status() -> Response:
        """Return a summary of the daemon's state."""
        return json_answer(daemon.status())

    @router.get("/v1/members", **answers(views.MembersView))
    async def members() -> Response:
        """List the members of the coterie, starting with this peer."""
        return json_answer(views.MembersView(daemon.members(), daemon.shared_invitations(), daemon.former_members()))

    @router.get("/v1/clock", **answers(views.ClockView))
    async def clock() -> Response:
        """Return the heads, frontier and digest of the Merkle clock."""
        return json_answer(daemon.clock())

    @router.get("/v1/workflows", **answers(views.RunsView))
    async def runs(limit: Annotated[int, Query(ge=1, le=RUNS_MAX)] = 50) -> Response:
        """List runs, newest first."""
        return json_answer(views.RunsView(daemon.runs(limit)))

    @router.get("/v1/workflows/{run}", **answers(views.RunView))
    async def run(run: str) -> Response:
        """Return a run by its ID or a unique ID prefix."""
        return json_answer(daemon.run(run))

    @router.get("/v1/workflows/{run}/steps", **answers(views.RunStepsView))
    async def steps(run: str, summaries: bool = False) -> Response:
        """Return the step results of finished jobs. With `summaries`, include the Markdown step summaries."""
        return json_answer(views.RunStepsView(await daemon.steps(run, summaries)))

    @router.get("/v1/workflows/{run}/artifacts", **answers(views.ArtifactsView))
    async def artifacts(run: str) -> Response:
        """List the artifacts that a run has produced so far."""
        return json_answer(views.ArtifactsView(daemon.artifacts(run)))

    @router.get("/v1/health", **answers(Health))
    async def health() -> Response:
        """Check that the daemon is serving requests."""
        return json_answer(Health(daemon.isolation))

    @router.get("/metrics", response_class=PlainTextResponse)
    async def metrics() -> Response:
        """Return counters and gauges in the Prometheus text format."""
        return Response(daemon.metrics(), media_type=CONTENT_TYPE_LATEST)

    use(status, members, clock, runs, run, steps, artifacts, health, metrics)
    return router


def _actions(daemon: Daemon, uploads: Uploads) -> APIRouter:
    router = APIRouter()

    @router.post(SOURCES_PATH, **answers(Source, 201))
    async def upload(request: Request) -> Response:
        """Upload a source tree as a tar file, for use in one submission."""
        async with aclosing(request.stream()) as chunks:
            name, size = await uploads.receive(chunks)
        return json_answer(Source(name, size), 201)

    @router.post("/v1/workflows", **answers(views.RunView, 201))
    async def submit(body: SubmitRequest) -> Response:
        """Plan and submit a run. Responds once the submission is durable."""
        with uploads.taken(body.source) as source:
            return json_answer(await daemon.submit(body, source), 201)

    @router.post("/v1/workflows/{run}/rerun", **answers(views.RunView, 201))
    async def rerun(run: str, body: RerunRequest) -> Response:
        """Resubmit a finished run, and return the new run."""
        return json_answer(await daemon.rerun(run, body), 201)

    @router.post("/v1/workflows/{run}/cancel", **answers(views.RunView))
    async def cancel(run: str, body: bodies.CancelBody) -> Response:
        """Cancel a run: stop its running jobs and start no new ones. Has no effect on a finished run."""
        return json_answer(await daemon.cancel(run, body.reason))

    @router.post("/v1/workflows/{run}/approval", **answers(views.RunView))
    async def approve(run: str, body: bodies.ApprovalBody) -> Response:
        """Approve or reject the jobs that are waiting for this peer's approval."""
        return json_answer(await daemon.approve(run, body.job, body.reject, body.comment))

    @router.post("/v1/workflows/{run}/keep", **answers(KeptRunView))
    async def keep(run: str, body: KeepBody) -> Response:
        """Pin or unpin a run. All members retain the data of a pinned run indefinitely."""
        return json_answer(await daemon.keep(run, body.keep))

    @router.post("/v1/invites", **answers(views.InviteView, 201))
    async def invite(body: bodies.InviteBody) -> Response:
        """Create an invitation token."""
        return json_answer(daemon.invite(body.roles, body.labels, body.uses, body.valid_s), 201)

    @router.post("/v1/store/verify", **answers(views.VerifyView))
    async def verify() -> Response:
        """Verify every stored event, rebuild the derived state and compare the digests."""
        return json_answer(await daemon.verify())

    @router.post("/v1/stop", **answers(Stopping, 202))
    async def stop() -> Response:
        """Start a graceful shutdown after this response has been sent."""
        response = json_answer(Stopping(os.getpid()), 202)
        response.background = BackgroundTask(_stop, daemon)
        return response

    use(upload, submit, rerun, cancel, approve, keep, invite, verify, stop)
    return router


def _streams(daemon: Daemon) -> APIRouter:
    router = APIRouter()

    @router.get(
        "/v1/events",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {EVENT_STREAM: {}}}},
    )
    async def events(run: str | None = None) -> StreamResponse:
        """Stream `run` events (coterie.run/1) and `coterie` events (coterie.status/1)."""
        return StreamResponse(lambda: event_stream(daemon, run), EVENT_STREAM, {"cache-control": "no-store"})

    @router.get(
        "/v1/workflows/{run}/logs/{job:path}",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {"text/plain": {}}}},
    )
    async def logs(
        run: str,
        job: str,
        attempt: Annotated[int | None, Query(ge=1)] = None,
        offset: int = 0,
        follow: bool = False,
    ) -> StreamResponse:
        """Stream a job's log from byte `offset`. With `follow`, keep streaming until the job finishes.

        A negative `offset` counts from the current end of the log. `attempt` defaults to the attempt that determines
        the job's result.
        """
        return StreamResponse(lambda: daemon.logs(run, job, attempt, offset, follow), "text/plain; charset=utf-8")

    @router.get(
        "/v1/workflows/{run}/artifacts/{name}",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {"application/zip": {}}}},
    )
    async def artifact(run: str, name: str) -> StreamResponse:
        """Download an artifact as a zip file, fetching it from another peer if necessary."""
        return StreamResponse(lambda: daemon.artifact(run, name), "application/zip")

    use(events, logs, artifact)
    return router


async def _stop(daemon: Daemon) -> None:
    daemon.stop()


async def _invalid(_: Request, error: Exception) -> Response:
    assert isinstance(error, RequestValidationError)
    return _problem_response(422, sentence_of(error.errors()))


async def _plain(_: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    return _problem_response(error.status_code, str(error.detail))


def _problem_response(status: int, detail: str) -> Response:
    return Response(body_of(problem_of_status(status, detail)), status, media_type=MEDIA_TYPE)
