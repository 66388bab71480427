"""Tests that every audience may call exactly the routes that it could call in 0.4.0.

Each line of `access-3e4402d.txt` has a method, a path, and the audiences that the access lists of that release let in.
The requests pass through the real guards, so a handler that is missing or that grants access by itself fails too.
"""

import re
from pathlib import Path
from unittest.mock import AsyncMock, MagicMock, Mock

import httpx
import pytest
from starlette.requests import Request
from starlette.responses import Response

from coterie.api.routing import LINK, READER, WRITER, Api, Routes
from coterie.features.dashboard.guard import DashboardGuard
from coterie.features.people.web import routes as web_routes
from coterie_protocols.errors import NotFound
from support.assembly import get_all_routes, get_complete_api

LINES = [line.split() for line in Path(__file__).with_name("access-3e4402d.txt").read_text().splitlines()]
RELEASED = {(method, path): set(audiences) for method, path, *audiences in LINES}
METHODS = ("GET", "POST", "PUT", "DELETE")


async def is_open_to_dashboard(routes: Routes, method: str, path: str) -> bool:
    guard = DashboardGuard(
        Response(status_code=404), Api(Response(status_code=204), routes), Mock(is_valid=lambda *_: True)
    )
    async with httpx.AsyncClient(transport=httpx.ASGITransport(guard), base_url="http://localhost") as browser:
        status = (await browser.request(method, path)).status_code
    assert status in (204, 404)
    return status == 204


async def is_open_to_viewer(routes: Routes, method: str, path: str, person: object) -> bool:
    request = Request({"type": "http", "method": method, "path": path})
    try:
        await web_routes.respond(MagicMock(), Api(pytest.fail, routes), Mock(person=person), request)
    except NotFound:
        return False
    return True


async def list_audiences(routes: Routes, method: str, template: str) -> set[str]:
    path = re.sub(r"\{.*?\}", "x", template)
    is_open = {
        "dashboard": await is_open_to_dashboard(routes, method, path),
        "link": await is_open_to_viewer(routes, method, path, None),
        "reader" if method == "GET" else "writer": await is_open_to_viewer(routes, method, path, Mock()),
    }
    return {audience for audience in is_open if is_open[audience]}


@pytest.fixture(autouse=True)
def _handlers_do_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(web_routes, "_HANDLERS", dict.fromkeys(web_routes._HANDLERS, AsyncMock()))


@pytest.mark.slow
async def test_every_audience_has_the_access_of_the_release():
    served = {
        (method, route.path.replace(":path", "")) for route in get_complete_api().app.routes for method in route.methods
    }
    assert len(RELEASED) > 100
    for method, path in RELEASED:
        owner = {"owner"} if (method, path) in served else set()
        assert owner | await list_audiences(get_all_routes(), method, path) == RELEASED[method, path], (method, path)


@pytest.mark.slow
async def test_other_methods_of_released_routes_are_denied():
    declared = {(route.method, re.sub(r"\{.*?\}", "x", route.path)) for route in get_all_routes()}
    for path in {path for _, path in RELEASED if path != "/v1/tasks/next"}:  # to GET, `next` is the ID of a task
        for method in METHODS:
            if (method, re.sub(r"\{.*?\}", "x", path)) not in declared:
                assert await list_audiences(get_all_routes(), method, path) == set(), (method, path)


@pytest.mark.parametrize("method", METHODS)
async def test_a_route_that_names_no_audience_is_denied_to_all(method):
    routes = Routes()
    routes.add(method, "/v1/workflows/{run}/cancel")(AsyncMock())
    assert await list_audiences(routes, method, "/v1/workflows/{run}/cancel") == set()


@pytest.mark.parametrize(("method", "audience"), [("GET", LINK), ("POST", WRITER)])
async def test_links_and_writers_never_get_the_response_of_the_control_api_by_default(method, audience):
    routes = Routes()
    routes.add(method, "/v1/new", audience)(AsyncMock())
    assert await list_audiences(routes, method, "/v1/new") == set()


def test_each_audience_of_a_route_has_a_handler():
    for route in get_all_routes():
        assert all(web_routes.find_handler(audience, route) for audience in route.audiences & {LINK, READER, WRITER})


@pytest.mark.parametrize(("method", "audience"), [("POST", LINK), ("DELETE", READER), ("GET", WRITER)])
def test_only_writers_can_be_given_a_write(method, audience):
    with pytest.raises(ValueError, match="may only use"):
        Routes().add(method, "/v1/new", audience)
