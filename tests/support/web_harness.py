"""A member that serves run links and sign-in in this process, with two repositories and a fake forge."""

import base64
import hashlib
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from types import SimpleNamespace
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

from coterie.api.routes.application import create_api
from coterie.api.routing import Api
from coterie.api.services import ApiServices
from coterie.api.uploads import Uploads
from coterie.cluster.overview.overview import OverviewService
from coterie.cluster.repository_records import save_repository
from coterie.cluster.runs.links import RunLinks
from coterie.cluster.triggers.views import RepositoryView
from coterie.features.people.settings import WebServerConfig
from coterie.features.people.web import oauth
from coterie.features.people.web.assembly import build_web_server
from coterie.features.people.web.routes import Backend
from coterie_protocols.clock.people import Person
from coterie_protocols.scheduling.repositories import Repository
from coterie_protocols.sync.messages import VERSION
from coterie_protocols.workflow.run_metadata import RunMetadata
from protocols.builders import EventBuilder
from support.assembly import get_all_routes
from support.repository_harness import RepositoryHarness
from support.service_harness import REQUEST, ServiceHarness

URL = "https://ci.example.org"
FORGE = "git.example.org"
CLIENT_SECRET = "client-secret"
APP = Repository("aa" * 8, f"{FORGE}/acme/app", "added", "gitea", "acme/app", default_branch="main")
HIDDEN = Repository("bb" * 8, f"{FORGE}/acme/hidden", "added", "gitea", "acme/hidden", default_branch="main")
ADA = Person(FORGE, "7", "ada")


@dataclass
class FakePeople:
    """Stands in for PersonActions. `permissions` are by repository ID, and an exception is raised."""

    permissions: dict[str, object] = field(default_factory=lambda: {APP.id: "read"})
    calls: list[tuple] = field(default_factory=list)

    async def estimate_permissions(self, person, repository_ids):
        return {}

    async def fetch_permission(self, person, repository_id):
        if isinstance(permission := self.permissions.get(repository_id, "none"), Exception):
            raise permission
        return permission

    async def list_decidable(self, person, run):
        return {}

    async def _record(self, *arguments, **options):
        self.calls.append(arguments)
        return "new"

    rerun = cancel = decide = dispatch = _record


class WebHarness:
    """`forwarded` lists the paths of the requests that reached the control API."""

    def __init__(
        self,
        tmp_path: Path,
        history: EventBuilder | None = None,
        number: int = 1,
        *,
        url: str = URL,
        has_sign_in: bool = True,
        slots: int = 1,
    ) -> None:
        self.node = ServiceHarness(tmp_path, history, number, slots, version=VERSION)
        self._tmp_path = tmp_path
        self.member, self.service = self.node.peer_harness, self.node.service
        self.links, self.people = RunLinks(self.member.peer.node, self.member.key, url), FakePeople()
        self.overview, self.forwarded = OverviewService(self.service), list[str]()
        (tmp_path / "secret").write_text(f"{CLIENT_SECRET}\n")
        client = {"forge": FORGE, "client_id": "client", "client_secret_file": tmp_path / "secret"}
        config = WebServerConfig(url=url, sign_in=client if has_sign_in else None)
        repositories = SimpleNamespace(list_repositories=self._list_repositories, list_reasons=self._list_reasons)
        services = (self.service, self.overview, self.links, self.node.registry, repositories, self.people)
        backend = Backend(self.member.replica, *services, has_sign_in)
        self.server = build_web_server(config, backend)
        self.api = Api(self.forward, get_all_routes())
        self.app = self.server.build_app(self.api)
        self.browser = httpx.AsyncClient(
            transport=httpx.ASGITransport(self.app), base_url=URL, headers={"origin": URL}, trust_env=False
        )

    @cached_property
    def _api(self):
        services = ApiServices(overview=self.overview)
        return create_api(self.service, services, Uploads(self.service.data_dir / "incoming", 1), "0").app

    async def forward(self, scope, receive, send) -> None:
        self.forwarded.append(scope["path"])
        await self._api(scope, receive, send)

    def _list_reasons(self, *arguments):
        return RepositoryHarness(self._tmp_path / "poller", node=self.node).service.list_reasons(*arguments)

    def _list_repositories(self) -> list[RepositoryView]:
        return [
            RepositoryView("", item.name, (), "main", 0, None, "", id=item.id, problems=("hidden problem",))
            for item in self.member.replica.coterie.repositories
        ]

    @asynccontextmanager
    async def start(self) -> AsyncGenerator["WebHarness"]:
        async with self.member.start():
            if self.member.replica.coterie.repositories.is_poller(self.member.replica.me):
                for repository in (APP, HIDDEN):
                    await save_repository(self.member.peer.node, repository)
            yield self

    def _build_request(self, repository: Repository, branch: str, is_fetched: bool = True, **changes):
        git = RunMetadata(
            sha="a" * 40, ref=f"refs/heads/{branch}", repository=repository.full_name, origin=repository.name
        )
        request = replace(REQUEST, **{"git": git, **changes})
        return request, replace(repository.build_provenance(), is_fetched=is_fetched)

    async def push(self, repository: Repository = APP, branch: str = "main", **changes) -> str:
        """Submit a run as a poller does."""
        request, provenance = self._build_request(repository, branch, **changes)
        return await self.member.peer.node.submit(await self.node.submitter.build_op(request, None, None, provenance))

    async def register(self, repository: Repository) -> str:
        request, provenance = self._build_request(repository, "main")
        name = f"{repository.name}:ci.yml"
        return await self.node.registry.ensure_registered(name, request, None, shared=True, provenance=provenance)

    async def sign_in(self, next_path: str = "/", finisher: "WebHarness | None" = None) -> httpx.Response:
        """Sign in as ADA, and return the response to the forge's redirect, which `finisher` receives."""
        started = await self.browser.get("/sign-in", params={"next": next_path})
        assert started.headers["location"].startswith(f"https://{FORGE}/login/oauth/authorize?")
        query, finisher = dict(parse_qsl(urlsplit(started.headers["location"]).query)), finisher or self
        assert query["code_challenge_method"] == "S256"
        finisher.browser.cookies = self.browser.cookies
        parameters = {"state": query["state"], "code": query["code_challenge"]}
        return await finisher.browser.get(query["redirect_uri"], params=parameters)


def _answer_as_forge(request: httpx.Request) -> httpx.Response:
    """An authorization code is its own PKCE challenge. Like GitHub, the forge reports errors with status 200."""
    if request.url.path == "/login/oauth/access_token":
        form = dict(parse_qsl(request.content.decode()))
        challenge = base64.urlsafe_b64encode(hashlib.sha256(form["code_verifier"].encode()).digest()).rstrip(b"=")
        is_valid = (form["code"], form["client_id"], form["client_secret"]) == (
            challenge.decode(),
            "client",
            CLIENT_SECRET,
        )
        granted = {"access_token": "forge-token", "token_type": "bearer", "scope": ""}
        return httpx.Response(200, json=granted if is_valid else {"error": "bad_verification_code"})
    if request.url.path == "/api/v1/version":
        return httpx.Response(200, json={"version": "1.25.0"})
    assert (request.url.path, request.headers["authorization"].split()[1]) == ("/api/v1/user", "forge-token")
    return httpx.Response(200, json={"id": int(ADA.id), "login": ADA.login})


@pytest.fixture(autouse=True)
def fake_oauth_forge(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        oauth, "http_client", lambda: httpx.AsyncClient(transport=httpx.MockTransport(_answer_as_forge))
    )
