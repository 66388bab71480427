"""The route through which `coterie github p2p-discover` runs the workflows that it finds."""

from coterie.api.routing import Routes
from coterie.api.uploads import Uploads
from coterie.cluster.runs.discovered import DiscoveredRunRequest, DiscoveredRuns, DiscoveredRunView


def add_discovered_routes(routes: Routes, discovered: DiscoveredRuns, uploads: Uploads) -> None:
    @routes.post("/v1/discovered-runs")
    async def start(body: DiscoveredRunRequest) -> DiscoveredRunView:
        """Run a discovered workflow, unless it already has a run or `allow` does not list its repository."""
        with uploads.consume(body.submit.source if body.submit else None) as source:
            return await discovered.start(body, source)
