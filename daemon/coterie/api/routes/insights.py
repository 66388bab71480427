"""The routes about the history of one repository. None of them reveals anything about another."""

from typing import Annotated

from fastapi import APIRouter, Query
from starlette.responses import Response

from coterie.api.responses import build_json_response, describe_response
from coterie.cluster.overview.insights import views
from coterie.cluster.overview.overview import OverviewQueries

RepositoryName = Annotated[str, Query(min_length=1, max_length=256)]


def add_insight_routes(router: APIRouter, overview: OverviewQueries) -> None:
    @router.get("/v1/runs/{run}/tests", **describe_response(views.HistoriesView))
    async def tests(run: str) -> Response:
        """Return the recent history of a run's failed and flaky tests."""
        return build_json_response(await overview.find_test_histories(run))

    @router.get("/v1/runs/{run}/pending-deployments", **describe_response(views.PendingDeploymentsView))
    async def pending_deployments(run: str) -> Response:
        """Return the commits since the last deployment, for each environment whose approval a run is waiting for."""
        return build_json_response(await overview.list_pending_deployments(run))

    @router.get("/v1/deployments", **describe_response(views.DeploymentsView))
    async def deployments(repository: RepositoryName) -> Response:
        """Return the current and the recent deployments of each environment, given a repository's full name."""
        return build_json_response(await overview.list_deployments(repository))

    @router.get("/v1/timings", **describe_response(views.TimingsView))
    async def timings(repository: RepositoryName) -> Response:
        """Return the trends of queue time and run time for each workflow and job, given a repository's full name."""
        return build_json_response(await overview.measure_timings(repository))
