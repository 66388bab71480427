"""The routes for this machine: health checks, disk usage, the job audit log and notifications."""

from dataclasses import dataclass
from typing import Annotated, Final, Literal

import trio
from fastapi import APIRouter, Query
from starlette.responses import Response

from coterie.api.answers import answers, json_answer, use
from coterie.cluster.audit_log import ServedJob, ServedJobs
from coterie.monitoring.health_checks import Checks, ChecksView
from coterie.monitoring.notifications.views import NotificationsView, NotificationTestView, Notifying
from coterie.retention.disk import Disk
from coterie.retention.views import DiskView, FreeBody, FreedView

JOBS_MAX: Final = 10_000


def check_routes(checks: Checks) -> APIRouter:
    """Create the route /v1/checks."""
    router = APIRouter()

    @router.get("/v1/checks", **answers(ChecksView))
    async def look() -> Response:
        """Run health checks on the daemon and its coterie, and suggest a fix for each problem."""
        return json_answer(checks.look())

    use(look)
    return router


def disk_routes(disk: Disk) -> APIRouter:
    """Create the routes under /v1/disk."""
    router = APIRouter()

    @router.get("/v1/disk", **answers(DiskView))
    async def usage() -> Response:
        """Return this machine's disk usage by kind of data and by workflow."""
        return json_answer(await disk.usage())

    @router.post("/v1/disk/free", **answers(FreedView))
    async def free(body: FreeBody) -> Response:
        """Delete the files that exceed the retention limits, then more files until `bytes` bytes have been freed."""
        return json_answer(await disk.free(body.bytes, body.try_only))

    use(usage, free)
    return router


@dataclass(frozen=True, slots=True)
class ServedJobsView:
    """The jobs that ran on this machine, newest first. The audit log has no records from before `kept_since`."""

    kept_since: str
    jobs: tuple[ServedJob, ...]
    schema: Literal["coterie.served-jobs/1"] = "coterie.served-jobs/1"


def policy_routes(audit_log: ServedJobs) -> APIRouter:
    """Create the route /v1/policy/log."""
    router = APIRouter()

    @router.get("/v1/policy/log", **answers(ServedJobsView))
    async def log(
        since: Annotated[str, Query(max_length=32)] = "", limit: Annotated[int, Query(ge=1, le=JOBS_MAX)] = JOBS_MAX
    ) -> Response:
        """List the jobs that ran on this machine, with owners and secret names. `since` is an RFC 3339 UTC time."""
        jobs = await trio.to_thread.run_sync(audit_log.newest, since, limit)
        return json_answer(ServedJobsView(audit_log.kept_since(), jobs))

    use(log)
    return router


def notify_routes(notifier: Notifying) -> APIRouter:
    """Create the routes under /v1/notifications."""
    router = APIRouter()

    @router.get("/v1/notifications", **answers(NotificationsView))
    async def notifications() -> Response:
        """List this machine's notification targets (abbreviated), the member that sends to each, and any problems."""
        return json_answer(notifier.status())

    @router.post("/v1/notifications/test", **answers(NotificationTestView))
    async def test() -> Response:
        """Send a test message to every target. Responds once each delivery has succeeded or failed."""
        return json_answer(await notifier.test())

    use(notifications, test)
    return router
