"""The route through which `coterie github p2p-discover` runs the workflows that it finds."""

from fastapi import APIRouter
from starlette.responses import Response

from coterie.api.responses import build_json_response, describe_response
from coterie.api.uploads import Uploads
from coterie.cluster.runs.discovered import DiscoveredRunRequest, DiscoveredRuns, DiscoveredRunView


def build_discovered_router(discovered: DiscoveredRuns, uploads: Uploads) -> APIRouter:
    """Create the route /v1/discovered-runs."""
    router = APIRouter()

    @router.post("/v1/discovered-runs", **describe_response(DiscoveredRunView))
    async def start(body: DiscoveredRunRequest) -> Response:
        """Run a discovered workflow, unless it already has a run or `allow` does not list its repository."""
        with uploads.consume(body.submit.source if body.submit else None) as source:
            return build_json_response(await discovered.start(body, source))

    return router
