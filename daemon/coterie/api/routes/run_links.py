"""The routes that issue and revoke run links."""

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api.responses import build_json_response, describe_response
from coterie.cluster.interface import Daemon
from coterie.cluster.runs.links import RunLinks, RunLinkView
from coterie_protocols.scheduling.notes import ALL_RUNS


def build_run_link_router(daemon: Daemon, links: RunLinks) -> APIRouter:
    """Create the routes under /v1/run-links."""
    router = APIRouter(prefix="/v1/run-links", tags=["run links"])

    @router.get("/badge", **describe_response(RunLinkView))
    async def issue_badge_link(repository: str, branch: str = "") -> Response:
        """Return the link to the status badge of a branch, by default the repository's default branch."""
        return build_json_response(links.issue_badge(repository, branch))

    @router.put("/{run}", **describe_response(RunLinkView))
    async def issue_run_link(run: str) -> Response:
        """Return the read-only link to a run. After a revocation, create a new one."""
        return build_json_response(await links.issue(daemon.run(run).run))

    @router.delete("/{run}", **describe_response(RunLinkView))
    async def revoke_run_link(run: str) -> Response:
        """Revoke the links to a run on all machines."""
        return build_json_response(await links.revoke(daemon.run(run).run))

    @router.delete("", **describe_response(RunLinkView))
    async def revoke_run_links() -> Response:
        """Revoke all links that have been issued."""
        return build_json_response(await links.revoke(ALL_RUNS))

    return router
