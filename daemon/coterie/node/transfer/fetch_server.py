"""The handler for members' `fetch` requests: serves blobs, and the logs of attempts that ran on this machine."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterable, Mapping
from contextlib import aclosing, asynccontextmanager, contextmanager
from io import BufferedReader
from os import SEEK_END
from sys import maxsize
from types import MappingProxyType
from typing import Final, assert_never

import trio

from coterie.formats.lines import resolve_log_offset
from coterie.node.ports.blobs import Blobs, SourceChunks
from coterie.node.ports.network import Serve
from coterie.node.ports.tasks import Logs
from coterie.node.transfer.blob_download import ActiveFetch
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound
from coterie_protocols.identity import PeerId
from coterie_protocols.replica.queries.runs import RunQueries
from coterie_protocols.sync.requests import (
    AwaitRequest,
    BlobRequest,
    ChunkListRequest,
    LogRequest,
    Progress,
    RangesRequest,
    decode_request_untrusted,
    encode_progress,
)

CHUNK_BYTES: Final = 256 * 1024
READ_BYTES: Final = 4 * CHUNK_BYTES
"""How much a thread reads at once. Handing over a single chunk takes longer than reading it."""
UPLOADS_MAX: Final = 256
DOWNLOAD_START_S_MAX: Final = 1.0
"""How long a download may take to start. The requester may have learned of the run before this machine."""
AWAIT_POLL_S: Final = 0.05
PROGRESS_INTERVAL_S: Final = 0.5


class UploadProgress(BoundedCache[Cid, int]):
    """For each recently requested blob, the furthest position that has been sent to any member."""

    def __init__(self) -> None:
        super().__init__(UPLOADS_MAX)

    def record(self, cid: Cid, position: int) -> None:
        self.put(cid, max(position, self.get(cid, 0)))


FindLogBlob = Callable[[LogRequest], Cid | None]


def _find_no_log(request: LogRequest) -> None:
    """The default lookup, which never finds a log blob."""
    del request


def create_fetch_handler(
    blobs: Blobs,
    logs: Logs,
    find_log: FindLogBlob = _find_no_log,
    uploads: UploadProgress | None = None,
    source_chunks: SourceChunks | None = None,
    downloading: Mapping[Cid, ActiveFetch] = MappingProxyType({}),
) -> Serve:
    """Return a handler for fetch requests.

    `find_log` returns the blob of a finished log, whose file may have been deleted. `downloading` has the blobs that
    this machine is fetching.
    """
    progress = UploadProgress() if uploads is None else uploads

    @asynccontextmanager
    async def serve(peer: PeerId, data: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        del peer  # the network admits only members, and `RestrictedFetches` checks the temporary ones
        request = decode_request_untrusted(data)
        match request:
            case BlobRequest():
                is_resumed = request.offset != 0  # the request that began the transfer has settled the verification
                needs_verification = not is_resumed and not request.is_unverified
                if not (await blobs.verify(request.blob) if needs_verification else blobs.has(request.blob)):
                    raise BadMessage("blob not found")
                ranges = [(request.offset, await _decide_length(request, source_chunks))]
                is_probe = is_resumed and request.length is not None
                async with aclosing(
                    _read_ranges(blobs, request.blob, ranges, None if is_probe else progress)
                ) as chunks:
                    yield chunks
            case RangesRequest():
                async with aclosing(_read_ranges(blobs, request.blob, request.ranges, progress)) as chunks:
                    yield chunks
            case ChunkListRequest():
                async with aclosing(_read_chunk_list(source_chunks, request.blob)) as chunks:
                    yield chunks
            case AwaitRequest():
                async with aclosing(await_blob(blobs, request, downloading)) as chunks:
                    yield chunks
            case LogRequest():
                log_blob = find_log(request)
                is_stored = log_blob is not None and await blobs.verify(log_blob)
                log = (
                    read_blob(blobs, log_blob, request.offset)
                    if log_blob and is_stored
                    else logs.read(request.run, request.task, request.attempt, request.offset, request.follow)
                )
                async with aclosing(_read_log(log)) as chunks:
                    yield chunks
            case _:
                assert_never(request)

    return serve


async def _decide_length(request: BlobRequest, source_chunks: SourceChunks | None) -> int:
    """Return the maximum length of the response."""
    if request.is_tree_head and (source_chunks is None or not await source_chunks.has_tree(request.blob)):
        return maxsize
    return request.length or maxsize


def create_log_finder(runs: RunQueries) -> FindLogBlob:
    """Return a function that looks up log blobs in the task results in the clock."""

    def log_of(request: LogRequest) -> Cid | None:
        run = runs.get(request.run)
        done = None if run is None else runs.get_result(run, request.task)
        return None if done is None or done.op.attempt != request.attempt else done.op.log

    return log_of


async def await_blob(
    blobs: Blobs, request: AwaitRequest, downloading: Mapping[Cid, ActiveFetch]
) -> AsyncGenerator[bytes]:
    """Finish once an intact copy of a blob is stored. Until it is complete, report the missing bytes at intervals."""
    cid, was_waiting = request.blob, True
    started_at = report_at = trio.current_time()
    while not blobs.has(cid) and (cid in downloading or trio.current_time() < started_at + DOWNLOAD_START_S_MAX):
        if cid in downloading:
            progress = downloading[cid].get_progress(request.size_bytes)
            if trio.current_time() >= report_at or progress.is_waiting != was_waiting:
                report_at, was_waiting = trio.current_time() + PROGRESS_INTERVAL_S, progress.is_waiting
                yield encode_progress(progress)
        await trio.sleep(AWAIT_POLL_S)
    if blobs.has(cid):
        yield encode_progress(Progress(0))
    if not await blobs.verify(cid):
        raise BadMessage("blob not found")


@contextmanager
def _translate_read_errors(subject: str) -> Generator[None]:
    """Raise BadMessage if a file is missing or unreadable. Any other error would be logged as a bug."""
    try:
        yield
    except (NotFound, KeyError, FileNotFoundError):
        raise BadMessage(f"{subject} not found") from None
    except OSError as error:
        raise BadMessage(f"cannot read the {subject}: {error.strerror}") from None


async def _read_log(log: AsyncIterator[bytes]) -> AsyncGenerator[bytes]:
    with _translate_read_errors("log"):
        async with closing(log):
            async for chunk in log:
                yield chunk


async def _read_chunk_list(source_chunks: SourceChunks | None, cid: Cid) -> AsyncGenerator[bytes]:
    chunk_list = None if source_chunks is None else await source_chunks.list_chunks(cid)
    if chunk_list is None:
        raise BadMessage("source tree not found")
    yield chunk_list


async def _read_ranges(
    blobs: Blobs, cid: Cid, ranges: Iterable[tuple[int, int]], progress: UploadProgress | None
) -> AsyncGenerator[bytes]:
    """Yield ranges of a local blob, each given as an offset and a maximum length."""
    with _translate_read_errors("blob"), await trio.to_thread.run_sync(blobs.open_blob, cid) as file:
        size = file.seek(0, SEEK_END)
        for position, length in ranges:
            end = min(position + length, size)
            for start in range(position, end, READ_BYTES):
                try:
                    chunks = await trio.to_thread.run_sync(_read_chunks, file, start, end)
                except OSError:
                    file.close()  # a compressed blob cannot be deleted while it is open
                    await blobs.verify(cid)  # deletes an unreadable copy, which the client has no way to notice
                    raise
                sent_position = start
                for chunk in chunks:
                    yield chunk
                    sent_position += len(chunk)
                    if progress is not None:
                        progress.record(cid, sent_position)


def _read_chunks(file: BufferedReader, start: int, end: int) -> list[bytes]:
    """Read up to READ_BYTES of a range."""
    end = min(end, start + READ_BYTES)
    file.seek(start)
    return [file.read(min(CHUNK_BYTES, end - position)) for position in range(start, end, CHUNK_BYTES)]


async def read_blob(blobs: Blobs, cid: Cid, offset: int) -> AsyncGenerator[bytes]:
    """Yield a local blob in chunks, starting at `offset`. A negative offset counts from the end."""
    with await trio.to_thread.run_sync(blobs.open_blob, cid) as file:
        size = file.seek(0, SEEK_END)
        for start in range(resolve_log_offset(size, offset), size, READ_BYTES):
            for chunk in await trio.to_thread.run_sync(_read_chunks, file, start, size):
                yield chunk


@asynccontextmanager
async def closing(chunks: AsyncIterator[bytes]) -> AsyncGenerator[AsyncIterator[bytes]]:
    """Close an unfinished async generator on exit instead of leaving it to the garbage collector."""
    try:
        yield chunks
    finally:
        if isinstance(chunks, AsyncGenerator):
            await chunks.aclose()
