"""The loopback port at which a job requests OpenID Connect tokens, as `getIDToken` of @actions/core does."""

import secrets
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Final

import trio

from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.service.gateway import Gateway
from coterie.actions.runner.service.http import HttpRequest, JobConnections, Response, build_json_response, serve_job
from coterie.actions.runner.service.service import LOOPBACK
from coterie.node.ports.relay import NO_IDENTITY, IdentitySource, find_audience_problem
from coterie_protocols.errors import TryLater, UserError

REQUESTS_MAX: Final = 1000
"""The limit for one job. Each token is masked, and each request is logged, until the job ends."""


@dataclass(slots=True)
class _Endpoint:
    """Other jobs on this machine can reach the port, so a request must present `credential`."""

    source: IdentitySource
    masker: Masker
    write: Callable[[str], None]
    credential: str = field(default_factory=lambda: secrets.token_hex(32), repr=False)
    _requests: int = 0
    _connections: JobConnections = field(default_factory=JobConnections)
    _lock: trio.Lock = field(default_factory=trio.Lock)

    async def serve(self, stream: trio.SocketStream) -> None:
        await self._connections.serve(stream, self._handle)

    async def _handle(self, request: HttpRequest) -> Response:
        scheme, _, presented = request.headers.get("authorization", "").partition(" ")
        if scheme.lower() != "bearer" or not secrets.compare_digest(presented.encode(), self.credential.encode()):
            return build_json_response({"message": "send ACTIONS_ID_TOKEN_REQUEST_TOKEN as a bearer token"}, 401)
        audience = request.query.get("audience", "")
        if problem := find_audience_problem(audience):
            return build_json_response({"message": problem}, 400)
        self._requests += 1
        if self._requests > REQUESTS_MAX:
            return build_json_response({"message": f"a job can request at most {REQUESTS_MAX} tokens"}, 429)
        try:
            async with self._lock:  # all jobs of this machine share a limited number of streams to the signer
                token = await self.source(audience)
        except UserError as error:
            message = f"{NO_IDENTITY}: {error.message}"
            self.write(f"##[warning]{message}")  # `curl --fail` hides the body
            return build_json_response({"message": message}, 503 if isinstance(error, TryLater) else 403)
        self.masker.add(token.value)
        self.masker.add(token.value.rpartition(".")[2])  # the other two parts are easy to reconstruct
        self.write(f"Issued an OpenID Connect token for {token.subject}")
        return build_json_response({"value": token.value})


@asynccontextmanager
async def serve_identity(
    gateway: Gateway, source: IdentitySource, open_port: Callable[[int], Awaitable[None]], write: Callable[[str], None]
) -> AsyncGenerator[None]:
    """Add the endpoint to a job's gateway, and serve it until the context exits."""
    [listener] = await trio.open_tcp_listeners(0, host=LOOPBACK)
    port: int = listener.socket.getsockname()[1]
    endpoint = _Endpoint(source, gateway.config.masker, write)
    endpoint.masker.add(endpoint.credential)
    variables = {
        "ACTIONS_ID_TOKEN_REQUEST_URL": f"http://{LOOPBACK}:{port}/token?api-version=2.0",  # clients append to it
        "ACTIONS_ID_TOKEN_REQUEST_TOKEN": endpoint.credential,
    }
    with listener.socket:
        await open_port(port)
        async with trio.open_nursery() as nursery:

            def serve(opened: trio.SocketListener) -> None:
                nursery.start_soon(serve_job, opened, endpoint.serve)

            serve(listener)
            gateway.add_port(port, serve, variables)
            yield
            nursery.cancel_scope.cancel()
