"""A fake GitHub, Gitea or Forgejo that runs on 127.0.0.1 or in process.

    with serve_forge(FakeForge()) as github:
        github.state.push("acme/app", {".github/workflows/ci.yml": "on: push ..."})
        monkeypatch.setenv("GITHUB_API_URL", github.url)

It emulates behavior that the API descriptions omit: per-token ETags, `Link`, rate limits, errors and renamed
repositories. Each exchange is validated against the published description, and `serve_forge` fails if any was invalid.
To add an endpoint, map a template such as `GET /orgs/{org}/hooks` to a handler in `routes`.
"""

import hashlib
import json
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from email.utils import formatdate
from typing import Any, Literal
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

import httpx

from coterie.system.wall_clock import unix_ms
from support.github_double.descriptions import Description, matched
from support.github_double.world import World
from support.web_double import Asked, Reply

PREFIXES = {"github": ("/api/v3", ""), "gitea": ("/api/v1",), "forgejo": ("/api/v1",)}
HOUR_S = 3600


@dataclass
class Quota:
    """The state of one rate limit for one token."""

    limit: int
    remaining: int
    reset: int


@dataclass
class Call:
    """A request as passed to a route handler."""

    double: "GitHubDouble"
    asked: Asked
    path: str
    query: dict[str, str]
    parameters: dict[str, str] = field(default_factory=dict)
    token: str = ""

    @property
    def body(self) -> Any:
        """The parsed JSON body, or None if the body is empty."""
        return json.loads(self.asked.body) if self.asked.body else None

    def page(self, items: list[Any], wrap: Callable[[list[Any]], Any] = lambda items: items) -> Reply:
        """Return the requested page of `items`, with a `Link` header for the next and last pages."""
        is_github = self.double.kind == "github"
        size_name, size_max = ("per_page", 100) if is_github else ("limit", 50)
        size = min(int(self.query.get(size_name, 30)), size_max)
        number, last = int(self.query.get("page", 1)), max(1, -(-len(items) // size))
        links = {"next": number + 1, "last": last} if number < last else {}
        base = f"{self.double.url}{urlsplit(self.asked.target).path}"
        link_values = [
            f'<{base}?{urlencode({**self.query, "page": page})}>; rel="{name}"' for name, page in links.items()
        ]
        headers = {"Link": ", ".join(link_values)} if link_values else {}
        return document(
            wrap(items[(number - 1) * size : number * size]), headers={"X-Total-Count": str(len(items)), **headers}
        )


Route = Callable[[Call], Reply]


def document(payload: object, status: int = 200, headers: Mapping[str, str] | None = None) -> Reply:
    return Reply(
        status, {"Content-Type": "application/json; charset=utf-8", **(headers or {})}, (json.dumps(payload).encode(),)
    )


def refused(status: int, message: str, headers: Mapping[str, str] | None = None) -> Reply:
    """Return an error response in GitHub's format."""
    return document({"message": message, "documentation_url": "https://docs.github.com/rest"}, status, headers)


@dataclass
class GitHubDouble:
    """The fake server. Hold `changed` to read or modify its state while it is serving."""

    kind: Literal["github", "gitea", "forgejo"] = "github"
    world: World = field(default_factory=World)
    tokens: set[str] = field(default_factory=lambda: {"token"})
    """The valid tokens. A request without a token sees only public repositories."""
    sso: set[str] = field(default_factory=set)
    """Organizations that require single sign-on, for which no token is authorized."""
    page_max: int = 100
    """The largest GraphQL page size. Larger queries fail with status 502."""
    planned: list[Reply] = field(default_factory=list)
    """Canned responses for the next requests, regardless of their route."""
    routes: dict[str, Route] = field(default_factory=dict)
    asked: list[Asked] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    """Violations of the API description."""
    quotas: dict[tuple[str, str], Quota] = field(default_factory=dict)
    moved: dict[str, str] = field(default_factory=dict)
    """Maps the old names of renamed repositories to their new names."""
    clock: Callable[[], float] = lambda: unix_ms() / 1000
    url: str = "http://github.test"
    changed: threading.Condition = field(default_factory=threading.Condition)
    """The condition that long-polling routes, such as the runner message queue, wait on."""

    def __post_init__(self) -> None:
        from support.github_double import gitea, rest

        self.routes = {**(rest.ROUTES if self.kind == "github" else gitea.routes_of(self.kind)), **self.routes}
        self.description = Description(self.kind)

    def transport(self) -> httpx.MockTransport:
        """Return an in-process transport. It uses no sockets, so it works with a virtual clock."""
        return httpx.MockTransport(self._in_process)

    def environment(self) -> dict[str, str]:
        """Return the environment variables that point commands and daemons at this server."""
        api = f"{self.url}{PREFIXES[self.kind][0]}"
        if self.kind == "github":
            return {"GITHUB_SERVER_URL": self.url, "GITHUB_API_URL": api, "GH_ENTERPRISE_TOKEN": "token"}
        return {f"{self.kind.upper()}_TOKEN": "token"}

    def answer(self, request: Asked) -> Reply:
        with self.changed:
            self.asked.append(request)
            if self.planned:
                return self._dated(self.planned.pop(0))
            url = urlsplit(request.target)
            prefix = next(
                (candidate for candidate in PREFIXES[self.kind] if url.path.startswith(f"{candidate}/")), None
            )
            if prefix is None:
                return self._dated(refused(404, "Not Found"))
            path = unquote("/graphql" if url.path == "/api/graphql" else url.path.removeprefix(prefix))
            call = Call(self, request, path, dict(parse_qsl(url.query)), token=_token_in(request.headers))
            return self._dated(self._limited(call))

    def quota(self, token: str, bucket: str = "core") -> Quota:
        """Return the current quota of a token. Tests may modify it."""
        limit = 5000 if token else 60
        quota = self.quotas.setdefault((token, bucket), Quota(limit, limit, int(self.clock()) + HOUR_S))
        if quota.reset <= self.clock():
            quota.remaining, quota.reset = quota.limit, int(self.clock()) + HOUR_S
        return quota

    def _limited(self, call: Call) -> Reply:
        if "user-agent" not in call.asked.headers:
            return refused(403, "Request forbidden by administrative rules.")
        is_app = call.token.count(".") == 2  # a GitHub App's JWT, which the route verifies
        if call.token and call.token not in self.tokens and not is_app:
            return refused(401, "Bad credentials")
        if self.kind != "github":
            return self._routed(call)
        bucket = "graphql" if call.path == "/graphql" else "core"
        quota = self.quota(call.token, bucket)
        if quota.remaining <= 0:
            return self._counted(refused(403, "API rate limit exceeded for user ID 1."), quota, bucket)
        reply = self._unchanged(call, self._routed(call))
        if reply.status != 304 or not call.token:
            quota.remaining -= 1
        return self._counted(reply, quota, bucket)

    def _routed(self, call: Call) -> Reply:
        route = f"{call.asked.method} {call.path}"
        for old, new in self.moved.items():
            if f"/repos/{old}" in route:
                location = call.asked.target.replace(f"/repos/{old}", f"/repos/{new}")
                return replace(refused(301, "Moved Permanently"), headers={"Location": f"{self.url}{location}"})
        matching = [template for template in self.routes if matched(template, route) is not None]
        if not matching:
            return refused(404, "Not Found")
        template = min(matching, key=lambda template: template.count("{"))
        call.parameters = matched(template, route) or {}
        reply = self.routes[template](call)
        self._check(call, route, reply)
        return reply

    def _check(self, call: Call, route: str, reply: Reply) -> None:
        template = self.description.template(route)
        if not template or reply.status >= 400:
            return
        is_json = reply.headers.get("Content-Type", "").startswith("application/json")
        payload = json.loads(b"".join(reply.pieces)) if is_json and reply.pieces else None
        self.faults += self.description.faults_of_request(template, call.query, call.body)
        self.faults += self.description.faults_of_answer(template, reply.status, payload) if is_json else []

    def _unchanged(self, call: Call, reply: Reply) -> Reply:
        """Add an ETag that depends on the body, token and media type, or return 304 if the client already has it."""
        if call.asked.method != "GET" or reply.status != 200:
            return reply
        headers = call.asked.headers
        fingerprint = repr((reply.pieces, headers.get("accept"), headers.get("authorization"))).encode()
        etag = f'W/"{hashlib.sha256(fingerprint).hexdigest()}"'
        if headers.get("if-none-match") == etag:
            return Reply(304, {"ETag": etag})
        return replace(reply, headers={**reply.headers, "ETag": etag})

    def _counted(self, reply: Reply, quota: Quota, bucket: str) -> Reply:
        headers = {
            "X-RateLimit-Limit": str(quota.limit),
            "X-RateLimit-Remaining": str(max(0, quota.remaining)),
            "X-RateLimit-Used": str(quota.limit - quota.remaining),
            "X-RateLimit-Reset": str(quota.reset),
            "X-RateLimit-Resource": bucket,
        }
        return replace(reply, headers={**headers, **reply.headers})

    def _dated(self, reply: Reply) -> Reply:
        return replace(reply, headers={"Date": formatdate(self.clock(), usegmt=True), **reply.headers})

    def _in_process(self, request: httpx.Request) -> httpx.Response:
        headers = {name.lower(): value for name, value in request.headers.items()}
        reply = self.answer(Asked(request.method, request.url.raw_path.decode(), headers, request.content))
        return httpx.Response(reply.status, headers=reply.headers, content=b"".join(reply.pieces))


def _token_in(headers: Mapping[str, str]) -> str:
    return headers.get("authorization", "").partition(" ")[2]
