"""Serves the Git LFS batch API and basic transfers to a job. Source: git-lfs, docs/api.

Requests for a forge are forwarded with the relay's credential. A directory is served from its `lfs/objects`, where
git-lfs stores the objects of a push to a path.
"""

import hashlib
import json
import os
import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, Final
from urllib.parse import quote, urlsplit

import trio

from coterie.forge.relay.grant import RelayError
from coterie.forge.relay.ref_names import is_valid_ref
from coterie.forge.relay.ref_rules import RefRules
from coterie.forge.relay.upstream import Upstream, read_json
from coterie.runner.service.http import FilePart, HttpRequest, Response

LFS_PATH: Final = "/info/lfs/"
OBJECT_BYTES_MAX: Final = 5 * 1024**3
"""GitHub's largest limit for one file."""
_BATCH: Final = "objects/batch"
_OID: Final = "[0-9a-f]{64}"
_OBJECT: Final = re.compile(rf"objects/({_OID})(?:/\d+)?")
_HEADERS: Final = {"content-type": "application/vnd.git-lfs+json"}


@dataclass(frozen=True, slots=True)
class LfsRelay:
    """The handler of one Git LFS request that carries the job's token."""

    rules: RefRules
    upstream: Upstream

    async def handle(self, request: HttpRequest, path: str) -> Response:
        """Handle a request for `path` under LFS_PATH. Raise RelayError or OSError on failure."""
        grant, object_ = self.rules.grant, _OBJECT.fullmatch(path)
        if path.startswith("locks"):  # with this status, git-lfs pushes without verifying locks
            raise RelayError("the job's token does not support Git LFS locks", 404)
        if grant.host is None and not grant.url.startswith("/"):
            raise RelayError("the job's token supports Git LFS only on forges and in directories; pass an SSH key")
        if (request.method, path) == ("POST", _BATCH):
            return await self._handle_batch(request)
        if not (request.method in ("GET", "PUT") if object_ else (request.method, path) == ("POST", "verify")):
            raise RelayError(f"the job's token cannot call {request.method} {LFS_PATH}{path}")
        grant.require("contents", "read" if request.method == "GET" else "write")
        if grant.host is not None:
            return await self._forward(request.with_query(""), path)
        if object_ is None:
            raise RelayError("uploads to a directory need no verification", 404)
        if request.method == "PUT":
            return await self._store(request, object_[1])
        file = self._locate(object_[1])
        return Response(200, {"content-type": "application/octet-stream"}, FilePart(file, 0, file.stat().st_size))

    async def _forward(self, request: HttpRequest, path: str, body: bytes | None = None) -> Response:
        url, authorization = f"{self.rules.grant.url.removesuffix('.git')}.git", self.rules.git_authorization
        headers = None if body is None else {**_HEADERS, "accept-encoding": "identity"}
        return await self.upstream.forward(request, url, LFS_PATH + path, authorization, body, headers)

    async def _handle_batch(self, request: HttpRequest) -> Response:
        grant, checked = self.rules.grant, parse_batch_request(await request.read_json())
        operation, objects = checked["operation"], checked["objects"]
        grant.require("contents", "read" if operation == "download" else "write")
        if grant.host is None:
            status, batch = 200, {"objects": [self._describe(request, operation, item) for item in objects]}
        else:
            response = await self._forward(request, _BATCH, json.dumps(checked).encode())
            status, batch = response.status, await read_json(response)
            self._replace_credential(request, batch)
        return Response(status, _HEADERS, json.dumps(batch).encode())

    def _replace_credential(self, request: HttpRequest, batch: dict[str, Any]) -> None:
        """Route those transfers through the relay for which Gitea repeats its credential. Signed links stay."""
        credential = self.rules.git_authorization.partition(" ")[2]
        for item in batch.get("objects") or ():
            for name, action in (actions := item.get("actions") or {}).items():
                if credential and credential in json.dumps(action):
                    actions[name] = self._build_action(request, action["href"].rpartition(LFS_PATH)[2])
        if credential and credential in json.dumps(batch):
            raise RelayError("the forge's answer contains the relay's credential", 502)

    def _build_action(self, request: HttpRequest, path: str) -> dict[str, Any]:
        """Return the description of a transfer that takes the same way to the relay as `request`."""
        remote, host = urlsplit(self.rules.grant.url), request.headers.get("host", "")
        scheme = remote.scheme if host == remote.netloc.rpartition("@")[2] else "http"
        href = f"{scheme}://{host}{quote(request.path.removesuffix(_BATCH))}{path}"
        return {"href": href, "header": {"Authorization": request.headers["authorization"]}}

    def _describe(self, request: HttpRequest, operation: str, item: dict[str, Any]) -> dict[str, Any]:
        """Return the batch response for one object of a directory."""
        described, is_stored = {"oid": item["oid"], "size": item["size"]}, self._locate(item["oid"]).is_file()
        if is_stored == (operation == "download"):
            return {**described, "actions": {operation: self._build_action(request, f"objects/{item['oid']}")}}
        return described if is_stored else {**described, "error": {"code": 404, "message": "the object does not exist"}}

    def _locate(self, oid: str) -> Path:
        """Return the path of an object. Raise RelayError if a symlink leads out of the repository."""
        git_dir = self.rules.grant.git_dir.resolve()
        path = (git_dir / "lfs/objects" / oid[:2] / oid[2:4] / oid).resolve()
        if not path.is_relative_to(git_dir):
            raise RelayError("the repository's Git LFS objects are outside its directory")
        return path

    async def _store(self, request: HttpRequest, oid: str) -> Response:
        path, digest = self._locate(oid), hashlib.sha256()
        path.parent.mkdir(parents=True, exist_ok=True)
        with NamedTemporaryFile(dir=path.parent, buffering=0) as file:
            async for chunk in request.body:
                if file.tell() + len(chunk) > OBJECT_BYTES_MAX:
                    raise RelayError(f"the object exceeds {OBJECT_BYTES_MAX} bytes", 413)
                digest.update(chunk)
                await trio.to_thread.run_sync(file.write, chunk)
            if digest.hexdigest() != oid:
                raise RelayError("the object does not match its ID", 422)
            os.fchmod(file.fileno(), path.parent.stat().st_mode & 0o666)
            await trio.to_thread.run_sync(os.fsync, file.fileno())
            if not path.exists():
                path.hardlink_to(file.name)
        return Response()


def parse_batch_request(received: Mapping[str, Any]) -> dict[str, Any]:
    """Return the checked values of a batch request. Raise RelayError if it is invalid.

    Other keys are dropped at every level, because Gitea would accept `Operation` for `operation`.
    """
    operation, objects, ref = received.get("operation"), received.get("objects"), received.get("ref")
    is_valid = isinstance(objects, list) and all(map(_is_object, objects))
    if not is_valid or operation not in ("download", "upload") or received.get("hash_algo") not in (None, "sha256"):
        raise RelayError("invalid Git LFS batch request", 422)
    checked = {
        "operation": operation,
        "objects": [{"oid": item["oid"], "size": item["size"]} for item in objects or ()],
    }
    name = ref.get("name") if isinstance(ref, dict) else None
    return {**checked, "ref": {"name": name}} if isinstance(name, str) and is_valid_ref(name) else checked


def _is_object(item: object) -> bool:
    if not isinstance(item, dict) or type(item.get("size")) is not int or not isinstance(item.get("oid"), str):
        return False
    return item["size"] >= 0 and re.fullmatch(_OID, item["oid"]) is not None
