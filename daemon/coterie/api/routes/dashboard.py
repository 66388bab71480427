"""The routes for `coterie dashboard`."""

from dataclasses import dataclass
from typing import Annotated, Literal, Protocol

from pydantic import BaseModel, ConfigDict, Field

from coterie.api.routing import Api, Routes


@dataclass(frozen=True, slots=True)
class DashboardView:
    """The dashboard's `address`, and a single-use sign-in `url` that is valid for `valid_s` seconds."""

    address: str
    url: str
    valid_s: float
    schema: Literal["coterie.dashboard/1"] = "coterie.dashboard/1"


@dataclass(frozen=True, slots=True)
class EnteredView:
    """Whether a browser has signed in with the given URL."""

    entered: bool
    schema: Literal["coterie.dashboard-entered/1"] = "coterie.dashboard-entered/1"


class AddressBody(BaseModel):
    """A sign-in URL of the dashboard."""

    model_config = ConfigDict(extra="forbid")

    url: Annotated[str, Field(max_length=256)]


class DashboardService(Protocol):
    """The web dashboard, as used by the API."""

    async def run(self, api: Api) -> None:
        """Serve the dashboard until cancelled, forwarding its API requests to `api`."""
        ...

    async def open(self) -> DashboardView:
        """Return a sign-in URL. Raise UserError if the dashboard cannot be served."""
        ...

    async def wait_for_sign_in(self, url: str) -> bool:
        """Wait briefly for a browser to sign in with `url`, and return whether one did."""
        ...


def add_dashboard_routes(routes: Routes, dashboard: DashboardService) -> None:
    @routes.post("/v1/dashboard", status=201)
    async def open_() -> DashboardView:
        """Start serving the dashboard on the loopback interface if necessary, and return a single-use sign-in URL."""
        return await dashboard.open()

    @routes.post("/v1/dashboard/entered")
    async def entered(body: AddressBody) -> EnteredView:
        """Wait until a browser has signed in with the URL, or for a few seconds at most."""
        return EnteredView(await dashboard.wait_for_sign_in(body.url))
