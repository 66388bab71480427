"""Serves the Git LFS batch API and basic transfers to a job. Source: git-lfs, docs/api.

Requests for a forge are forwarded with the relay's credential. A directory is served from its `lfs/objects`, where
git-lfs stores the objects of a push to a path.

Gitea and Forgejo add an object to a repository without receiving its content if the credential's owner can read it in
any other repository. They therefore learn of an upload only after the relay has received and verified the content.
"""

import hashlib
import json
import os
import re
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryFile
from typing import IO, Any, Final
from urllib.parse import quote, urlsplit

import httpx
import trio

from coterie.actions.runner.service.http import CHUNK_BYTES, FilePart, HttpRequest, Response
from coterie.features.relay.git.ref_names import is_valid_ref
from coterie.features.relay.grant import RelayError
from coterie.features.relay.ref_rules import RefRules
from coterie.features.relay.upstream import Upstream, read_json
from coterie.system.symlinks import resolve_links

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
        if object_ and request.method == "PUT" and self._shares_objects:
            return await self._upload(request.with_query(""), object_[1])
        if grant.host is not None:
            return await self._forward(request.with_query(""), path)
        if object_ is None:
            raise RelayError("uploads to a directory need no verification", 404)
        if request.method == "PUT":
            return await self._store(request, object_[1])
        file = self._locate(object_[1])
        return Response(200, {"content-type": "application/octet-stream"}, FilePart(file, 0, file.stat().st_size))

    @property
    def _shares_objects(self) -> bool:
        host = self.rules.grant.host
        return host is not None and host.dialect.shares_lfs_objects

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
        elif operation == "upload" and self._shares_objects:
            status, batch = await self._send_batch(request, {**checked, "operation": "download"})
            if httpx.codes.is_success(status):
                stored = {item.get("oid") for item in batch.get("objects") or () if item.get("actions")}
                batch = {"objects": [item if item["oid"] in stored else self._offer(request, item) for item in objects]}
        else:
            status, batch = await self._send_batch(request, checked)
        return Response(status, _HEADERS, json.dumps(batch).encode())

    async def _send_batch(self, request: HttpRequest, checked: Mapping[str, Any]) -> tuple[int, dict[str, Any]]:
        response = await self._forward(request, _BATCH, json.dumps(checked).encode())
        batch = await read_json(response)
        self._replace_credential(request, batch)
        return response.status, batch

    def _offer(self, request: HttpRequest, item: dict[str, Any]) -> dict[str, Any]:
        """Return the batch response that asks the job to upload an object to the relay."""
        return {**item, "actions": {"upload": self._build_action(request, f"objects/{item['oid']}")}}

    async def _upload(self, request: HttpRequest, oid: str) -> Response:
        """Receive and verify an object, and then add it to the repository on the forge."""
        with TemporaryFile(dir=self.rules.staging_dir, buffering=0) as file:
            await _receive(request, oid, file)
            size = file.tell()
            # The forge would answer the upload of an object that it has without reading it, and drop the connection.
            status, batch = await self._send_batch(
                replace(request, method="POST", headers={**request.headers, "accept": _HEADERS["content-type"]}),
                {"operation": "upload", "objects": [{"oid": oid, "size": size}]},
            )
            if not httpx.codes.is_success(status) or not batch.get("objects"):
                raise RelayError(f"the forge refused the object: {batch.get('message') or status}", max(status, 400))
            if error := batch["objects"][0].get("error"):
                raise RelayError(f"the forge refused the object: {error.get('message')}", 422)
            if not batch["objects"][0].get("actions"):
                return Response()
            headers = {"content-type": "application/octet-stream", "content-length": str(size)}
            return await self._forward(replace(request, headers=headers, body=_FileBody(file)), f"objects/{oid}/{size}")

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
        path = resolve_links(git_dir / "lfs/objects" / oid[:2] / oid[2:4] / oid)
        if path is None or not path.is_relative_to(git_dir):
            raise RelayError("the repository's Git LFS objects are outside its directory")
        return path

    async def _store(self, request: HttpRequest, oid: str) -> Response:
        path = self._locate(oid)
        path.parent.mkdir(parents=True, exist_ok=True)
        with NamedTemporaryFile(dir=path.parent, buffering=0) as file:
            await _receive(request, oid, file)
            os.fchmod(file.fileno(), path.parent.stat().st_mode & 0o666)
            await trio.to_thread.run_sync(os.fsync, file.fileno())
            if not path.exists():
                path.hardlink_to(file.name)
        return Response()


async def _receive(request: HttpRequest, oid: str, file: IO[bytes]) -> None:
    """Write the body of an upload to `file`. Raise RelayError if it is too large or is not the object `oid`."""
    digest = hashlib.sha256()
    async for chunk in request.body:
        if file.tell() + len(chunk) > OBJECT_BYTES_MAX:
            raise RelayError(f"the object exceeds {OBJECT_BYTES_MAX} bytes", 413)
        digest.update(chunk)
        await trio.to_thread.run_sync(file.write, chunk)
    if digest.hexdigest() != oid:
        raise RelayError("the object does not match its ID", 422)


class _FileBody(AsyncIterator[bytes]):
    def __init__(self, file: IO[bytes]) -> None:
        file.seek(0)
        self._file = file

    async def __anext__(self) -> bytes:
        if chunk := await trio.to_thread.run_sync(self._file.read, CHUNK_BYTES):
            return chunk
        raise StopAsyncIteration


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
