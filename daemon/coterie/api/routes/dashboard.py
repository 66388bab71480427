"""The route of `coterie dashboard`."""

from dataclasses import dataclass
from typing import Annotated, Literal, Protocol

from fastapi import APIRouter
from pydantic import BaseModel, ConfigDict, Field
from starlette.responses import Response

from coterie.api.answers import answers, json_answer, use
from coterie.api.guard import Application


@dataclass(frozen=True, slots=True)
class DashboardView:
    """The `address` of the page, and the one that opens it (`url`): for one browser, within `valid_s` seconds."""

    address: str
    url: str
    valid_s: float
    schema: Literal["coterie.dashboard/1"] = "coterie.dashboard/1"


@dataclass(frozen=True, slots=True)
class EnteredView:
    """Has a browser opened the page by that address?"""

    entered: bool
    schema: Literal["coterie.dashboard-entered/1"] = "coterie.dashboard-entered/1"


class AddressBody(BaseModel):
    """An address that opens the page."""

    model_config = ConfigDict(extra="forbid")

    url: Annotated[str, Field(max_length=256)]


class Page(Protocol):
    """The page that browsers show."""

    async def run(self, api: Application) -> None:
        """Serves it, with `api` behind it, until cancelled."""
        ...

    async def open(self) -> DashboardView:
        """An address that opens it. Raises UserError where it cannot be served."""
        ...

    async def entered(self, url: str) -> bool:
        """Waits a while for the browser that opens such an address; tells whether one did."""
        ...


def dashboard_routes(page: Page) -> APIRouter:
    """The routes below /v1/dashboard."""
    router = APIRouter()

    @router.post("/v1/dashboard", **answers(DashboardView, 201))
    async def open_() -> Response:
        """Serves the page on loopback, if it is not served yet, and tells an address that opens it once."""
        return json_answer(await page.open(), 201)

    @router.post("/v1/dashboard/entered", **answers(EnteredView))
    async def entered(body: AddressBody) -> Response:
        """Answers once a browser has opened the page by that address, or after some seconds."""
        return json_answer(EnteredView(await page.entered(body.url)))

    use(open_, entered)
    return router
