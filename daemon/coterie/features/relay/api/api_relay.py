"""Forwards a job's API requests for its own repository, if `api_routes.py` and the job's permissions allow them."""

import json
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from itertools import chain
from typing import Any, Final
from urllib.parse import quote

import httpx

from coterie.actions.runner.service.http import HttpRequest, Response, build_json_response
from coterie.features.relay.api.api_routes import ApiRoute, RouteKind, find_route
from coterie.features.relay.api.api_writes import Fields, WriteChecker
from coterie.features.relay.api.edit_recording import EditRecorder
from coterie.features.relay.api.issue_rules import authorize_issue_read, restrict_issue_list
from coterie.features.relay.api.release_creation import publish_with_new_tag
from coterie.features.relay.api.visibility import AnswerFilter
from coterie.features.relay.dependabot_rules import deny_to_dependabot
from coterie.features.relay.git.git_protocol import RefUpdate
from coterie.features.relay.git.ref_names import find_own_branch
from coterie.features.relay.grant import MERGE_DENIED, RelayError, build_permission_error
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.upstream import Upstream
from coterie.forge.client.responses import ApiError
from coterie.forge.events.pull_request_events import parse_commit_id
from coterie.formats.hosts import is_loopback_host
from coterie.node.ports.relay import REDIRECT_HEADER

BODY_BYTES_MAX: Final = 16 * 1024 * 1024
_WHOLE_ANSWER: Final = {"accept-encoding": "identity", "range": ""}
"""The headers that request an answer which the relay can parse."""
BASE_SEGMENTS_MAX: Final = 8
_MERGE: Final = re.compile(r"/pulls/\d+/merge")
_ASSET: Final = re.compile(r"/releases/assets/(\d+)")
_ASSIGNEES: Final = re.compile(r"/issues/\d+/assignees")


@dataclass(frozen=True, slots=True)
class ApiRelay:
    """The handler of one API request that carries the job's token."""

    rules: RefRules
    upstream: Upstream

    async def handle(self, request: HttpRequest, base_url: str, path: str) -> Response:
        """Handle a request for `path` within the repository. Raise RelayError, GitFailed or UserError on failure."""
        grant, answers = self.rules.grant, AnswerFilter(self.rules, self._build_uploads_url(request))
        url = f"{base_url}/repos/{grant.repository.full_name}"
        if request.method in ("GET", "HEAD") and path.startswith("/compare/"):
            sides = re.split(r"(\.{2,3})", path.removeprefix("/compare/"))
            names = [find_own_branch(side, grant.repository.full_name) for side in sides]
            if None in names:  # without the credential, the forge compares only with public forks
                return await self.upstream.forward(request, url, path, "")
            path = f"/compare/{''.join(filter(None, names))}"
        route = self._require_route(request.method, path)
        if route.level == "read":
            await answers.require_visible_parent(path)
            await authorize_issue_read(self.rules, path)
            request = restrict_issue_list(grant, request, path)
        elif grant.host is not None and grant.host.dialect.nests_release_assets and (asset := _ASSET.fullmatch(path)):
            path = await self._locate_asset(int(asset[1]))
        # A write to an issue is authorized by its item, and its answer may be a comment or a list of labels.
        kind: RouteKind = "plain" if route.kind == "issue" and route.level == "write" else route.kind
        return await answers.apply(kind, await self._send(request, route, url, path))

    def _build_uploads_url(self, request: HttpRequest) -> str:
        """Return the gateway's address for uploads, unless the client also reaches the relay at the forge's.

        The forge's address is preferred, because it stays valid if the job passes it to another one.
        """
        grant, address = self.rules.grant, request.headers.get("host", "")
        is_redirected = REDIRECT_HEADER in request.headers or not is_loopback_host(address.rpartition(":")[0])
        if grant.host is None or is_redirected:
            return ""
        return f"http://{address}/api/{grant.host.dialect.uploads_route}"

    async def _send(self, request: HttpRequest, route: ApiRoute, url: str, path: str) -> Response:
        host, headers = self.rules.grant.host, None if route.kind == "content" else _WHOLE_ANSWER
        assert host is not None
        forward = partial(self.upstream.forward, request, url, path, self.rules.api_authorization, headers=headers)
        # Actions such as create-pull-request expect GitHub's behavior when they look for their earlier pull request.
        is_octokit = "octokit" in request.headers.get("user-agent", "")
        is_adapted = not host.dialect.filters_pulls_by_head and path == "/pulls" and is_octokit
        if is_adapted and request.method == "GET" and request.query.get("head"):
            return await self._find_pull_requests(request.query)
        if not path and request.method == "GET":  # the client follows the redirect of a renamed repository
            return build_json_response((await self.rules.create_api().get(url)).json_object())
        if route.kind == "lookup":
            return await self._look_up_pull_request(path.removeprefix("/pulls/"))
        if route.level == "read":
            return await forward()
        if route.kind == "asset":
            self.rules.grant.spend_write()
            return await forward(headers={**_WHOLE_ANSWER, "content-type": _get_asset_type(request)})
        body = await _read_fields(request)

        async def send(checked: Fields) -> Response:
            if route.kind == "file":
                return await self._write_file(request.method, path, checked)
            if route.kind == "commit":
                return await self._create_commit(path, checked)
            if not host.dialect.has_assignee_routes and _ASSIGNEES.fullmatch(path):
                return await self._change_assignees(request.method, path.removesuffix("/assignees"), checked)
            return await forward(json.dumps(body if isinstance(body, list) else checked).encode())

        if isinstance(body, list) and "/labels" not in path.partition("/issues/")[2]:
            raise RelayError("the request body must be a JSON object with lowercase keys", 400)
        response = await self.write(request.method, path, {} if isinstance(body, list) else body, send)
        if is_adapted and response.status == 409:
            raise RelayError("A pull request already exists for this branch.", 422)
        return response

    async def write(
        self, method: str, path: str, fields: Fields, send: Callable[[Fields], Awaitable[Response]]
    ) -> Response:
        """Check a write, make it by calling `send` with the checked fields, and record it. Raise as `handle` does."""
        grant, recorded = self.rules.grant, list[RefUpdate]()

        async def record_push(update: RefUpdate) -> None:
            recorded.append(update)
            await grant.record_push(update)

        checker = WriteChecker(replace(self.rules, grant=replace(grant, record_push=record_push)))
        route = self._require_route(method, path)
        grant.spend_write()  # before the check, which records a push as if it were about to happen
        async with grant.lock_tags() if route.kind in ("release", "ref") else nullcontext():
            checked = await checker.check(route.kind, method, path, fields)
            creates_tag = (method, path) == ("POST", "/releases") and recorded and "tag_name" in checked
            if creates_tag and grant.host is not None and grant.host.dialect.reuses_deleted_releases:
                response = await publish_with_new_tag(self.rules, checked)
            else:
                response = await EditRecorder(self.rules).forward(path, checked, partial(send, checked))
        if httpx.codes.is_client_error(response.status):
            await self.rules.withdraw(recorded)
        return response

    def _require_route(self, method: str, path: str) -> ApiRoute:
        route = find_route(method, path)
        if route is None and _MERGE.fullmatch(path):
            raise RelayError(MERGE_DENIED)
        if route is None:
            raise RelayError(f"the job's token cannot call {method} {path or '/'}; pass a token of your own")
        if not route.is_allowed(self.rules.grant.permissions):
            raise build_permission_error(route.scopes[0], route.level)
        if route.level == "write" and path.startswith("/releases"):
            deny_to_dependabot(self.rules.grant, "write releases")
        return route

    async def _locate_asset(self, asset_id: int) -> str:
        """Return Gitea's path of a release's asset, which also names the release."""
        paths = await self.rules.create_api().list_all(
            f"/repos/{self.rules.grant.repository.full_name}/releases",
            lambda release: [
                f"/releases/{release['id']:d}/assets/{asset_id}"
                for asset in release["assets"] or ()
                if asset["id"] == asset_id
            ],
        )
        if (path := next(chain.from_iterable(paths), None)) is None:
            raise RelayError("Not Found", 404)
        return path

    async def _change_assignees(self, method: str, path: str, fields: Fields) -> Response:
        """Add or remove assignees as GitHub's route does. Gitea can only replace the whole list."""
        names, api = fields.get("assignees"), self.rules.create_api()
        if not isinstance(names, list):
            raise RelayError("`assignees` must be a list", 422)
        url = f"/repos/{self.rules.grant.repository.full_name}{path}"
        with (await api.get(url)).read() as issue:
            kept = [user["login"] for user in issue.get("assignees") or () if user["login"] not in names]
        response = await api.send("PATCH", url, {"assignees": kept if method == "DELETE" else [*kept, *names]})
        return build_json_response(response.json_object(), response.status)

    async def _find_pull_requests(self, query: Mapping[str, str]) -> Response:
        """Apply the filters `head` and `base`, which Gitea ignores, to pull requests within the repository."""
        head, base = query["head"].rpartition(":")[2], query.get("base")

        def select(pull: Mapping[str, Any]) -> Mapping[str, Any] | None:
            is_own = pull["head"]["repo_id"] == pull["base"]["repo_id"]
            return pull if is_own and pull["head"]["ref"] == head and base in (None, pull["base"]["ref"]) else None

        path, state = f"/repos/{self.rules.grant.repository.full_name}/pulls", query.get("state", "open")
        pulls = await self.rules.create_api().list_all(path, select, params={"state": state})
        return build_json_response([pull for pull in pulls if pull])

    async def _look_up_pull_request(self, names: str) -> Response:
        """Return the pull request for BASE/HEAD. The forge needs the slashes within the base to be escaped.

        The job's path is already decoded, but at most one prefix is a branch: git cannot have both `a` and `a/b`.
        """
        api, parts = self.rules.create_api(), names.split("/")
        for count in range(1, min(len(parts), BASE_SEGMENTS_MAX + 1)) if api.host.dialect.has_pull_lookup else ():
            base, head = quote("/".join(parts[:count]), safe=""), quote("/".join(parts[count:]))
            try:
                response = await api.get(f"/repos/{self.rules.grant.repository.full_name}/pulls/{base}/{head}")
            except ApiError as error:
                if error.status != HTTPStatus.NOT_FOUND:
                    raise
            else:
                return build_json_response(response.json_object())
        raise RelayError("Not Found", 404)

    async def _create_commit(self, path: str, fields: Fields) -> Response:
        grant = self.rules.grant
        response = await self.rules.create_api().send("POST", f"/repos/{grant.repository.full_name}{path}", fields)
        with response.read() as commit:
            grant.created_commits.add(parse_commit_id(commit["sha"]))
        return build_json_response(response.json_object(), response.status)

    async def _write_file(self, method: str, path: str, fields: Fields) -> Response:
        url = f"/repos/{self.rules.grant.repository.full_name}{quote(path)}"
        send = partial(self.rules.create_api().send, method, url, fields)
        response = await EditRecorder(self.rules).commit(fields["branch"], send)
        return build_json_response(response.json_object(), response.status)


def _get_asset_type(request: HttpRequest) -> str:
    """Return the media type of an upload. A forge would read the body of a form as parameters, such as `sudo`."""
    given = request.headers.get("content-type", "")
    return given if given and "x-www-form-urlencoded" not in given.lower() else "application/octet-stream"


async def _read_fields(request: HttpRequest) -> dict[str, Any] | list[str]:
    """Parse a JSON body. Keys must be lowercase, because Gitea would accept `Branch` for `branch`."""
    try:
        value: Any = json.loads(await request.read_body(BODY_BYTES_MAX) or b"{}")
    except (ValueError, RecursionError):
        raise RelayError("the request body is not valid JSON", 400) from None
    if isinstance(value, list) and all(isinstance(item, str) for item in value):  # a list of labels
        return value
    if not isinstance(value, dict) or not all(key.isascii() and key == key.lower() for key in value):
        raise RelayError("the request body must be a JSON object with lowercase keys", 400)
    return value
