"""The `Blobs` and `Logs` ports in memory, and what a machine serves of them."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager
from io import BufferedReader, BytesIO
from pathlib import Path
from typing import assert_never

from coterie.peer.disk_quotas import DiskQuotas
from coterie.ports.blobs import BlobRemoval, Blobs
from coterie.ports.network import Serve
from coterie.ports.tasks import LogWriter
from coterie_protocols.clock.ops import RunId
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound
from coterie_protocols.formats.unixfs import compute_file_cid
from coterie_protocols.identity import PeerId
from coterie_protocols.sync.requests import BlobRequest, LogRequest, decode_request_untrusted


class MemoryFiles:
    """The blobs and logs of a machine; `put_file` takes the paths that `find_finished` gives out."""

    def __init__(self) -> None:
        self._blobs: dict[Cid, bytes] = {}
        self._logs: dict[Path, bytes] = {}
        self._closed: set[Path] = set()

    # -- blobs ----------------------------------------------------------------------------------------------------

    def has(self, cid: Cid) -> bool:
        """Is the blob here?"""
        return cid in self._blobs

    def touch(self, cid: Cid) -> bool:
        """Is the blob here?"""
        return self.has(cid)

    def get_path(self, cid: Cid) -> Path:
        """A name for the blob."""
        if cid not in self._blobs:
            raise KeyError(cid)
        return Path(cid)

    async def materialize(self, cid: Cid) -> Path:
        """The file of a blob."""
        return self.get_path(cid)

    def open_blob(self, cid: Cid) -> BufferedReader:
        """Its bytes."""
        return BufferedReader(BytesIO(self._blobs[cid]))

    def read_bytes(self, cid: Cid) -> bytes:
        """Them all."""
        return self._blobs[cid]

    def get_size(self, cid: Cid) -> int:
        """Their number."""
        return len(self._blobs[cid])

    def get_removal(self, cid: Cid) -> BlobRemoval | None:
        """None: no blob is removed here."""
        return None

    def put(self, data: bytes) -> Cid:
        """Keeps bytes and names them."""
        cid = compute_file_cid(data)
        self._blobs[cid] = data
        return cid

    def put_file(self, path: Path) -> Cid:
        """Keeps the bytes of a log."""
        return self.put(self._logs[path])

    async def adopt(self, path: Path) -> Cid:
        """Keeps the bytes of a log."""
        return self.put_file(path)

    async def receive(self, cid: Cid, chunks: AsyncIterator[bytes]) -> None:
        """Keeps what arrives if it hashes to `cid`."""
        data = b"".join([chunk async for chunk in chunks])
        if compute_file_cid(data) != cid:
            raise BadMessage("not the blob that was asked for")
        self._blobs[cid] = data

    def remove(self, cid: Cid) -> None:
        """Forgets a blob."""
        self._blobs.pop(cid, None)

    def blob(self, cid: Cid) -> bytes:
        """The bytes of a blob. Raises BadMessage if it is not here."""
        if cid not in self._blobs:
            raise BadMessage("no such blob here")
        return self._blobs[cid]

    # -- logs -----------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def open(self, run: RunId, task: str, attempt: int) -> AsyncGenerator[LogWriter]:
        """A new log."""
        path = _path(run, task, attempt)
        self._logs[path] = b""
        try:
            yield _Writer(self._logs, path)
        finally:
            self._closed.add(path)

    def find_finished(self, run: RunId, task: str, attempt: int) -> Path | None:
        """The name of a closed log."""
        path = _path(run, task, attempt)
        return path if path in self._closed else None

    async def read(self, run: RunId, task: str, attempt: int, offset: int, follow: bool) -> AsyncIterator[bytes]:
        """Reads the log as it is now."""
        path = _path(run, task, attempt)
        if path not in self._logs:
            raise NotFound("no such log")
        yield self._logs[path][offset:]


class EndlessQuotas(DiskQuotas):
    """Room for all that members keep in memory."""

    def __init__(self) -> None:
        super().__init__(Path(":memory:"), PeerId(""), 2**60, lambda member: 0)

    def put_file(self, blobs: Blobs, path: Path, member: PeerId | None) -> Cid:
        """Keeps the bytes of a log, whose path names no file."""
        return blobs.put_file(path)

    async def adopt(self, blobs: Blobs, path: Path, member: PeerId | None) -> Cid:
        """Keeps the bytes of a log."""
        return await blobs.adopt(path)


class _Writer:
    def __init__(self, logs: dict[Path, bytes], path: Path) -> None:
        self._logs, self._path = logs, path

    def handle_line(self, text: str) -> None:
        self._logs[self._path] += f"{text}\n".encode()


def _path(run: RunId, task: str, attempt: int) -> Path:
    return Path(run) / task.replace("/", "_") / str(attempt)


def server_of(files: MemoryFiles) -> Serve:
    """Answers requests for blobs; logs are read from their blobs here."""

    @asynccontextmanager
    async def serve(peer: PeerId, data: bytes) -> AsyncGenerator[AsyncIterator[bytes]]:
        request = decode_request_untrusted(data)
        match request:
            case BlobRequest():
                yield _once(files.blob(request.blob))
            case LogRequest():
                yield files.read(request.run, request.task, request.attempt, request.offset, request.follow)
            case _:
                assert_never(request)

    return serve


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data
