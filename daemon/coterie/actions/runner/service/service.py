"""The toolkit server of one job: startup, authentication and routing."""

import base64
import hashlib
import hmac
import json
import secrets
import shutil
import socket
from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Self

import trio

from coterie.actions.runner.jobs.job_trace import JobTrace
from coterie.actions.runner.service.artifact_service import ArtifactService
from coterie.actions.runner.service.cache_pack import Pack
from coterie.actions.runner.service.cache_service import REST_PREFIX, CacheService
from coterie.actions.runner.service.http import (
    HttpRequest,
    JobConnections,
    Response,
    ToolkitHttpError,
    build_json_response,
    serve_job,
)
from coterie.actions.runner.service.protobuf_calls import PROTOBUF, encode_response, read_call_untrusted
from coterie.actions.runner.service.storage import STORAGE_PREFIX, Storage
from coterie.node.ports.tasks import ArtifactStore
from coterie.system.disk import make_private_dir
from coterie.system.wall_clock import unix_ms
from coterie_protocols.errors import BadMessage, UserError

_TWIRP: Final = "/twirp/github.actions.results.api.v1."
LOOPBACK: Final = "127.0.0.1"
BRIDGE: Final = "docker0"
"""The bridge interface that Docker creates for its containers."""
TOKEN_S: Final = 30 * 24 * 3600
"""The token's lifetime, longer than any job. The service stops with its job anyway."""
CLOCK_SKEW_S_MAX: Final = 3600
"""The tolerated clock skew. A builder may run in a virtual machine with a different clock."""
_READ, _WRITE = 1, 2
_CLOSE_HEADER: Final = {"connection": "close"}
"""Closes the connection after a response.

actions/cache v2 and v3 leave responses unread, and would otherwise hang on the open connections after saving.
"""
_Call = Callable[[dict[str, Any]], Awaitable[dict[str, Any]]]


def reachable_address(level: str) -> str:
    """Return an address at which actions and their subprocesses can reach the service.

    With isolation `host`, jobs can use Docker, whose builders run in containers and reach the host only through the
    bridge. All other jobs use loopback.
    """
    if level != "host":
        return LOOPBACK
    import psutil  # lazy: the import takes longer than many jobs

    addresses = psutil.net_if_addrs().get(BRIDGE, [])
    return next((entry.address for entry in addresses if entry.family == socket.AF_INET), LOOPBACK)


class ToolkitService:
    """Serves GitHub's toolkit for one job, from the first call of `get_variables` until the `open` context exits.

    `directory` is private to the service. `scopes` lists the cache scopes that the job may read, starting with the
    job's own scope. Uploads are limited to `bytes_max`. Cache keys for which `is_secret` is true are rejected.
    `open_port` makes a host loopback port reachable from the job. For `address`, see `reachable_address`.
    """

    def __init__(
        self,
        store: ArtifactStore,
        directory: Path,
        run: str,
        job: str,
        scopes: Sequence[str],
        bytes_max: int,
        open_port: Callable[[int], Awaitable[None]],
        is_secret: Callable[[str], bool],
        address: str = LOOPBACK,
        trace: JobTrace | None = None,
    ) -> None:
        self._trace = trace
        self._is_secret = is_secret
        self._address = address
        self._bytes_max = bytes_max
        self._open_port = open_port
        self._nursery: trio.Nursery
        self._store = store
        self._directory = directory
        self._run, self._job = run, hashlib.sha256(job.encode()).hexdigest()[:32]
        self._scopes = scopes
        self._start_lock = trio.Lock()
        self._caches: CacheService | None = None
        self._variables: Mapping[str, str] = {}
        self.token = _create_token(self._run, self._job, scopes)

    @asynccontextmanager
    async def open(self) -> AsyncGenerator[Self]:
        """Allow the service to start within this context. On exit, stop the service and remove its files."""
        async with trio.open_nursery() as self._nursery:
            try:
                yield self
                if self._caches is not None:
                    await self._finish(self._caches)
            finally:
                self._nursery.cancel_scope.cancel()
        if self._variables:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(shutil.rmtree, self._directory)

    async def _finish(self, caches: CacheService) -> None:
        try:
            await caches.finish()
        except UserError as error:
            import structlog  # lazy: the import takes longer than many jobs

            structlog.get_logger(__name__).warning("failed to store caches", job=self._job, reason=error.message)

    async def get_variables(self) -> Mapping[str, str]:
        """Start the service if necessary, and return the variables through which the next step's action finds it.

        Raise DiskFailed or JobStepFailed on failure.
        """
        async with self._start_lock:
            if not self._variables:
                self._variables = await self._start()
        if self._caches is not None:
            self._caches.begin_step()
        return self._variables

    async def _start(self) -> Mapping[str, str]:
        make_private_dir(self._directory)
        [listener] = await trio.open_tcp_listeners(0, host=self._address)
        port = listener.socket.getsockname()[1]
        await self._open_port(port)
        url = f"http://{self._address}:{port}"
        storage = Storage(self._directory, url, self._bytes_max)
        pack = Pack(self._directory / "pack", self._bytes_max)
        self._caches = CacheService(self._store, storage, self._scopes, pack, self._is_secret, self._trace)
        artifacts = ArtifactService(self._store, storage, self._run, self._job)
        routes = _Routes(artifacts, self._caches, storage, self.token)
        self._nursery.start_soon(serve_job, listener, routes.serve)
        return {
            "ACTIONS_RUNTIME_TOKEN": self.token,
            "ACTIONS_RUNTIME_URL": f"{url}/",
            "ACTIONS_RESULTS_URL": f"{url}/",
            "ACTIONS_CACHE_URL": f"{url}/",
            "ACTIONS_CACHE_SERVICE_V2": "True",
        }


class _Routes:
    def __init__(self, artifacts: ArtifactService, caches: CacheService, storage: Storage, token: str) -> None:
        self._storage, self._caches = storage, caches
        self._connections = JobConnections()
        self._authorization = f"Bearer {token}".encode()
        self._calls: Mapping[str, _Call] = {
            "ArtifactService/CreateArtifact": artifacts.create_artifact,
            "ArtifactService/FinalizeArtifact": artifacts.finalize_artifact,
            "ArtifactService/ListArtifacts": artifacts.list_artifacts,
            "ArtifactService/GetSignedArtifactURL": artifacts.get_signed_artifact_url,
            "ArtifactService/DeleteArtifact": artifacts.delete_artifact,
            "CacheService/CreateCacheEntry": caches.create_cache_entry,
            "CacheService/FinalizeCacheEntryUpload": caches.finalize_cache_entry_upload,
            "CacheService/GetCacheEntryDownloadURL": caches.get_cache_entry_download_url,
        }

    async def serve(self, stream: trio.SocketStream) -> None:
        await self._connections.serve(stream, self._dispatch)

    async def _dispatch(self, request: HttpRequest) -> Response:
        try:
            if request.path.startswith(STORAGE_PREFIX):
                return await self._storage.handle_request(request)
            if not hmac.compare_digest(request.headers.get("authorization", "").encode(), self._authorization):
                raise ToolkitHttpError(401, "unauthenticated", "invalid token for this job")
            if request.path.startswith(REST_PREFIX):
                response = await self._caches.handle_rest_request(request)
                return replace(response, headers={**response.headers, **_CLOSE_HEADER})
            name = request.path.removeprefix(_TWIRP)
            if name not in self._calls:
                raise ToolkitHttpError(404, "bad_route", f"no route for {request.method} {request.path}")
            if request.headers.get("content-type") != PROTOBUF:
                return build_json_response(await self._calls[name](await request.read_json()))
            result = await self._calls[name](read_call_untrusted(name, await request.read_body()))
            return Response(200, {"content-type": PROTOBUF}, encode_response(name, result))
        except BadMessage as error:
            raise ToolkitHttpError(400, "malformed", str(error)) from None
        except UserError as error:  # a disk error
            raise ToolkitHttpError(507, "resource_exhausted", error.message) from None


def _create_token(run: str, job: str, scopes: Sequence[str]) -> str:
    """Create a JSON Web Token (RFC 7519). Clients parse it, but the service treats it as an opaque secret.

    The signature is random. GitHub's toolkit reads `scp`; BuildKit reads the cache scopes and the validity period.
    """
    now = unix_ms() // 1000
    access = [
        {"Scope": scope.partition("@")[2], "Permission": _READ if number else _READ | _WRITE}
        for number, scope in enumerate(scopes)
    ]
    head = {"alg": "HS256", "typ": "JWT"}
    body = {
        "scp": f"Actions.Results:{run}:{job}",
        "ac": json.dumps(access),
        "nbf": now - CLOCK_SKEW_S_MAX,
        "exp": now + TOKEN_S,
        "jti": secrets.token_hex(16),
    }
    parts = [json.dumps(head).encode(), json.dumps(body).encode(), secrets.token_bytes(32)]
    return ".".join(base64.urlsafe_b64encode(part).rstrip(b"=").decode() for part in parts)
