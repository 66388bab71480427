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
from datetime import datetime
from email.utils import formatdate
from typing import Any, Literal
from urllib.parse import parse_qsl, unquote, urlencode, urlsplit

import httpx

from coterie.forge.credentials.app_key import AppKey
from coterie.forge.credentials.app_manifest import PERMISSIONS
from coterie.system.wall_clock import unix_ms
from support.fake_forge import apps
from support.fake_forge.descriptions import ApiDescription, match_route
from support.fake_forge.permissions import NOT_ACCESSIBLE, find_permission
from support.fake_forge.state import ForgeState
from support.fake_web_server import HttpRequest, Reply

PREFIXES = {"github": ("/api/v3", ""), "gitea": ("/api/v1",), "forgejo": ("/api/v1",)}
HOUR_S = 3600
WRITE_LIMITS = ((60, 80), (HOUR_S, 500))
"""Seconds and requests. Source: docs.github.com, "Rate limits for the REST API", on secondary rate limits."""


@dataclass
class Quota:
    """The state of one rate limit for one token."""

    limit: int
    remaining: int
    reset: int


@dataclass
class RouteCall:
    """A request as passed to a route handler."""

    forge: "FakeForge"
    request: HttpRequest
    path: str
    query: dict[str, str]
    parameters: dict[str, str] = field(default_factory=dict)
    token: str = ""

    @property
    def body(self) -> Any:
        """The parsed JSON body, or None if the body is empty."""
        return json.loads(self.request.body) if self.request.body else None

    def paginate(self, items: list[Any], wrap: Callable[[list[Any]], Any] = lambda items: items) -> Reply:
        """Return the requested page of `items`, with a `Link` header for the next and last pages."""
        is_github = self.forge.kind == "github"
        size_name, size_max = ("per_page", 100) if is_github else ("limit", 50)
        size = min(int(self.query.get(size_name, 30)), size_max)
        number, last = int(self.query.get("page", 1)), max(1, -(-len(items) // size))
        links = {"next": number + 1, "last": last} if number < last else {}
        base = f"{self.forge.url}{urlsplit(self.request.target).path}"
        link_values = [
            f'<{base}?{urlencode({**self.query, "page": page})}>; rel="{name}"' for name, page in links.items()
        ]
        headers = {"Link": ", ".join(link_values)} if link_values else {}
        return make_json_reply(
            wrap(items[(number - 1) * size : number * size]), headers={"X-Total-Count": str(len(items)), **headers}
        )


Route = Callable[[RouteCall], Reply]


def make_json_reply(payload: object, status: int = 200, headers: Mapping[str, str] | None = None) -> Reply:
    return Reply(
        status, {"Content-Type": "application/json; charset=utf-8", **(headers or {})}, (json.dumps(payload).encode(),)
    )


def make_error_reply(status: int, message: str, headers: Mapping[str, str] | None = None) -> Reply:
    """Return an error response in GitHub's format."""
    return make_json_reply({"message": message, "documentation_url": "https://docs.github.com/rest"}, status, headers)


@dataclass
class FakeForge:
    """The fake server. Hold `changed` to read or modify its state while it is serving."""

    kind: Literal["github", "gitea", "forgejo"] = "github"
    state: ForgeState = field(default_factory=ForgeState)
    tokens: set[str] = field(default_factory=lambda: {"token"})
    """The valid tokens. A request without a token sees only public repositories."""
    permissions: dict[str, Mapping[str, str]] = field(default_factory=dict)
    """The levels of fine-grained tokens, by scope. Any other token may do everything."""
    apps: dict[str, AppKey] = field(default_factory=dict)
    """The GitHub Apps by ID. See `apps.create_app`."""
    app_permissions: Mapping[str, str] = field(default_factory=lambda: dict(PERMISSIONS))
    """What the owner has granted to the test's GitHub App."""
    repositories: dict[str, list[str]] = field(default_factory=dict)
    """The names of the repositories to which installation tokens are limited."""
    writes: dict[str, list[float]] = field(default_factory=dict)
    """When each token has written."""
    expiries: dict[str, datetime] = field(default_factory=dict)
    """When tokens expire. Recorded responses of GitHub have the header that announces this."""
    sso: set[str] = field(default_factory=set)
    """Organizations that require single sign-on, for which no token is authorized."""
    page_max: int = 100
    """The largest GraphQL page size. Larger queries fail with status 502."""
    batch_max: int = 100
    """The same for named repositories. Source: "Rate limits and query limits for the GraphQL API", timeouts."""
    queued_replies: list[Reply] = field(default_factory=list)
    """Canned responses for the next requests, regardless of their route."""
    routes: dict[str, Route] = field(default_factory=dict)
    requests: list[HttpRequest] = field(default_factory=list)
    validation_errors: list[str] = field(default_factory=list)
    """Violations of the API description."""
    quotas: dict[tuple[str, str], Quota] = field(default_factory=dict)
    renamed_repos: dict[str, str] = field(default_factory=dict)
    """Maps the old names of renamed repositories to their new names."""
    clock: Callable[[], float] = lambda: unix_ms() / 1000
    url: str = "http://github.test"
    changed: threading.Condition = field(default_factory=threading.Condition)
    """The condition that long-polling routes, such as the runner message queue, wait on."""

    def __post_init__(self) -> None:
        from support.fake_forge import gitea, people, rest, rules

        self.routes = {
            **(
                rest.ROUTES | rules.ROUTES | apps.ROUTES | people.ROUTES
                if self.kind == "github"
                else gitea.get_routes(self.kind)
            ),
            **self.routes,
        }
        self.description = ApiDescription(self.kind)

    def make_transport(self) -> httpx.MockTransport:
        """Return an in-process transport. It uses no sockets, so it works with a virtual clock."""
        return httpx.MockTransport(self._handle_in_process)

    def get_environment(self) -> dict[str, str]:
        """Return the environment variables that point commands and daemons at this server."""
        api = f"{self.url}{PREFIXES[self.kind][0]}"
        if self.kind == "github":
            return {"GITHUB_SERVER_URL": self.url, "GITHUB_API_URL": api, "GH_ENTERPRISE_TOKEN": "token"}
        return {f"{self.kind.upper()}_TOKEN": "token"}

    def handle_request(self, request: HttpRequest) -> Reply:
        with self.changed:
            self.requests.append(request)
            if self.queued_replies:
                return self._add_date_header(self.queued_replies.pop(0))
            url = urlsplit(request.target)
            prefixes = ("",) if url.path.startswith("/login/oauth/") else PREFIXES[self.kind]
            prefix = next((candidate for candidate in prefixes if url.path.startswith(f"{candidate}/")), None)
            if prefix is None:
                return self._add_date_header(make_error_reply(404, "Not Found"))
            path = unquote("/graphql" if url.path == "/api/graphql" else url.path.removeprefix(prefix))
            call = RouteCall(self, request, path, dict(parse_qsl(url.query)), token=_parse_token(request.headers))
            return self._add_date_header(self._apply_limits(call))

    def get_quota(self, token: str, bucket: str = "core") -> Quota:
        """Return the current quota of a token. Tests may modify it."""
        limit = 5000 if token else 60
        quota = self.quotas.setdefault((token, bucket), Quota(limit, limit, int(self.clock()) + HOUR_S))
        if quota.reset <= self.clock():
            quota.remaining, quota.reset = quota.limit, int(self.clock()) + HOUR_S
        return quota

    def allows(self, token: str, scope: str, level: str) -> bool:
        granted = self.permissions.get(token, {scope: "write"})
        return scope == "metadata" or granted.get(scope) in (level, "write")

    def covers(self, token: str, full_name: str) -> bool:
        name = full_name.partition("/")[2]
        return name in self.repositories.get(token, [name])

    def is_valid(self, token: str) -> bool:
        expiry = self.expiries.get(token)
        return token in self.tokens and not (expiry and expiry.timestamp() < self.clock())

    def _refuse(self, call: RouteCall) -> Reply | None:
        """Apply the token's permissions and the secondary rate limits."""
        scope, level = find_permission(call.request.method, call.path)
        full_name = "/".join(call.path.split("/")[2:4]) if call.path.startswith("/repos/") else ""
        if (repo := self.state.repos.get(full_name.lower())) and not self.covers(call.token, full_name):
            if repo.private or level == "write":
                return make_error_reply(404, "Not Found")
        elif not self.allows(call.token, scope, level):
            message = "Resource not accessible by integration" if call.token.startswith("ghs_") else NOT_ACCESSIBLE
            return make_error_reply(403, message, {"X-Accepted-GitHub-Permissions": f"{scope}={level}"})
        if level == "write" and scope != "administration":
            times, now = self.writes.setdefault(call.token, []), self.clock()
            if any(len(times) >= count and times[-count] > now - window for window, count in WRITE_LIMITS):
                return make_error_reply(403, "You have exceeded a secondary rate limit.", {"Retry-After": "60"})
            times.append(now)
        return None

    def _apply_limits(self, call: RouteCall) -> Reply:
        if "user-agent" not in call.request.headers:
            return make_error_reply(403, "Request forbidden by administrative rules.")
        is_app = call.path.startswith("/app/") or call.path.endswith("/installation")  # only these routes take a JWT
        if is_app and (problem := apps.find_jwt_problem(self, call.token)):
            return make_error_reply(401, problem)
        expiry = self.expiries.get(call.token)
        if call.token and not is_app and not self.is_valid(call.token):
            return make_error_reply(401, "Bad credentials")
        if self.kind != "github":
            return self._dispatch(call)
        bucket = "graphql" if call.path == "/graphql" else "core"
        quota = self.get_quota(call.token, bucket)
        if quota.remaining <= 0:
            return self._add_rate_limit_headers(
                make_error_reply(403, "API rate limit exceeded for user ID 1."), quota, bucket
            )
        reply = self._refuse(call) or self._apply_etag(call, self._dispatch(call))
        if expiry is not None and not call.token.startswith("ghs_"):
            header = {"GitHub-Authentication-Token-Expiration": f"{expiry:%Y-%m-%d %H:%M:%S} UTC"}
            reply = replace(reply, headers=reply.headers | header)
        if reply.status != 304 or not call.token:
            quota.remaining -= 1
        return self._add_rate_limit_headers(reply, quota, bucket)

    def _dispatch(self, call: RouteCall) -> Reply:
        route = f"{call.request.method} {call.path}"
        for old, new in self.renamed_repos.items():
            if f"/repos/{old}" in route:
                location = call.request.target.replace(f"/repos/{old}", f"/repos/{new}")
                return replace(
                    make_error_reply(301, "Moved Permanently"), headers={"Location": f"{self.url}{location}"}
                )
        matching = [template for template in self.routes if match_route(template, route) is not None]
        if not matching:
            return make_error_reply(404, "Not Found")
        template = min(matching, key=lambda template: template.count("{"))
        call.parameters = match_route(template, route) or {}
        reply = self.routes[template](call)
        self._validate(call, route, reply)
        return reply

    def _validate(self, call: RouteCall, route: str, reply: Reply) -> None:
        template = self.description.find_template(route)
        if not template or reply.status >= 400:
            return
        is_json = reply.headers.get("Content-Type", "").startswith("application/json")
        payload = json.loads(b"".join(reply.chunks)) if is_json and reply.chunks else None
        self.validation_errors += self.description.validate_request(template, call.query, call.body)
        self.validation_errors += self.description.validate_response(template, reply.status, payload) if is_json else []

    def _apply_etag(self, call: RouteCall, reply: Reply) -> Reply:
        """Add an ETag that depends on the body, token and media type, or return 304 if the client already has it."""
        if call.request.method != "GET" or reply.status != 200:
            return reply
        headers = call.request.headers
        fingerprint = repr((reply.chunks, headers.get("accept"), headers.get("authorization"))).encode()
        etag = f'W/"{hashlib.sha256(fingerprint).hexdigest()}"'
        if headers.get("if-none-match") == etag:
            return Reply(304, {"ETag": etag})
        return replace(reply, headers={**reply.headers, "ETag": etag})

    def _add_rate_limit_headers(self, reply: Reply, quota: Quota, bucket: str) -> Reply:
        headers = {
            "X-RateLimit-Limit": str(quota.limit),
            "X-RateLimit-Remaining": str(max(0, quota.remaining)),
            "X-RateLimit-Used": str(quota.limit - quota.remaining),
            "X-RateLimit-Reset": str(quota.reset),
            "X-RateLimit-Resource": bucket,
        }
        return replace(reply, headers={**headers, **reply.headers})

    def _add_date_header(self, reply: Reply) -> Reply:
        return replace(reply, headers={"Date": formatdate(self.clock(), usegmt=True), **reply.headers})

    def _handle_in_process(self, request: httpx.Request) -> httpx.Response:
        headers = {name.lower(): value for name, value in request.headers.items()}
        reply = self.handle_request(
            HttpRequest(request.method, request.url.raw_path.decode(), headers, request.content)
        )
        return httpx.Response(reply.status, headers=reply.headers, content=b"".join(reply.chunks))


def _parse_token(headers: Mapping[str, str]) -> str:
    return headers.get("authorization", "").partition(" ")[2]
