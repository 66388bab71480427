"""Tests sign-in and the lookup of permissions against the rules of the fake GitHub and the fake Forgejo."""

from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

from coterie.api.routing import Api
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.runs.links import RunLinks
from coterie.features.people.settings import WebServerConfig
from coterie.features.people.web.assembly import build_web_server
from coterie.features.people.web.oauth import OAuthClient
from coterie.features.people.web.routes import Backend
from coterie.forge.client.api import GitHubApi
from coterie.forge.credentials.tokens import Token
from coterie.forge.hosts import apply_kind, parse_host
from coterie.forge.permissions import fetch_permission, find_command_obstacles, is_team_member, resolve_approver
from coterie_protocols.clock.people import Person
from coterie_protocols.errors import UserError
from daemon.features.people.test_people import World, github, world  # noqa: F401
from support.assembly import get_all_routes
from support.fake_forge.forge import FakeForge
from support.fake_forge.oauth import GITHUB_CODE_S, OAuthApp
from support.fake_forge.server import serve_forge

URL = "https://ci.example.org"
CALLBACK = f"{URL}/sign-in/callback"


@asynccontextmanager
async def open_site(world: World, app: OAuthApp, secret_file: Path) -> AsyncGenerator[httpx.AsyncClient]:  # noqa: F811
    """Yield a browser for a new server, as after a restart."""
    harness, node = world.harness, world.harness.node
    world.github.routes |= app.routes
    links = RunLinks(harness.peer.node, node.peer_harness.key, URL)
    services = (node.service, OverviewService(node.service), links, harness.registry, harness.service, harness.people)
    sign_in = {"forge": world.github.url, "client_id": app.client_id, "client_secret_file": secret_file}
    server = build_web_server(WebServerConfig(url=URL, sign_in=sign_in), Backend(harness.replica, *services, True))
    mounts = {URL: httpx.ASGITransport(server.build_app(Api(pytest.fail, get_all_routes())))}
    async with httpx.AsyncClient(mounts=mounts, base_url=URL, headers={"origin": URL}, trust_env=False) as browser:
        yield browser


async def authorize(browser: httpx.AsyncClient) -> str:
    """Return the URL to which the forge sends the browser back."""
    return (await browser.get((await browser.get("/sign-in")).headers["location"])).headers["location"]


@pytest.mark.slow
@pytest.mark.parametrize("is_github_app", [False, True])
async def test_people_sign_in_with_github(world: World, tmp_path: Path, is_github_app: bool) -> None:  # noqa: F811
    app, run = OAuthApp("client", "secret", CALLBACK, "", is_github_app), await world.push_deployment("@acme/ops")
    (secret := tmp_path / "secret").write_text("secret\n")
    async with open_site(world, app, secret) as browser:
        for app.login, path in (("", "/?error=denied"), ("stranger", "/?error=no-access"), ("reader", "/")):
            assert (await browser.get(await authorize(browser))).headers["location"] == URL + path
        cookies = browser.cookies
    async with open_site(world, app, secret) as browser:
        browser.cookies = cookies
        session = (await browser.get("/session")).json()
        assert (session["person"], session["writable"], session["is_incomplete"]) == ("reader", [], False)
        assert (await browser.post(f"/v1/workflows/{run}/cancel")).status_code == 403
        assert (await browser.post(f"/v1/workflows/{run}/approval", json={})).status_code == 200
    assert (await world.harness.node.wait_for_status(run, "success")).jobs[0].approval == "reader approved"
    as_people = [item.target for item in world.github.requests if " gh" in item.headers.get("authorization", "")]
    assert as_people == ["/api/v3/user"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["secret", "expired", "used"])
async def test_a_code_that_github_refuses_makes_no_session(world: World, tmp_path: Path, fault: str) -> None:  # noqa: F811
    (secret := tmp_path / "secret").write_text("wrong" if fault == "secret" else "secret")
    async with open_site(world, OAuthApp("client", "secret", CALLBACK, "ada"), secret) as browser:
        callback, now = await authorize(browser), world.github.clock()
        cookies = httpx.Cookies(browser.cookies)
        if fault == "used":
            assert (await browser.get(callback)).headers["location"] == f"{URL}/"
        elif fault == "expired":
            world.github.clock = lambda: now + GITHUB_CODE_S + 1
        browser.cookies = cookies
        assert (await browser.get(callback)).headers["location"] == f"{URL}/?error=forge"
        assert (await browser.get("/session")).status_code == 401


@pytest.mark.parametrize("secret", ["secret", ""])
async def test_forgejo_identifies_people_for_confidential_and_public_clients(secret: str) -> None:
    app = OAuthApp("client", secret, CALLBACK, "ada")
    with serve_forge(FakeForge("forgejo", routes=app.routes)) as forge:
        forge.state.accounts = {"ada": 7}
        client = OAuthClient(parse_host(forge.url, {}), "client", secret, CALLBACK)

        async def identify(verifier: str) -> Person:
            async with httpx.AsyncClient(trust_env=False) as browser:
                response = await browser.get(client.build_authorization_url("state", "v" * 43))
            return await client.identify(
                dict(parse_qsl(urlsplit(response.headers["location"]).query))["code"], verifier
            )

        assert await identify("v" * 43) == Person(client.host.name, "7", "ada")
        with pytest.raises(UserError, match="unauthorized_client"):
            await identify("w" * 43)


async def test_teams_that_the_token_cannot_read_grant_nothing_and_hide_nothing() -> None:
    """Gitea and Forgejo list a team's members only to those members, and to the owners of the organization."""
    teams = [
        {"id": id_, "name": name, "permission": overall, "units_map": {"repo.code": code}}
        for id_, name, overall, code in (
            (1, "Owners", "owner", "owner"),
            (2, "dev", "none", "write"),
            (3, "ops", "none", "read"),
        )
    ]
    answers = {
        "/repos/acme/app": {"permissions": {"admin": True}},
        "/repos/acme/app/teams": teams,
        "/orgs/acme": {},
        "/orgs/acme/teams": teams,
        "/teams/3/members": [],
        "/teams/3/members/ops": {},
    }
    for login, permission in (("reader", "read"), ("ops", "none"), ("dev", "none")):
        answers[f"/repos/acme/app/collaborators/{login}/permission"] = {"permission": permission, "user": {"id": 7}}

    def respond(request: httpx.Request) -> httpx.Response:
        path = request.url.path.removeprefix("/api/v1")
        if path.startswith(("/teams/1/", "/teams/2/")):
            return httpx.Response(403, json={"message": "Must be a team member"})
        return httpx.Response(200 if path in answers else 404, json=answers.get(path, {}))

    host = apply_kind(parse_host("git.example.org", {}), "gitea")
    async with httpx.AsyncClient(transport=httpx.MockTransport(respond)) as http:
        api, people = (
            GitHubApi(host, Token("token", "a test"), http),
            [Person(host.name, "7", login) for login in ("reader", "ops", "dev")],
        )
        assert [await fetch_permission(api, "acme/app", person) for person in people] == ["read", "read", "none"]
        assert not await is_team_member(api, "acme/dev", people[2])
        [warning] = await find_command_obstacles(api, "acme/app")
        assert "the team dev," in warning
        assert await resolve_approver(api, "@acme/ops")
        with pytest.raises(UserError, match="cannot read the members of acme/dev"):
            await resolve_approver(api, "@acme/dev")
