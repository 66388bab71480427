"""In-memory implementations of the `Blobs` and `Logs` ports, and a handler that serves them."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from io import BufferedReader, BytesIO
from pathlib import Path
from types import MappingProxyType
from typing import assert_never

from coterie.node.ports.blobs import BlobRemoval, Blobs
from coterie.node.ports.network import Serve
from coterie.node.ports.tasks import LogWriter
from coterie.node.transfer.disk_quotas import DiskQuotas
from coterie.node.transfer.fetch_server import CHUNK_BYTES, await_blob
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import (
    AwaitRequest,
    BlobRequest,
    ChunkListRequest,
    LogRequest,
    RangesRequest,
    decode_request_untrusted,
)


class MemoryFiles:
    """The blobs and logs of a machine. `put_file` accepts the paths that `find_finished` returns."""

    def __init__(self) -> None:
        self._blobs: dict[Cid, bytes] = {}
        self._logs: dict[Path, bytes] = {}
        self._closed: set[Path] = set()

    # -- blobs ----------------------------------------------------------------------------------------------------

    def has(self, cid: Cid) -> bool:
        return cid in self._blobs

    def touch(self, cid: Cid) -> bool:
        return self.has(cid)

    async def verify(self, cid: Cid) -> bool:
        return self.has(cid)

    async def release_cache(self, cid: Cid) -> None:
        """Do nothing: these blobs have no page cache."""

    def list_cids(self) -> list[Cid]:
        return list(self._blobs)

    def get_path(self, cid: Cid) -> Path:
        """Return a placeholder path for the blob."""
        if cid not in self._blobs:
            raise KeyError(cid)
        return Path(cid)

    async def materialize(self, cid: Cid) -> Path:
        return self.get_path(cid)

    def open_blob(self, cid: Cid) -> BufferedReader:
        return BufferedReader(BytesIO(self._blobs[cid]))

    def read_bytes(self, cid: Cid) -> bytes:
        return self._blobs[cid]

    def get_size(self, cid: Cid) -> int:
        return len(self._blobs[cid])

    def get_removal(self, cid: Cid) -> BlobRemoval | None:
        """Return None, because blobs are never evicted."""
        return None

    def put(self, data: bytes) -> Cid:
        cid = compute_file_cid(data)
        self._blobs[cid] = data
        return cid

    def put_file(self, path: Path) -> Cid:
        """Store a log as a blob."""
        return self.put(self._logs[path])

    async def adopt(self, path: Path) -> Cid:
        return self.put_file(path)

    def get_partial_size(self, cid: Cid) -> int:
        """Return 0, because interrupted streams are discarded."""
        return 0

    async def receive(self, cid: Cid, chunks: AsyncIterator[bytes], offset: int = 0) -> None:
        """Store the received content. Raise BadMessage if it does not hash to `cid`."""
        data = b"".join([chunk async for chunk in chunks])
        if compute_file_cid(data) != cid:
            raise BadMessage("the content does not match the requested blob")
        self._blobs[cid] = data

    def remove(self, cid: Cid) -> None:
        self._blobs.pop(cid, None)

    def blob(self, cid: Cid) -> bytes:
        """Return the content of a blob. Raise BadMessage if it is missing."""
        if cid not in self._blobs:
            raise BadMessage("no such blob here")
        return self._blobs[cid]

    # -- logs -----------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def open(self, run: RunId, task: str, attempt: int) -> AsyncGenerator[LogWriter]:
        """Create a log."""
        path = _path(run, task, attempt)
        self._logs[path] = b""
        try:
            yield _Writer(self._logs, path)
        finally:
            self._closed.add(path)

    def find_finished(self, run: RunId, task: str, attempt: int) -> Path | None:
        """Return the placeholder path of a closed log, or None."""
        path = _path(run, task, attempt)
        return path if path in self._closed else None

    async def read(self, run: RunId, task: str, attempt: int, offset: int, follow: bool) -> AsyncIterator[bytes]:
        """Yield the current content of the log without following it."""
        path = _path(run, task, attempt)
        if path not in self._logs:
            raise NotFound("no such log")
        yield self._logs[path][offset:]


class UnlimitedQuotas(DiskQuotas):
    """Disk quotas that are never exhausted."""

    def __init__(self) -> None:
        super().__init__(Path(":memory:"), PeerId(""), 2**60, lambda member: 0)

    def put_file(self, blobs: Blobs, path: Path, member: PeerId | None) -> Cid:
        """Store a log, whose path is a placeholder, without charging it."""
        return blobs.put_file(path)

    async def adopt(self, blobs: Blobs, path: Path, member: PeerId | None) -> Cid:
        return await blobs.adopt(path)


class _Writer:
    def __init__(self, logs: dict[Path, bytes], path: Path) -> None:
        self._logs, self._path = logs, path

    def handle_line(self, text: str) -> None:
        self._logs[self._path] += f"{text}\n".encode()


def _path(run: RunId, task: str, attempt: int) -> Path:
    return Path(run) / task.replace("/", "_") / str(attempt)


def make_request_handler(files: MemoryFiles, downloading=MappingProxyType({})) -> Serve:
    """Return a handler for blob and log requests."""

    @asynccontextmanager
    async def serve(peer: PeerId, data: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        request = decode_request_untrusted(data)
        match request:
            case BlobRequest():
                yield _split(files.blob(request.blob)[request.offset :][: request.length])
            case ChunkListRequest() | RangesRequest():
                raise BadMessage("source tree not found")
            case AwaitRequest():
                yield await_blob(files, request, downloading)
            case LogRequest():
                yield files.read(request.run, request.task, request.attempt, request.offset, request.follow)
            case _:
                assert_never(request)

    return serve


async def _split(data: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(data) or 1, CHUNK_BYTES):
        yield data[start : start + CHUNK_BYTES]
