"""Routes the requests of one HTTP connection of a job.

Only requests that carry the job's token, and address its own repository or the contents of a public or shared one, get
the relay's credential. All others reach the same server with the credential that the job sent, or with none in place of
the job's token.
"""

import re
from collections.abc import Callable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import quote, urlsplit

import trio

from coterie.actions.runner.service.http import HttpRequest, Response, build_json_response
from coterie.features.relay.api.api_relay import ApiRelay
from coterie.features.relay.api.api_routes import find_route
from coterie.features.relay.git.git_relay import GitRelay
from coterie.features.relay.git.lfs_relay import LFS_PATH, LfsRelay
from coterie.features.relay.grant import RelayError
from coterie.features.relay.job_quota import JobQuota
from coterie.features.relay.records.call import RecordCall, RecordHandler
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.upstream import Upstream, require_unambiguous_path
from coterie.forge.client.responses import ApiError, is_denied
from coterie.forge.public_fields import select_anonymous_fields
from coterie.forge.repositories.forge_queries import fetch_status
from coterie.forge.shared_actions import find_shared_credential
from coterie.node.ports.relay import API_PATH, REPOSITORY_PATH, SHARED_PATH
from coterie.source.git.git_command import GitFailed
from coterie_protocols.errors import BadMessage, UserError

_GIT_PATH: Final = re.compile(r"(.*?)(?:\.git)?(/info/refs|/git-(?:upload|receive)-pack|/info/lfs/.*)")
_API_PATH: Final = re.compile(r"/api/(v1|v3|uploads|graphql)(/.*|)")
_OTHER_REPOSITORY: Final = re.compile(r"/repos/([\w.-]+/[\w.-]+)(/.+|)", re.ASCII)
_SHARED_REPOSITORY: Final = re.compile(rf"{SHARED_PATH}/([\w.-]+/[\w.-]+)", re.ASCII)
_READ_CONTENTS: Final = {"contents": "read"}
_OLDEST_SERVER: Final = {"installed_version": "3.0.0"}
"""`gh workflow run` needs the version of an Enterprise Server, which a private one shows only with a credential."""
_LINK: Final = re.compile(r"<[^>?]*")


@dataclass(slots=True)
class RelayConnection:
    """One connection. `is_active` returns whether the job's attempt is still running."""

    rules: RefRules
    is_active: Callable[[], bool]
    quota: JobQuota = field(default_factory=JobQuota)
    records: RecordHandler | None = None
    _resources: AsyncExitStack = field(default_factory=AsyncExitStack)

    async def serve(self, stream: trio.abc.Stream) -> None:
        async with self._resources:
            await self.rules.grant.connections.serve(stream, self._handle)

    async def _handle(self, request: HttpRequest) -> Response:
        await self._resources.aclose()  # those of the previous response
        try:
            if not self.is_active():
                raise RelayError("the job's token has expired")
            require_unambiguous_path(request.path)
            return await self._route(request, Upstream(self.rules.http, self._resources))
        except RelayError as error:
            response = build_error_response(request, error.status, str(error))
            delay = {"retry-after": str(error.retry_after_s)} if error.retry_after_s else {}
            return replace(response, headers={**response.headers, **delay})
        except ApiError as error:
            # A response that could not be read has the status of a success.
            return build_error_response(
                request, error.status if error.status and error.status >= 400 else 502, error.message
            )
        except BadMessage as error:
            return build_error_response(request, 400, str(error))
        except (GitFailed, UserError, OSError) as error:
            return build_error_response(request, 502, str(error))

    async def _route(self, request: HttpRequest, upstream: Upstream) -> Response:
        grant = self.rules.grant
        has_token, match = grant.is_presented(request), _GIT_PATH.fullmatch(request.path)
        git_path = match[2] if match and match[1].lower() in self._list_git_paths() else ""
        if grant.is_supplied:
            if not git_path:
                raise RelayError(f"the gateway serves only {grant.url}", 404)
            return await GitRelay(self.rules, upstream).record_and_forward(request, git_path, has_token)
        if match and has_token and (shared := _SHARED_REPOSITORY.fullmatch(match[1])):
            return await GitRelay(await self._open_shared(shared[1]), upstream).handle(request, match[2])
        own_authorization = "" if has_token else request.headers.get("authorization", "")
        if api := self._parse_api_path(request):
            base_url, path = api
            response = await self._call_api(request, upstream, base_url, path)
            if path == "/meta" and response.status != HTTPStatus.OK and has_token and _is_gh(request):
                return build_json_response(_OLDEST_SERVER)
            if _is_gh(request) and grant.host:  # it would send the redirected request to the relay too
                response = await upstream.follow_download(request, response, grant.host)
            return _localize_links(request, response)
        if _is_gh(request):
            raise RelayError(
                f"the job's token is valid only for {grant.repository.name}, but gh addressed "
                f"{request.headers.get('host')}; set GH_HOST to the repository's host, or give gh a token of your own"
            )
        if git_path:
            if has_token and git_path.startswith(LFS_PATH):
                return await LfsRelay(self.rules, upstream).handle(request, git_path.removeprefix(LFS_PATH))
            if has_token:
                return await GitRelay(self.rules, upstream).handle(request, git_path)
            if not grant.url.startswith("http"):
                return Response(401, {"www-authenticate": 'Basic realm="Coterie"'})
        server = urlsplit(grant.url)
        if server.scheme not in ("http", "https"):
            raise RelayError(f"{grant.repository.name} is not on a forge, so the job's token works only with git", 404)
        origin = f"{server.scheme}://{server.netloc.rpartition('@')[2]}"
        return await upstream.forward(request, origin, request.path, own_authorization)

    async def _call_api(self, request: HttpRequest, upstream: Upstream, base_url: str, path: str) -> Response:
        grant = self.rules.grant
        forward = partial(upstream.forward, request, base_url, path)
        authorization = request.headers.get("authorization", "")
        if not grant.is_presented(request):
            return await forward(authorization)
        prefix = f"/repos/{grant.repository.full_name}/".lower()
        is_own = f"{path}/".lower().startswith(prefix)
        own_path = path[len(prefix) - 1 :].rstrip("/")
        if is_own and self.records and grant.job:
            call = RecordCall(request, own_path, base_url, grant.job, self.rules, upstream, self.quota)
            response = await self.records(call)
            if response is not None:
                return response
        if self._is_native and _is_gh(request):  # it comes here only for the records, and could ask the forge itself
            return await forward(authorization)
        is_graphql = self._is_graphql(base_url, path)
        self.quota.require(self.rules.api_authorization, "/graphql" if is_graphql else path)
        if is_own:
            return await ApiRelay(self.rules, upstream).handle(request, base_url, own_path)
        if self._is_native:
            return await forward(authorization)
        if is_graphql:
            from coterie.features.relay.api.graphql_relay import GraphQLRelay  # slow to import

            return await GraphQLRelay(self.rules, upstream).handle(request)
        if request.method not in ("GET", "HEAD"):
            raise RelayError(f"the job's token is limited to the repository {grant.repository.full_name}")
        return await self._read_public(request, upstream, base_url, path) or await forward("")

    async def _open_shared(self, full_name: str) -> RefRules:
        """Return the rules for fetching another repository's actions. Raise RelayError unless they are shared."""
        grant, shared = self.rules.grant, None
        if grant.host and grant.reads_shared_actions:
            shared = await find_shared_credential(self.rules.create_api(), grant.repository, full_name, grant.sharing)
        if shared is None:
            raise RelayError(f"{full_name} is not shared with this job")
        host, token = shared
        grant = replace(grant, url=f"{host.web}/{full_name}", host=host, credential=token, permissions=_READ_CONTENTS)
        return replace(self.rules, grant=grant)

    async def _read_public(self, request: HttpRequest, upstream: Upstream, base_url: str, path: str) -> Response | None:
        """Read another repository's description or contents with the credential, if that one is public.

        Without the credential, all jobs on a machine would share GitHub's limit of 60 requests per hour.
        """
        grant, match = self.rules.grant, _OTHER_REPOSITORY.fullmatch(path)
        route = match and find_route(request.method, match[2])
        if not match or not route or not route.is_allowed(_READ_CONTENTS) or "/collaborators/" in path:
            return None
        if grant.credential is None or grant.host is None or not grant.host.dialect.limits_anonymous_reads:
            return None
        try:
            status = await fetch_status(self.rules.create_api(), match[1])
        except ApiError as error:
            if not is_denied(error):
                raise
            return None
        if status is None or status.is_private:
            return None
        if not match[2]:
            return build_json_response(select_anonymous_fields(status.document, status.full_name))
        repository = replace(grant.repository, full_name=status.full_name, visibility="public")
        grant = replace(grant, repository=repository, permissions=_READ_CONTENTS)
        return await ApiRelay(replace(self.rules, grant=grant), upstream).handle(request, base_url, match[2])

    @property
    def _is_native(self) -> bool:
        """Whether the job's token is an installation token, whose limits the forge enforces."""
        return self.rules.grant.job_token.startswith("ghs_")

    def _is_graphql(self, base_url: str, path: str) -> bool:
        host = self.rules.grant.host
        return host is not None and bool(host.graphql) and (path == "/graphql" or base_url + path == host.graphql)

    def _list_git_paths(self) -> tuple[str, ...]:
        grant = self.rules.grant
        path = urlsplit(grant.url).path.lower().rstrip("/").removesuffix(".git")
        return path, f"/{grant.repository.full_name.lower()}", REPOSITORY_PATH

    def _parse_api_path(self, request: HttpRequest) -> tuple[str, str] | None:
        """Return the base URL of the API that a request addresses and the path within it, or None."""
        host = self.rules.grant.host
        if host is None:
            return None
        api, requested = urlsplit(host.api), request.headers.get("host", "").removesuffix(":443")
        uploads = f"{host.web}/api/uploads" if api.path else host.api.replace("://api.", "://uploads.")
        if match := _API_PATH.fullmatch(request.path.removeprefix(urlsplit(host.web).path)):
            if match[1] == "graphql" and match[2].strip("/"):  # it would be checked as a REST route
                raise RelayError("invalid path", 400)
            if match[1] == "graphql" and not host.graphql:
                raise RelayError(f"{host.name} has no GraphQL API, which most gh commands need; use its REST API", 404)
            return {"uploads": uploads, "graphql": host.graphql}.get(match[1], host.api), match[2]
        if request.path.startswith(f"{API_PATH}/"):
            return host.api, request.path.removeprefix(API_PATH)
        bases = () if api.path else (host.api, uploads)
        return next(((base, request.path) for base in bases if urlsplit(base).netloc == requested), None)


def _is_gh(request: HttpRequest) -> bool:
    return request.headers.get("user-agent", "").startswith("GitHub CLI")


def _localize_links(request: HttpRequest, response: Response) -> Response:
    """Point the pagination links at the URL that the job requested, where its token is valid."""
    if "link" not in response.headers:
        return response
    url = f"<http://{request.headers.get('host', '')}{quote(request.path)}"
    return replace(response, headers={**response.headers, "link": _LINK.sub(lambda _: url, response.headers["link"])})


def build_error_response(request: HttpRequest, status: int, message: str) -> Response:
    """Return an error in the format that the client displays: plain text for git, and otherwise JSON."""
    if request.headers.get("user-agent", "").startswith("git/"):
        return Response(status, {"content-type": "text/plain; charset=utf-8"}, f"{message}\n".encode(errors="replace"))
    return build_json_response({"message": message}, status)
