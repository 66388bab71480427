"""The routes for `coterie dashboard`."""

from dataclasses import dataclass
from typing import Annotated, Literal, Protocol

from fastapi import APIRouter
from pydantic import BaseModel, ConfigDict, Field
from starlette.responses import Response

from coterie.api.guard import Application
from coterie.api.responses import build_json_response, describe_response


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

    async def run(self, api: Application) -> None:
        """Serve the dashboard until cancelled, forwarding its API requests to `api`."""
        ...

    async def open(self) -> DashboardView:
        """Return a sign-in URL. Raise UserError if the dashboard cannot be served."""
        ...

    async def wait_for_sign_in(self, url: str) -> bool:
        """Wait briefly for a browser to sign in with `url`, and return whether one did."""
        ...


def build_dashboard_router(dashboard: DashboardService) -> APIRouter:
    """Create the routes under /v1/dashboard."""
    router = APIRouter()

    @router.post("/v1/dashboard", **describe_response(DashboardView, 201))
    async def open_() -> Response:
        """Start serving the dashboard on the loopback interface if necessary, and return a single-use sign-in URL."""
        return build_json_response(await dashboard.open(), 201)

    @router.post("/v1/dashboard/entered", **describe_response(EnteredView))
    async def entered(body: AddressBody) -> Response:
        """Wait until a browser has signed in with the URL, or for a few seconds at most."""
        return build_json_response(EnteredView(await dashboard.wait_for_sign_in(body.url)))

    return router
