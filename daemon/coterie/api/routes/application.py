"""The FastAPI application and its core routes, which translate between HTTP and the `Daemon` protocol."""

import os
from functools import cache, partial
from typing import Annotated, Any, cast

from fastapi import FastAPI, Query, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import PlainTextResponse
from prometheus_client import CONTENT_TYPE_LATEST
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.responses import Response

from coterie.api import bodies
from coterie.api.bodies import DOCUMENT_BYTES_MAX
from coterie.api.descriptors import discard_descriptor
from coterie.api.events import open_event_stream
from coterie.api.guard import RequestGuard
from coterie.api.problems import MEDIA_TYPE, build_http_problem, encode_problem, format_validation_errors
from coterie.api.responses import (
    Health,
    Problem,
    Source,
    Stopping,
    build_json_response,
)
from coterie.api.routes.blobs import add_blob_routes
from coterie.api.routes.discovered import add_discovered_routes
from coterie.api.routes.executions import EXECUTIONS_PATH, add_execution_routes
from coterie.api.routes.machine import (
    add_check_routes,
    add_disk_routes,
    add_policy_routes,
)
from coterie.api.routes.members import add_member_routes
from coterie.api.routes.network import add_bootstrap_routes, add_network_routes, build_network_view
from coterie.api.routes.overview import add_overview_routes
from coterie.api.routes.run_links import add_run_link_routes
from coterie.api.routes.secrets import add_environment_routes, add_value_routes
from coterie.api.routes.settings import add_settings_routes, add_shared_settings_routes
from coterie.api.routes.tasks import add_task_routes
from coterie.api.routes.triggers import add_trigger_routes
from coterie.api.routing import DASHBOARD, LINK, READER, WRITER, Api, Routes
from coterie.api.services import ApiServices
from coterie.api.streams import EVENT_STREAM, StreamResponse
from coterie.api.uploads import Uploads, open_body
from coterie.cluster import status_views, views
from coterie.cluster.diagnosis.internals import ClockLogView, RankingView
from coterie.cluster.health_checks import HealthChecks
from coterie.cluster.interface import Daemon
from coterie.cluster.job_view_cache import JobViewCache
from coterie.cluster.members.views import InviteView, MembersView
from coterie.cluster.requests import RerunRequest, SubmitRequest
from coterie.cluster.retention.views import FreedRunView, KeepBody, KeptRunView
from coterie_protocols.clock.ops import SERVER_LABEL, TEMPORARY_LABEL
from coterie_protocols.privileges import format_privilege_labels

EVENTS_MAX = 1000
RUNS_MAX = 1000
LOG_OFFSET_MAX = 2**40
"""The offset is passed on to the job's machine. Releases before 0.4.0 crash if it exceeds their largest file size."""
SOURCES_PATH = "/v1/sources"
OPENAPI_PATH = "/v1/openapi.json"


def create_api(daemon: Daemon, services: ApiServices, uploads: Uploads, version: str) -> Api:
    """Create the API, with routes for `daemon` and for each service that is present."""
    routes = _declare_routes(daemon, services, uploads, version)
    app = create_app(routes, version)
    warning_sources = [service for service in (services.membership, services.settings) if service is not None]
    body_limits = {EXECUTIONS_PATH: DOCUMENT_BYTES_MAX}
    app.add_middleware(
        cast("Any", RequestGuard),
        streamed=frozenset(route.path for route in routes if route.streams_body),
        body_limits=body_limits,
        warning=lambda: "; ".join(filter(None, (source.get_warning() for source in warning_sources))),
    )
    return Api(app, routes)


def create_app(routes: Routes, version: str) -> FastAPI:
    """Create an application that serves `routes`, and builds its OpenAPI document when that is first requested."""

    def create(*, with_schemas: bool) -> FastAPI:
        app = FastAPI(
            title="Coterie control socket",
            version=version,
            openapi_url=OPENAPI_PATH,
            docs_url=None,
            redoc_url=None,
            responses={"4XX": {"model": Problem}, "5XX": {"model": Problem}} if with_schemas else None,
        )
        routes.add_to(app.router, with_schemas=with_schemas)
        return app

    app = create(with_schemas=False)
    app.openapi = cache(lambda: create(with_schemas=True).openapi())  # type: ignore[method-assign]  # as FastAPI documents
    app.add_exception_handler(RequestValidationError, handle_validation_error)
    app.add_exception_handler(HTTPException, _handle_http_error)
    return app


def _declare_routes(daemon: Daemon, services: ApiServices, uploads: Uploads, version: str) -> Routes:
    routes = Routes()
    _add_query_routes(routes, daemon, version)
    _add_action_routes(routes, daemon, uploads)
    _add_stream_routes(routes, daemon)
    add_value_routes(routes, daemon, services.shared_values, "secrets")
    add_value_routes(routes, daemon, services.shared_values, "variables")
    add_environment_routes(routes, daemon, services.shared_values, services.extensions.resolve_approvers)
    report = None if services.network_reporter is None else services.network_reporter.report
    checks = HealthChecks(daemon, report, services.triggers, services.shared_values, services.extensions.checks)
    add_check_routes(routes, checks, services.network_reporter)
    if services.executions is not None:
        add_execution_routes(routes, daemon, services.executions, uploads)
    if services.run_links is not None:
        add_run_link_routes(routes, daemon, services.run_links)
    if services.triggers is not None:
        add_trigger_routes(routes, services.triggers, uploads)
    if services.discovery is not None:
        add_bootstrap_routes(routes, services.discovery)
    if services.blobs is not None:
        add_blob_routes(routes, services.blobs)
    if services.network_reporter is not None:
        build_view = partial(build_network_view, daemon, services.network_reporter)
        add_network_routes(routes, build_view, services.network_reporter)
    if services.audit_log is not None:
        add_policy_routes(routes, services.audit_log)
    if services.tasks is not None:
        add_task_routes(routes, services.tasks)
    if services.discovered_runs is not None:
        add_discovered_routes(routes, services.discovered_runs, uploads)
    if services.overview is not None:
        add_overview_routes(routes, services.overview, daemon, services.executions, services.triggers)
    if services.membership is not None:
        add_member_routes(routes, services.membership)
    if services.disk is not None:
        add_disk_routes(routes, services.disk)
    if services.settings is not None:
        add_settings_routes(routes, daemon.stop, services.settings)
    if services.shared_settings is not None:
        add_shared_settings_routes(routes, services.shared_settings)
    routes.extend(services.extensions.routes)
    return routes


def _add_query_routes(routes: Routes, daemon: Daemon, version: str) -> None:
    @routes.get("/v1/status", DASHBOARD)
    async def status() -> status_views.StatusView:
        """Return a summary of the daemon's state."""
        return daemon.get_status()

    @routes.get("/v1/members", DASHBOARD)
    async def members() -> MembersView:
        """List the machines in the coterie, starting with this one."""
        return MembersView(daemon.list_members(), daemon.list_overused_invitations(), daemon.list_former_members())

    @routes.get("/v1/clock", DASHBOARD)
    async def clock() -> status_views.ClockView:
        """Return the heads, frontier and digest of the Merkle clock."""
        return daemon.get_clock()

    @routes.get("/v1/clock/events")
    async def clock_events(limit: Annotated[int, Query(ge=1, le=EVENTS_MAX)] = 30) -> ClockLogView:
        """List the newest events of the Merkle clock, with their authors and parents."""
        return daemon.get_clock_log(limit)

    @routes.get("/v1/workflows/{run}/ranking")
    async def ranking(run: str, job: str) -> RankingView:
        """Return a job's hash, and each machine's Hamming distance to it."""
        return daemon.get_ranking(run, job)

    @routes.get("/v1/workflows")
    async def runs(limit: Annotated[int, Query(ge=1, le=RUNS_MAX)] = 50) -> views.RunsView:
        """List runs, newest first."""
        return views.RunsView(daemon.list_runs(limit))

    job_views = JobViewCache()

    @routes.get("/v1/workflows/{run}", DASHBOARD, LINK, READER)
    async def run(run: str, watching: bool = False) -> views.RunView:
        """Return a run by its ID or a unique ID prefix.

        With `watching`, a large run costs less, but the reasons of its waiting jobs can be a few seconds old.
        """
        return daemon.follow_run(run, job_views) if watching else daemon.run(run)

    @routes.get("/v1/workflows/{run}/steps", DASHBOARD, LINK, READER)
    async def steps(run: str, summaries: bool = False) -> views.RunStepsView:
        """Return the step results of finished jobs. With `summaries`, include the Markdown step summaries."""
        return views.RunStepsView(await daemon.fetch_steps(run, summaries))

    @routes.get("/v1/workflows/{run}/artifacts", DASHBOARD, READER)
    async def artifacts(run: str, build: bool = True) -> views.ArtifactsView:
        """List the artifacts that a run has produced so far.

        The zip files of a list's large results are built first, which reads them all. `build=false` omits those.
        """
        return views.ArtifactsView(await daemon.list_artifacts(run, builds=build))

    @routes.get("/v1/workflows/{run}/copies")
    async def copies(run: str) -> views.CopiesView:
        """Wait up to a second for another machine to store the run's plan and source tree, and report the progress."""
        return await daemon.wait_for_copy(run)

    @routes.get("/v1/health", DASHBOARD)
    async def health() -> Health:
        """Check that the daemon is serving requests."""
        return Health(version, daemon.isolation, has_descriptor=discard_descriptor())

    @routes.get("/metrics")
    async def metrics() -> PlainTextResponse:
        """Return counters and gauges in the Prometheus text format."""
        return PlainTextResponse(daemon.render_metrics(), media_type=CONTENT_TYPE_LATEST)


def _add_action_routes(routes: Routes, daemon: Daemon, uploads: Uploads) -> None:
    @routes.post(SOURCES_PATH, streams_body=True, status=201)
    async def upload(request: Request) -> Source:
        """Upload a source tree as a tar file, for use in one submission."""
        async with open_body(request) as chunks:
            name, size = await uploads.receive(chunks)
        return Source(name, size)

    @routes.post("/v1/workflows", status=201)
    async def submit(body: SubmitRequest) -> views.RunView:
        """Plan and submit a run. Responds once the submission is durable."""
        with uploads.consume(body.source) as source:
            return await daemon.submit(body, source)

    @routes.post("/v1/workflows/{run}/rerun", DASHBOARD, WRITER, status=201)
    async def rerun(run: str, body: RerunRequest) -> views.RunView:
        """Resubmit a finished run, and return the new run."""
        return await daemon.rerun(run, body)

    @routes.post("/v1/workflows/{run}/cancel", DASHBOARD, WRITER)
    async def cancel(run: str, body: bodies.CancelBody) -> views.RunView:
        """Cancel a run: stop its running jobs and start no new ones. Has no effect on a finished run."""
        return await daemon.cancel(run, body.reason)

    @routes.post("/v1/workflows/{run}/approval", DASHBOARD, WRITER)
    async def approve(run: str, body: bodies.ApprovalBody) -> views.RunView:
        """Approve or reject the jobs that are waiting for this machine's approval."""
        return await daemon.approve(run, body.job, body.reject, body.comment)

    @routes.post("/v1/workflows/{run}/keep")
    async def keep(run: str, body: KeepBody) -> KeptRunView:
        """Pin or unpin a run. All machines retain the data of a pinned run indefinitely."""
        return await daemon.set_pinned(run, body.keep)

    @routes.post("/v1/workflows/{run}/free")
    async def free_run(run: str) -> FreedRunView:
        """Make all machines delete the files of a finished run and of its other attempts."""
        return await daemon.free_run(run)

    @routes.post("/v1/invites", status=201)
    async def invite(body: bodies.InviteBody) -> InviteView:
        """Create an invitation token."""
        labels = (*body.labels, SERVER_LABEL) if body.server else body.labels
        labels = (*labels, TEMPORARY_LABEL, *format_privilege_labels(body.privileges)) if body.temporary else labels
        return daemon.invite(body.roles, labels, body.uses, body.valid_s, contact=body.contact)

    @routes.post("/v1/store/verify")
    async def verify() -> status_views.VerifyView:
        """Verify every stored event, rebuild the derived state and compare the digests."""
        return await daemon.verify()

    @routes.post("/v1/stop", status=202)
    async def stop() -> Stopping | Response:
        """Start a graceful shutdown after this response has been sent."""
        response = build_json_response(Stopping(os.getpid()), 202)
        response.background = BackgroundTask(_stop, daemon)
        return response


def _add_stream_routes(routes: Routes, daemon: Daemon) -> None:
    @routes.get("/v1/events", media_type=EVENT_STREAM)
    async def events(run: str | None = None) -> StreamResponse:
        """Stream `run` events (coterie.run/1) and `coterie` events (coterie.status/1)."""
        return StreamResponse(lambda: open_event_stream(daemon, run), EVENT_STREAM, {"cache-control": "no-store"})

    @routes.get("/v1/workflows/{run}/logs/{job:path}", DASHBOARD, LINK, READER, media_type="text/plain")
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

    @routes.get("/v1/workflows/{run}/artifacts/{name}", DASHBOARD, READER, media_type="application/zip")
    async def artifact(run: str, name: str) -> StreamResponse:
        """Download an artifact as a zip file, fetching it from another machine if necessary."""
        return StreamResponse(lambda: daemon.open_artifact(run, name), "application/zip")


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
