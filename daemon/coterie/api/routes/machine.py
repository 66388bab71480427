"""The routes for this machine: health checks, disk usage, the job audit log and notifications."""

from dataclasses import dataclass
from typing import Annotated, Final, Literal

import trio
from fastapi import APIRouter, Query
from starlette.responses import Response

from coterie.api.responses import build_json_response, describe_response
from coterie.api.routes.network import NetworkReporter
from coterie.cluster.audit_log import JobAuditLog, ServedJob, ShellAccess
from coterie.monitoring.health_checks import ChecksView, HealthChecks
from coterie.monitoring.notifications.views import NotificationsApi, NotificationsView, NotificationTestView
from coterie.retention.disk import DiskService
from coterie.retention.views import DiskView, FreeBody, FreedView

JOBS_MAX: Final = 10_000


def build_check_router(checks: HealthChecks, network: NetworkReporter | None) -> APIRouter:
    """Create the route /v1/checks."""
    router = APIRouter()

    @router.get("/v1/checks", **describe_response(ChecksView))
    async def look(recheck: bool = False) -> Response:
        """Run health checks on the daemon and its coterie, and suggest a fix for each problem.

        `recheck` is as for /v1/network.
        """
        if recheck and network is not None:
            await network.recheck()
        return build_json_response(checks.run_checks())

    return router


def build_disk_router(disk: DiskService) -> APIRouter:
    """Create the routes under /v1/disk."""
    router = APIRouter()

    @router.get("/v1/disk", **describe_response(DiskView))
    async def usage() -> Response:
        """Return this machine's disk usage by kind of data and by workflow."""
        return build_json_response(await disk.measure_usage())

    @router.post("/v1/disk/free", **describe_response(FreedView))
    async def free(body: FreeBody) -> Response:
        """Delete the files that exceed the retention limits, then more files until `bytes` bytes have been freed."""
        return build_json_response(await disk.free(body.bytes, body.try_only))

    return router


@dataclass(frozen=True, slots=True)
class ServedJobsView:
    """The jobs that ran on this machine, newest first. The audit log has no records from before `kept_since`."""

    kept_since: str
    jobs: tuple[ServedJob, ...]
    shells: tuple[ShellAccess, ...] = ()
    schema: Literal["coterie.served-jobs/1"] = "coterie.served-jobs/1"


def build_policy_router(audit_log: JobAuditLog) -> APIRouter:
    """Create the route /v1/policy/log."""
    router = APIRouter()

    @router.get("/v1/policy/log", **describe_response(ServedJobsView))
    async def log(
        since: Annotated[str, Query(max_length=32)] = "", limit: Annotated[int, Query(ge=1, le=JOBS_MAX)] = JOBS_MAX
    ) -> Response:
        """List the jobs that ran on this machine, with owners and secret names. `since` is an RFC 3339 UTC time."""
        jobs = await trio.to_thread.run_sync(audit_log.list_recent, since, limit)
        shells = await trio.to_thread.run_sync(audit_log.list_shells, since, limit)
        return build_json_response(ServedJobsView(audit_log.read_start_time(), jobs, shells))

    return router


def build_notification_router(notifier: NotificationsApi) -> APIRouter:
    """Create the routes under /v1/notifications."""
    router = APIRouter()

    @router.get("/v1/notifications", **describe_response(NotificationsView))
    async def notifications() -> Response:
        """List this machine's notification targets (abbreviated), the member that sends to each, and any problems."""
        return build_json_response(notifier.status())

    @router.post("/v1/notifications/test", **describe_response(NotificationTestView))
    async def test() -> Response:
        """Send a test message to every target. Responds once each delivery has succeeded or failed."""
        return build_json_response(await notifier.test())

    return router
