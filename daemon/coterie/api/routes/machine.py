"""The routes about this machine: how it fares, its disk, whose jobs ran on it, and who hears when workflows fail."""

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
    """The one at /v1/checks."""
    router = APIRouter()

    @router.get("/v1/checks", **answers(ChecksView))
    async def look() -> Response:
        """Tells what is well with this daemon and its coterie, what is not, and what helps."""
        return json_answer(checks.look())

    use(look)
    return router


def disk_routes(disk: Disk) -> APIRouter:
    """The routes under /v1/disk."""
    router = APIRouter()

    @router.get("/v1/disk", **answers(DiskView))
    async def usage() -> Response:
        """The use of this machine's disk, by kind of file and by workflow."""
        return json_answer(await disk.usage())

    @router.post("/v1/disk/free", **answers(FreedView))
    async def free(body: FreeBody) -> Response:
        """Removes what is beyond the limits, and more until so much is free."""
        return json_answer(await disk.free(body.bytes, body.try_only))

    use(usage, free)
    return router


@dataclass(frozen=True, slots=True)
class ServedJobsView:
    """The newest jobs first, of those that began after `kept_since`: what ran before is not known."""

    kept_since: str
    jobs: tuple[ServedJob, ...]
    schema: Literal["coterie.served-jobs/1"] = "coterie.served-jobs/1"


def policy_routes(served: ServedJobs) -> APIRouter:
    """The one at /v1/policy/log."""
    router = APIRouter()

    @router.get("/v1/policy/log", **answers(ServedJobsView))
    async def log(
        since: Annotated[str, Query(max_length=32)] = "", limit: Annotated[int, Query(ge=1, le=JOBS_MAX)] = JOBS_MAX
    ) -> Response:
        """Tells whose jobs ran on this machine since an RFC 3339 time in UTC, and which secrets they had."""
        jobs = await trio.to_thread.run_sync(served.newest, since, limit)
        return json_answer(ServedJobsView(served.kept_since(), jobs))

    use(log)
    return router


def notify_routes(notifying: Notifying) -> APIRouter:
    """The routes under /v1/notifications."""
    router = APIRouter()

    @router.get("/v1/notifications", **answers(NotificationsView))
    async def notifications() -> Response:
        """The targets of this machine, in short, who sends messages to them, and what is in the way."""
        return json_answer(notifying.status())

    @router.post("/v1/notifications/test", **answers(NotificationTestView))
    async def test() -> Response:
        """Sends a message to each target now; answers once each has answered or failed."""
        return json_answer(await notifying.test())

    use(notifications, test)
    return router
