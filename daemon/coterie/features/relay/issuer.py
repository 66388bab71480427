"""Issues the tokens of this machine's jobs, and connects each of their requests to a member that can relay it."""

import secrets
from collections.abc import AsyncGenerator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from functools import partial

import trio

from coterie.actions.runner.service.http import HttpRequest, Response, serve_connection
from coterie.features.relay.connection import build_error_response
from coterie.features.relay.grant import RelayError
from coterie.features.relay.handshake import RELAY_SERVICE, RelayReply, RelayRequest, receive_message, send_message
from coterie.features.relay.server import HANDSHAKE_S_MAX, RelayServer
from coterie.node.ports.network import MemberStreams, Unreachable
from coterie.node.ports.relay import TOKEN_PREFIX, JobToken, PermissionResolver
from coterie_protocols.dialects import DIALECTS
from coterie_protocols.identity import PeerId
from coterie_protocols.names import Cid, RunId
from coterie_protocols.workflow.authority.token_permissions import get_default_permissions


@dataclass(slots=True)
class RelayTokenIssuer:
    """The issuer of job tokens (ports.relay.TokenIssuer). `server` is this member's own relay."""

    server: RelayServer
    streams: MemberStreams
    tokens: list[str] = field(default_factory=list[str], repr=False)
    """The tokens of the running jobs."""

    @asynccontextmanager
    async def issue(
        self, run: RunId, claim: Cid, permissions: PermissionResolver, supplied: str = ""
    ) -> AsyncGenerator[JobToken | None]:
        node = self.server.node
        record = node.runs.get(run)
        provenance = record and node.coterie.repositories.get_provenance(record)
        if not record or not record.submission or not provenance:
            yield None
            return
        # The poller that submitted the run has an up-to-date mirror, and sees the record of a job's push immediately.
        asks_all = provenance.is_added and not supplied  # other members may not be allowed to read the secret
        relays = _RelayFinder(self, [record.submission.header.author, node.me], asks_all)
        repository = node.coterie.repositories.get(provenance.repository_id)
        requested = permissions(get_default_permissions(repository.default_permissions if repository else ""))
        request = RelayRequest(
            run=run, claim=claim, permissions=dict(requested), is_supplied=bool(supplied), reports_redirects=True
        )
        async with AsyncExitStack() as resources:
            try:
                _, reply = await relays.connect(request, resources)
            except RelayError as error:
                # A relay for an added repository may be back by the time the job needs one.
                reply = RelayReply(problem=str(error), remote=provenance.url if asks_all else "")
            if not reply.token:  # the stream only determines when an installation token is revoked
                await resources.aclose()
            request.token = supplied or reply.token or TOKEN_PREFIX + secrets.token_hex(20)
            self.tokens.append(request.token)
            resources.callback(self.tokens.remove, request.token)
            forward = partial(relays.forward, request)
            has_forge = provenance.host_type in DIALECTS
            token = JobToken(
                request.token,
                reply.permissions,
                reply.remote,
                forward,
                has_forge,
                reply.problem,
                bool(supplied),
                serves_records=reply.serves_records,
            )
            yield token if reply.remote else None

    @asynccontextmanager
    async def open_stream(self, member: PeerId) -> AsyncGenerator[trio.abc.HalfCloseableStream]:
        """Open a stream to a member's relay, which may be this member's."""
        if member != self.server.node.me:
            async with self.streams.connect(member, RELAY_SERVICE) as stream:
                yield stream
            return
        client, server = (trio.SocketStream(end) for end in trio.socket.socketpair())
        async with trio.open_nursery() as nursery, client:
            nursery.start_soon(self._serve_locally, member, server)
            yield client

    async def _serve_locally(self, member: PeerId, stream: trio.SocketStream) -> None:
        async with stream:
            with suppress(trio.BrokenResourceError):  # the job has closed its connection
                await self.server.handle_stream(member, stream)


@dataclass(slots=True)
class _RelayFinder:
    """The relays of one job. It asks the `preferred` members first, and the others only if `asks_all` is true."""

    issuer: RelayTokenIssuer
    preferred: list[PeerId]
    asks_all: bool

    async def connect(
        self, request: RelayRequest, resources: AsyncExitStack
    ) -> tuple[trio.abc.HalfCloseableStream, RelayReply]:
        """Return a stream to the first relay that grants the request. Raise RelayError if none does."""
        members = self.issuer.server.node.members
        online, problems = members.online, list[str]()
        for member in dict.fromkeys((*self.preferred, *(sorted(online) if self.asks_all else ()))):
            async with AsyncExitStack() as attempt:
                try:
                    if member not in online:
                        raise Unreachable("it is offline")
                    stream = await attempt.enter_async_context(self.issuer.open_stream(member))
                    with trio.fail_after(HANDSHAKE_S_MAX):
                        await send_message(stream, request)
                        reply = await receive_message(stream, RelayReply)
                except (Unreachable, trio.BrokenResourceError, trio.TooSlowError) as error:
                    reply = RelayReply(problem=str(error) or "it did not respond")
                if not reply.problem:
                    self.preferred = list(dict.fromkeys((member, *self.preferred)))
                    resources.push_async_exit(attempt.pop_all())
                    return stream, reply
            problems.append(f"{members.get_name(member)}: {reply.problem}")
        raise RelayError(f"no machine can reach the repository for this job ({'; '.join(problems)})", 503)

    async def forward(self, request: RelayRequest, connection: trio.abc.Stream) -> None:
        """Serve one of the job's connections until either side closes it."""
        async with AsyncExitStack() as resources:
            try:
                stream, _ = await self.connect(request, resources)
            except RelayError as error:
                await serve_connection(connection, partial(_reject, error))
                return
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_copy_requests, connection, stream)
                with suppress(trio.BrokenResourceError):
                    async for data in stream:
                        await connection.send_all(data)
                nursery.cancel_scope.cancel()


async def _copy_requests(connection: trio.abc.Stream, stream: trio.abc.HalfCloseableStream) -> None:
    with suppress(trio.BrokenResourceError):  # the relay notices the end of the stream and closes its side
        async for data in connection:
            await stream.send_all(data)
    with suppress(trio.BrokenResourceError):
        await stream.send_eof()


async def _reject(error: RelayError, request: HttpRequest) -> Response:
    return build_error_response(request, error.status, str(error))
