"""Forwards a job's API requests for its own repository, if `api_routes.py` and the job's permissions allow them."""

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Final
from urllib.parse import quote

from coterie.cluster.repository_records import OPENED_PULL
from coterie.forge.relay.api_routes import ApiRoute, RouteKind, find_route
from coterie.forge.relay.edit_recording import EditRecorder, Forward
from coterie.forge.relay.git_protocol import RefUpdate
from coterie.forge.relay.grant import RelayError, build_permission_error
from coterie.forge.relay.issue_rules import authorize_issue_write
from coterie.forge.relay.push_checks import WORKFLOW_DIRS
from coterie.forge.relay.ref_rules import BRANCH, WORKFLOWS_DENIED, RefRules
from coterie.forge.relay.upstream import Upstream
from coterie.runner.service.http import HttpRequest, Response, build_json_response

BODY_BYTES_MAX: Final = 16 * 1024 * 1024
_REVISION: Final = re.compile(r"[^\x00-\x20\x7f~^:?*\[\\]+")
_ASSIGNEES: Final = re.compile(r"/issues/\d+/assignees")


@dataclass(frozen=True, slots=True)
class ApiRelay:
    """The handler of one API request that carries the job's token."""

    rules: RefRules
    upstream: Upstream

    async def handle(self, request: HttpRequest, base_url: str, path: str) -> Response:
        """Handle a request for `path` within the repository. Raise RelayError, GitFailed or UserError on failure."""
        grant, route = self.rules.grant, self._require_route(request.method, path)
        if not path.strip("/") and request.method == "GET":
            return await self._get_repository()
        fields = await _read_fields(request) if route.level == "write" and route.kind != "asset" else None
        if route.kind == "file":
            return await self._write_file(request, path, fields)
        assert grant.host is not None
        # Actions such as create-pull-request expect GitHub's behavior when they look for their earlier pull request.
        is_adapted = (
            grant.host.kind != "github" and path == "/pulls" and "octokit" in request.headers.get("user-agent", "")
        )
        if is_adapted and request.method == "GET" and request.query.get("head"):
            return await self._find_pull_requests(request.query)
        url, authorization = f"{base_url}/repos/{grant.repository.full_name}", self.rules.api_authorization
        if fields is None:
            return await self.upstream.forward(request, url, path, authorization)
        forward = partial(self.upstream.forward, request, url, path, authorization, json.dumps(fields).encode())
        if grant.host.kind != "github" and _ASSIGNEES.fullmatch(path) and isinstance(fields, dict):
            forward = partial(self._change_assignees, request.method, path.removesuffix("/assignees"), fields)
        response = await self.write(request.method, path, fields if isinstance(fields, dict) else {}, forward)
        if is_adapted and response.status == 409:
            raise RelayError("A pull request already exists for this branch.", 422)
        return response

    async def write(self, method: str, path: str, fields: dict[str, Any], forward: Forward) -> Response:
        """Check a write, make it by calling `forward`, and record it. Raise as `handle` does."""
        await self._check(self._require_route(method, path).kind, method, path, fields)
        return await EditRecorder(self.rules).forward(path, fields, forward)

    def _require_route(self, method: str, path: str) -> ApiRoute:
        route = find_route(method, path)
        if route is None:
            raise RelayError(f"the job's token cannot call {method} {path or '/'}; pass a token of your own")
        if not route.is_allowed(self.rules.grant.permissions):
            raise build_permission_error(route.scopes[0], route.level)
        return route

    async def _get_repository(self) -> Response:
        """Return the repository without GitHub's `temp_clone_token`, which `permissions` would not limit."""

        def remove_token(value: object) -> object:
            if not isinstance(value, dict):
                return value
            return {key: remove_token(item) for key, item in value.items() if key != "temp_clone_token"}

        response = await self.rules.create_api().get(f"/repos/{self.rules.grant.repository.full_name}")
        return build_json_response(remove_token(response.json_object()))

    async def _change_assignees(self, method: str, path: str, fields: dict[str, Any]) -> Response:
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

    async def _check(self, kind: RouteKind, method: str, path: str, fields: dict[str, Any]) -> None:
        match kind:
            case "review" if _get_text(fields, "event").upper().startswith("APPROVE"):
                raise RelayError("the job's token cannot approve pull requests")
            case "status" if any(_get_text(fields, key).lower().startswith("coterie:") for key in ("context", "name")):
                raise RelayError("names that start with `coterie:` are reserved for the results of jobs")
            case "ref":
                ref = _get_text(fields, "ref") if method == "POST" else path.removeprefix("/git/")
                await self._authorize_ref(ref, "" if method == "DELETE" else _get_text(fields, "sha") or "-")
            case "release" if fields.keys() & {"tag_name", "target_commitish", "draft"}:
                await self._authorize_release(path, fields)
            case "issue":
                await authorize_issue_write(self.rules, path, fields)
            case "pull":
                await self._record_pull_request(_get_text(fields, "head").rpartition(":")[2])
            case _:
                pass

    async def _authorize_release(self, path: str, fields: dict[str, Any]) -> None:
        """Check the tag that the forge creates if it is missing.

        An edit keeps the stored value of each field that it omits.
        """
        grant, stored = self.rules.grant, dict[str, Any]()
        if path != "/releases":
            stored |= (await self.rules.create_api().get(f"/repos/{grant.repository.full_name}{path}")).json_object()
        tag, target = (_get_text(fields, key) or _get_text(stored, key) for key in ("tag_name", "target_commitish"))
        if tag:
            target = target or grant.repository.default_branch
            await self._authorize_ref(f"refs/tags/{tag}", target, is_created_only=True)

    async def _record_pull_request(self, branch: str) -> None:
        grant = self.rules.grant
        if not _REVISION.fullmatch(branch) or ".." in branch:
            raise RelayError(f"invalid head branch {branch!r}", 422)
        response = await self.rules.create_api().get(f"/repos/{grant.repository.full_name}/branches/{quote(branch)}")
        with response.read() as document:
            head = document["commit"].get("sha") or document["commit"]["id"]
        await grant.record_push(RefUpdate(OPENED_PULL + branch, "", head))

    async def _authorize_ref(self, ref: str, target: str, is_created_only: bool = False) -> None:
        if not _REVISION.fullmatch(ref + target):
            raise RelayError(f"invalid ref {ref!r} or target {target!r}", 422)
        async with self.rules.open_copy() as copy:
            old, new = await copy.resolve([ref, target or "-"])
            if old and is_created_only:
                return
            if target and not new:
                raise RelayError(f"{target} is not a commit on one of the repository's branches or tags", 422)
            await self.rules.authorize([RefUpdate(ref, old, new)], copy)

    async def _write_file(self, request: HttpRequest, path: str, fields: object) -> Response:
        """Commit one file. The commit's ID is not known in advance, so pollers wait until it is recorded."""
        grant = self.rules.grant
        if not isinstance(fields, dict) or fields.keys() & {"from_path", "new_branch", "force_push"}:
            raise RelayError("the job's token can only create, update or delete a file on an existing branch")
        file = f"{path.removeprefix('/contents/').strip().lower()}/"
        if any(file.startswith(f"{directory}/") or f"{directory}/".startswith(file) for directory in WORKFLOW_DIRS):
            raise RelayError(WORKFLOWS_DENIED)
        branch = _get_text(fields, "branch").removeprefix(BRANCH) or grant.repository.default_branch
        await self.rules.require_unprotected(RefUpdate(BRANCH + branch, "-", "-"))
        url = f"/repos/{grant.repository.full_name}{quote(path)}"
        async with EditRecorder(self.rules).suspend_ref(BRANCH + branch):
            response = await self.rules.create_api().send(request.method, url, {**fields, "branch": branch})
            with response.read() as document:
                commit = document["commit"]
                parent = commit["parents"][0]["sha"] if commit["parents"] else ""
                await grant.record_push(RefUpdate(BRANCH + branch, parent, commit["sha"]))
                return build_json_response(document, response.status)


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


def _get_text(fields: dict[str, Any], key: str) -> str:
    value = fields.get(key) or ""
    if not isinstance(value, str):
        raise RelayError(f"`{key}` must be a string", 422)
    return value.strip()
