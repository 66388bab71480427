"""The routes for `coterie dashboard`."""

from dataclasses import dataclass
from typing import Annotated, Literal

from pydantic import BaseModel, ConfigDict, Field

from coterie.api.routing import Routes
from coterie.features.dashboard.dashboard import Dashboard, DashboardView


@dataclass(frozen=True, slots=True)
class EnteredView:
    """Whether a browser has signed in with the given URL."""

    entered: bool
    schema: Literal["coterie.dashboard-entered/1"] = "coterie.dashboard-entered/1"


class AddressBody(BaseModel):
    """A sign-in URL of the dashboard."""

    model_config = ConfigDict(extra="forbid")

    url: Annotated[str, Field(max_length=256)]


def add_dashboard_routes(routes: Routes, dashboard: Dashboard) -> None:
    @routes.post("/v1/dashboard", status=201)
    async def open_() -> DashboardView:
        """Start serving the dashboard on the loopback interface if necessary, and return a single-use sign-in URL."""
        return await dashboard.open()

    @routes.post("/v1/dashboard/entered")
    async def entered(body: AddressBody) -> EnteredView:
        """Wait until a browser has signed in with the URL, or for a few seconds at most."""
        return EnteredView(await dashboard.wait_for_sign_in(body.url))
