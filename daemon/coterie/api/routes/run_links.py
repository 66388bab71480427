"""The routes that issue and revoke run links."""

from coterie.api.routing import Routes
from coterie.cluster.interface import Daemon
from coterie.cluster.runs.links import RunLinks, RunLinkView
from coterie_protocols.scheduling.notes import ALL_RUNS


def add_run_link_routes(routes: Routes, daemon: Daemon, links: RunLinks) -> None:
    @routes.get("/v1/run-links/badge", tags=["run links"])
    async def issue_badge_link(repository: str, branch: str = "") -> RunLinkView:
        """Return the link to the status badge of a branch, by default the repository's default branch."""
        return links.issue_badge(repository, branch)

    @routes.put("/v1/run-links/{run}", tags=["run links"])
    async def issue_run_link(run: str) -> RunLinkView:
        """Return the read-only link to a run. After a revocation, create a new one."""
        return await links.issue(daemon.run(run).run)

    @routes.delete("/v1/run-links/{run}", tags=["run links"])
    async def revoke_run_link(run: str) -> RunLinkView:
        """Revoke the links to a run on all machines."""
        return await links.revoke(daemon.run(run).run)

    @routes.delete("/v1/run-links", tags=["run links"])
    async def revoke_run_links() -> RunLinkView:
        """Revoke all links that have been issued."""
        return await links.revoke(ALL_RUNS)
