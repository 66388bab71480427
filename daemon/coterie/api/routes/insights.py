"""The routes about the history of one repository. None of them reveals anything about another."""

from typing import Annotated

from fastapi import Query

from coterie.api.routing import DASHBOARD, READER, Routes
from coterie.cluster.overview.insights import views
from coterie.cluster.overview.overview import OverviewQueries

RepositoryName = Annotated[str, Query(min_length=1, max_length=256)]


def add_insight_routes(routes: Routes, overview: OverviewQueries) -> None:
    @routes.get("/v1/runs/{run}/tests", DASHBOARD, READER)
    async def tests(run: str) -> views.HistoriesView:
        """Return the recent history of a run's failed and flaky tests."""
        return await overview.find_test_histories(run)

    @routes.get("/v1/runs/{run}/pending-deployments", DASHBOARD, READER)
    async def pending_deployments(run: str) -> views.PendingDeploymentsView:
        """Return the commits since the last deployment, for each environment whose approval a run is waiting for."""
        return await overview.list_pending_deployments(run)

    @routes.get("/v1/deployments", DASHBOARD, READER)
    async def deployments(repository: RepositoryName) -> views.DeploymentsView:
        """Return the current and the recent deployments of each environment, given a repository's full name."""
        return await overview.list_deployments(repository)

    @routes.get("/v1/timings", DASHBOARD, READER)
    async def timings(repository: RepositoryName) -> views.TimingsView:
        """Return the trends of queue time and run time for each workflow and job, given a repository's full name."""
        return await overview.measure_timings(repository)
