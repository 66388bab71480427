"""The FastAPI application and its core routes, which translate between HTTP and the `Daemon` protocol."""

import os
from contextlib import aclosing
from functools import partial
from typing import Annotated, Any, cast

from fastapi import APIRouter, FastAPI, Query, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import PlainTextResponse
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.bodies import DOCUMENT_BYTES_MAX
from coterie.api.events import open_event_stream
from coterie.api.guard import RequestGuard
from coterie.api.problems import MEDIA_TYPE, build_http_problem, encode_problem, format_validation_errors
from coterie.api.responses import (
    Health,
    Problem,
    Source,
    Stopping,
    build_json_response,
    defer_response_schemas,
    describe_response,
)
from coterie.api.routes.blobs import BLOBS_PATH, build_blob_router
from coterie.api.routes.dashboard import build_dashboard_router
from coterie.api.routes.discovered import build_discovered_router
from coterie.api.routes.executions import EXECUTIONS_PATH, build_execution_router
from coterie.api.routes.machine import (
    build_check_router,
    build_disk_router,
    build_notification_router,
    build_policy_router,
)
from coterie.api.routes.members import build_member_router
from coterie.api.routes.network import build_bootstrap_router, build_network_router, build_network_view
from coterie.api.routes.oidc import build_oidc_router
from coterie.api.routes.overview import build_overview_router
from coterie.api.routes.run_links import build_run_link_router
from coterie.api.routes.secrets import build_environment_router, build_value_router
from coterie.api.routes.settings import build_settings_router
from coterie.api.routes.tasks import build_task_router
from coterie.api.routes.triggers import build_trigger_router
from coterie.api.services import ApiServices
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.api.uploads import Uploads
from coterie.cluster import views
from coterie.cluster.interface import Daemon
from coterie.cluster.members.views import InviteView, MembersView
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.monitoring.health_checks import HealthChecks
from coterie.retention.views import KeepBody, KeptRunView

RUNS_MAX = 1000
LOG_OFFSET_MAX = 2**40
"""The offset is passed on to the job's machine. Releases before 0.4.0 crash if it exceeds their largest file size."""
SOURCES_PATH = "/v1/sources"
OPENAPI_PATH = "/v1/openapi.json"


@defer_response_schemas
def create_app(daemon: Daemon, services: ApiServices, uploads: Uploads, version: str) -> FastAPI:
    """Create the application, with routes for `daemon` and for each service that is present."""
    app = FastAPI(
        title="Coterie control socket",
        version=version,
        openapi_url=OPENAPI_PATH,
        docs_url=None,
        redoc_url=None,
        responses={"4XX": {"model": Problem}, "5XX": {"model": Problem}},
    )
    app.include_router(_build_query_router(daemon))
    app.include_router(_build_action_router(daemon, uploads))
    app.include_router(_build_stream_router(daemon))
    app.include_router(build_value_router(daemon, services.shared_values, "secrets"))
    app.include_router(build_value_router(daemon, services.shared_values, "variables"))
    app.include_router(build_environment_router(daemon, services.shared_values, services.people))
    report = None if services.network_reporter is None else services.network_reporter.report
    checks = HealthChecks(
        daemon, report, services.triggers, services.notifications, services.shared_values, services.may_sign_in
    )
    app.include_router(build_check_router(checks, services.network_reporter))
    if services.executions is not None:
        app.include_router(build_execution_router(daemon, services.executions, uploads))
    if services.oidc is not None:
        app.include_router(build_oidc_router(services.oidc))
    if services.run_links is not None:
        app.include_router(build_run_link_router(daemon, services.run_links))
    if services.triggers is not None:
        app.include_router(build_trigger_router(services.triggers, uploads))
    if services.discovery is not None:
        app.include_router(build_bootstrap_router(services.discovery))
    if services.blobs is not None:
        app.include_router(build_blob_router(services.blobs))
    if services.network_reporter is not None:
        build_view = partial(build_network_view, daemon, services.network_reporter)
        app.include_router(build_network_router(build_view, services.network_reporter))
    if services.audit_log is not None:
        app.include_router(build_policy_router(services.audit_log))
    if services.tasks is not None:
        app.include_router(build_task_router(services.tasks))
    if services.discovered_runs is not None:
        app.include_router(build_discovered_router(services.discovered_runs, uploads))
    if services.overview is not None:
        app.include_router(build_overview_router(services.overview, daemon, services.executions, services.triggers))
    if services.dashboard is not None:
        app.include_router(build_dashboard_router(services.dashboard))
    if services.notifications is not None:
        app.include_router(build_notification_router(services.notifications))
    if services.membership is not None:
        app.include_router(build_member_router(services.membership))
    if services.disk is not None:
        app.include_router(build_disk_router(services.disk))
    if services.settings is not None:
        app.include_router(build_settings_router(daemon, services.settings))
    warning_sources = [service for service in (services.membership, services.settings) if service is not None]
    body_limits = {EXECUTIONS_PATH: DOCUMENT_BYTES_MAX}
    app.add_middleware(
        cast("Any", RequestGuard),
        streamed=frozenset({SOURCES_PATH, BLOBS_PATH}),
        body_limits=body_limits,
        warning=lambda: "; ".join(filter(None, (source.get_warning() for source in warning_sources))),
    )
    app.add_exception_handler(RequestValidationError, handle_validation_error)
    app.add_exception_handler(HTTPException, _handle_http_error)
    return app


def _build_query_router(daemon: Daemon) -> APIRouter:
    router = APIRouter()

    @router.get("/v1/status", **describe_response(views.StatusView))
    async def status() -> Response:
        """Return a summary of the daemon's state."""
        return build_json_response(daemon.get_status())

    @router.get("/v1/members", **describe_response(MembersView))
    async def members() -> Response:
        """List the members of the coterie, starting with this peer."""
        return build_json_response(
            MembersView(daemon.list_members(), daemon.list_overused_invitations(), daemon.list_former_members())
        )

    @router.get("/v1/clock", **describe_response(views.ClockView))
    async def clock() -> Response:
        """Return the heads, frontier and digest of the Merkle clock."""
        return build_json_response(daemon.get_clock())

    @router.get("/v1/workflows", **describe_response(views.RunsView))
    async def runs(limit: Annotated[int, Query(ge=1, le=RUNS_MAX)] = 50) -> Response:
        """List runs, newest first."""
        return build_json_response(views.RunsView(daemon.list_runs(limit)))

    @router.get("/v1/workflows/{run}", **describe_response(views.RunView))
    async def run(run: str) -> Response:
        """Return a run by its ID or a unique ID prefix."""
        return build_json_response(daemon.run(run))

    @router.get("/v1/workflows/{run}/steps", **describe_response(views.RunStepsView))
    async def steps(run: str, summaries: bool = False) -> Response:
        """Return the step results of finished jobs. With `summaries`, include the Markdown step summaries."""
        return build_json_response(views.RunStepsView(await daemon.fetch_steps(run, summaries)))

    @router.get("/v1/workflows/{run}/artifacts", **describe_response(views.ArtifactsView))
    async def artifacts(run: str) -> Response:
        """List the artifacts that a run has produced so far."""
        return build_json_response(views.ArtifactsView(daemon.list_artifacts(run)))

    @router.get("/v1/workflows/{run}/copies", **describe_response(views.CopiesView))
    async def copies(run: str) -> Response:
        """Wait up to a second for another member to store the run's plan and source tree, and report the progress."""
        return build_json_response(await daemon.wait_for_copy(run))

    @router.get("/v1/health", **describe_response(Health))
    async def health() -> Response:
        """Check that the daemon is serving requests."""
        return build_json_response(Health(daemon.isolation))

    @router.get("/metrics", response_class=PlainTextResponse)
    async def metrics() -> Response:
        """Return counters and gauges in the Prometheus text format."""
        return Response(daemon.render_metrics(), media_type=CONTENT_TYPE_LATEST)

    return router


def _build_action_router(daemon: Daemon, uploads: Uploads) -> APIRouter:
    router = APIRouter()

    @router.post(SOURCES_PATH, **describe_response(Source, 201))
    async def upload(request: Request) -> Response:
        """Upload a source tree as a tar file, for use in one submission."""
        async with aclosing(request.stream()) as chunks:
            name, size = await uploads.receive(chunks)
        return build_json_response(Source(name, size), 201)

    @router.post("/v1/workflows", **describe_response(views.RunView, 201))
    async def submit(body: SubmitRequest) -> Response:
        """Plan and submit a run. Responds once the submission is durable."""
        with uploads.consume(body.source) as source:
            return build_json_response(await daemon.submit(body, source), 201)

    @router.post("/v1/workflows/{run}/rerun", **describe_response(views.RunView, 201))
    async def rerun(run: str, body: RerunRequest) -> Response:
        """Resubmit a finished run, and return the new run."""
        return build_json_response(await daemon.rerun(run, body), 201)

    @router.post("/v1/workflows/{run}/cancel", **describe_response(views.RunView))
    async def cancel(run: str, body: bodies.CancelBody) -> Response:
        """Cancel a run: stop its running jobs and start no new ones. Has no effect on a finished run."""
        return build_json_response(await daemon.cancel(run, body.reason))

    @router.post("/v1/workflows/{run}/approval", **describe_response(views.RunView))
    async def approve(run: str, body: bodies.ApprovalBody) -> Response:
        """Approve or reject the jobs that are waiting for this peer's approval."""
        return build_json_response(await daemon.approve(run, body.job, body.reject, body.comment))

    @router.post("/v1/workflows/{run}/keep", **describe_response(KeptRunView))
    async def keep(run: str, body: KeepBody) -> Response:
        """Pin or unpin a run. All members retain the data of a pinned run indefinitely."""
        return build_json_response(await daemon.set_pinned(run, body.keep))

    @router.post("/v1/invites", **describe_response(InviteView, 201))
    async def invite(body: bodies.InviteBody) -> Response:
        """Create an invitation token."""
        return build_json_response(daemon.invite(body.roles, body.labels, body.uses, body.valid_s), 201)

    @router.post("/v1/store/verify", **describe_response(views.VerifyView))
    async def verify() -> Response:
        """Verify every stored event, rebuild the derived state and compare the digests."""
        return build_json_response(await daemon.verify())

    @router.post("/v1/stop", **describe_response(Stopping, 202))
    async def stop() -> Response:
        """Start a graceful shutdown after this response has been sent."""
        response = build_json_response(Stopping(os.getpid()), 202)
        response.background = BackgroundTask(_stop, daemon)
        return response

    return router


def _build_stream_router(daemon: Daemon) -> APIRouter:
    router = APIRouter()

    @router.get(
        "/v1/events",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {EVENT_STREAM: {}}}},
    )
    async def events(run: str | None = None) -> StreamResponse:
        """Stream `run` events (coterie.run/1) and `coterie` events (coterie.status/1)."""
        return StreamResponse(lambda: open_event_stream(daemon, run), EVENT_STREAM, {"cache-control": "no-store"})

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
        offset: Annotated[int, Query(le=LOG_OFFSET_MAX)] = 0,
        follow: bool = False,
    ) -> StreamResponse:
        """Stream a job's log from byte `offset`. With `follow`, keep streaming until the job finishes.

        A negative `offset` counts from the current end of the log. `attempt` defaults to the attempt that determines
        the job's result.
        """
        return StreamResponse(lambda: daemon.open_log(run, job, attempt, offset, follow), "text/plain; charset=utf-8")

    @router.get(
        "/v1/workflows/{run}/artifacts/{name}",
        status_code=200,
        response_class=StreamResponse,
        responses={200: {"content": {"application/zip": {}}}},
    )
    async def artifact(run: str, name: str) -> StreamResponse:
        """Download an artifact as a zip file, fetching it from another peer if necessary."""
        return StreamResponse(lambda: daemon.open_artifact(run, name), "application/zip")

    return router


async def _stop(daemon: Daemon) -> None:
    daemon.stop()


async def handle_validation_error(_: Request, error: Exception) -> Response:
    assert isinstance(error, RequestValidationError)
    return _build_problem_response(422, format_validation_errors(error.errors()))


async def _handle_http_error(_: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    return _build_problem_response(error.status_code, str(error.detail))


def _build_problem_response(status: int, detail: str) -> Response:
    return Response(encode_problem(build_http_problem(status, detail)), status, media_type=MEDIA_TYPE)
