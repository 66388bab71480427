"""The routes for this machine: health checks, disk usage and the job audit log."""

from dataclasses import dataclass
from typing import Annotated, Final, Literal

import trio
from fastapi import Query

from coterie.api.routes.network import NetworkReporter
from coterie.api.routing import DASHBOARD, Routes
from coterie.cluster.audit_log import JobAuditLog, ServedJob, ShellAccess
from coterie.cluster.health_checks import ChecksView, HealthChecks
from coterie.cluster.retention.disk import DiskService
from coterie.cluster.retention.views import DiskView, FreeBody, FreedView

JOBS_MAX: Final = 10_000


def add_check_routes(routes: Routes, checks: HealthChecks, network: NetworkReporter | None) -> None:
    @routes.get("/v1/checks", DASHBOARD)
    async def look(recheck: bool = False) -> ChecksView:
        """Run health checks on the daemon and its coterie, and suggest a fix for each problem.

        `recheck` is as for /v1/network.
        """
        if recheck and network is not None:
            await network.recheck()
        return checks.run_checks()


def add_disk_routes(routes: Routes, disk: DiskService) -> None:
    @routes.get("/v1/disk")
    async def usage() -> DiskView:
        """Return this machine's disk usage by kind of data and by workflow."""
        return await disk.measure_usage()

    @routes.post("/v1/disk/free")
    async def free(body: FreeBody) -> FreedView:
        """Delete the files that exceed the retention limits, then more files until `bytes` bytes have been freed."""
        return await disk.free(body.bytes, body.try_only)


@dataclass(frozen=True, slots=True)
class ServedJobsView:
    """The jobs that ran on this machine, newest first. The audit log has no records from before `kept_since`."""

    kept_since: str
    jobs: tuple[ServedJob, ...]
    shells: tuple[ShellAccess, ...] = ()
    schema: Literal["coterie.served-jobs/1"] = "coterie.served-jobs/1"


def add_policy_routes(routes: Routes, audit_log: JobAuditLog) -> None:
    @routes.get("/v1/policy/log", DASHBOARD)
    async def log(
        since: Annotated[str, Query(max_length=32)] = "", limit: Annotated[int, Query(ge=1, le=JOBS_MAX)] = JOBS_MAX
    ) -> ServedJobsView:
        """List the jobs that ran on this machine, with owners and secret names. `since` is an RFC 3339 UTC time."""
        jobs = await trio.to_thread.run_sync(audit_log.list_recent, since, limit)
        shells = await trio.to_thread.run_sync(audit_log.list_shells, since, limit)
        return ServedJobsView(audit_log.read_start_time(), jobs, shells)
