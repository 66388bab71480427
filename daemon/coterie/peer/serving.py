"""Answers what members ask for by `fetch`: blobs, and the logs of attempts that ran here."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import aclosing, asynccontextmanager
from os import SEEK_END
from typing import Final, assert_never

import trio

from coterie.formats.lines import place_in
from coterie.ports.blobs import Blobs
from coterie.ports.network import Serve
from coterie.ports.tasks import Logs
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.sync.requests import BlobRequest, LogRequest, decode_request_untrusted

CHUNK_BYTES: Final = 64 * 1024


LogOf = Callable[[LogRequest], Cid | None]


def _none(request: LogRequest) -> None:
    """Where nobody knows the blobs of logs."""
    del request


def server_of(blobs: Blobs, logs: Logs, log_of: LogOf = _none) -> Serve:
    """Answers requests of members for the network. `log_of` knows the blobs of logs whose files are gone."""

    @asynccontextmanager
    async def serve(peer: PeerId, data: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        del peer  # every member may read: the network lets in nobody else
        request = decode_request_untrusted(data)
        match request:
            case BlobRequest():
                if not blobs.has(request.blob):
                    raise BadMessage("no such blob here")
                async with aclosing(read_blob(blobs, request.blob, request.offset)) as chunks:
                    yield chunks
            case LogRequest():
                ended = log_of(request)
                kept = ended is not None and blobs.has(ended)
                log = read_blob(blobs, ended, request.offset) if ended and kept else _log(logs, request)
                async with aclosing(log) as chunks:
                    yield chunks
            case _:
                assert_never(request)

    return serve


def logs_in(runs: RunQueries) -> LogOf:
    """The blobs of logs, as the results in the clock name them."""

    def log_of(request: LogRequest) -> Cid | None:
        run = runs.get(request.run)
        done = None if run is None else runs.result(run, request.task)
        return None if done is None or done.op.attempt != request.attempt else done.op.log

    return log_of


async def _log(logs: Logs, request: LogRequest) -> AsyncGenerator[bytes]:
    log = logs.read(request.run, request.task, request.attempt, request.offset, request.follow)
    try:
        async with closing(log):
            async for chunk in log:
                yield chunk
    except NotFound:
        raise BadMessage("no such log here") from None


async def read_blob(blobs: Blobs, cid: Cid, offset: int) -> AsyncGenerator[bytes]:
    """The bytes of a blob that is here from `offset` on, or so many at its end, chunk by chunk."""
    async with trio.wrap_file(await trio.to_thread.run_sync(blobs.opened, cid)) as file:
        await file.seek(place_in(await file.seek(0, SEEK_END), offset))
        while chunk := await file.read(CHUNK_BYTES):
            yield chunk


@asynccontextmanager
async def closing(chunks: AsyncIterator[bytes]) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Ends a generator that was left unfinished here and now, not when the garbage collector comes by."""
    try:
        yield chunks
    finally:
        if isinstance(chunks, AsyncGenerator):
            await chunks.aclose()
