"""Upload and download storage for the toolkit: the subset of Azure's block blob API that its clients use.

Source: learn.microsoft.com, "Put Blob", "Put Block", "Put Block List", "Get Blob"; actions/toolkit, which calls them
through `@azure/storage-blob`. As with Azure's signed URLs, knowing a URL grants access to it.
"""

import hashlib
import re
import secrets
import shutil
from collections.abc import AsyncIterator, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.service.http import FilePart, HttpRequest, Response, ToolkitHttpError
from coterie.system.disk import translate_disk_errors
from coterie_protocols.bounded_cache import BoundedCache

STORAGE_PREFIX: Final = "/storage/job/"  # Azure's client expects an account and a container
UPLOAD_BYTES_MAX: Final = 20 * 1024**3
URLS_MAX: Final = 20_000
"""The limit on unfinished uploads, and the number of recent download URLs that stay valid."""
BLOCKS_MAX: Final = 50_000
"""The limit on the blocks of all unfinished uploads. Even an empty one needs a file."""
LIST_BYTES_MAX: Final = 16 * 1024**2
"""The maximum size of a block list. Azure allows 50,000 blocks with 64-byte names."""
_BLOCK: Final = re.compile(r"<(?:Latest|Uncommitted|Committed)>([^<]*)</")
_RANGE: Final = re.compile(r"bytes=(\d+)-(\d*)")
_AZURE_HEADERS: Final = {
    "etag": '"0"',
    "last-modified": "Thu, 01 Jan 1970 00:00:00 GMT",
    "x-ms-version": "2024-11-04",
    "x-ms-request-id": "00000000-0000-0000-0000-000000000000",
}
"""Headers that Azure includes in every response and that clients expect."""


@dataclass(frozen=True, slots=True)
class ServedDownload:
    """The content and headers of a download URL."""

    part: FilePart
    headers: Mapping[str, str] = field(default_factory=dict[str, str])


class Storage:
    """The uploads and downloads of one job, stored in `directory`, which only the daemon can access.

    Uploads that have not been finalized are limited to `bytes_max` in total.
    """

    def __init__(self, directory: Path, base_url: str, bytes_max: int = UPLOAD_BYTES_MAX) -> None:
        self._directory = directory
        self._bytes_max = min(bytes_max, UPLOAD_BYTES_MAX)
        self._base_url = base_url
        self._downloads = BoundedCache[str, ServedDownload](URLS_MAX)
        self._uploads: dict[str, int] = {}
        self._uploaded_bytes = 0
        self._blocks: dict[str, set[str]] = {}
        self._block_count = 0
        self._list_lock = trio.Lock()  # a block list is held in memory

    def create_upload(self) -> tuple[str, str]:
        """Register an upload and return its key and URL. Raise ToolkitHttpError if too many are unfinished."""
        if len(self._uploads) >= URLS_MAX:
            raise ToolkitHttpError(413, "resource_exhausted", f"a job can have at most {URLS_MAX} unfinished uploads")
        key = secrets.token_hex(16)
        self._uploads[key] = 0
        return key, self._build_url(key)

    def create_download_url(self, download: ServedDownload) -> str:
        """Register a download and return its URL."""
        key = secrets.token_hex(16)
        self._downloads.put(key, download)
        return self._build_url(key)

    def get_uploaded_file(self, key: str) -> Path:
        """Return the file of an upload. Raise ToolkitHttpError if nothing was uploaded."""
        file = self._directory / key
        if not file.is_file():
            raise ToolkitHttpError(400, "failed_precondition", "nothing has been uploaded")
        return file

    def delete_upload(self, key: str) -> None:
        self._uploaded_bytes -= self._uploads.pop(key, 0)
        blocks = self._blocks.pop(key, set())
        self._block_count -= len(blocks)
        for name in (key, *blocks):
            (self._directory / name).unlink(missing_ok=True)

    def _build_url(self, key: str) -> str:
        return f"{self._base_url}{STORAGE_PREFIX}{key}?sig={key}"

    async def handle_request(self, request: HttpRequest) -> Response:
        """Handle an upload or download request. Raise ToolkitHttpError on failure."""
        key = request.path.removeprefix(STORAGE_PREFIX)
        if request.method in ("GET", "HEAD") and (download := self._downloads.get(key)):
            await trio.lowlevel.checkpoint()
            return _serve(download, request.headers)
        if request.method != "PUT" or key not in self._uploads:
            raise ToolkitHttpError(404, "not_found", "no upload or download exists at this URL")
        match request.query.get("comp"):
            case "block":
                await self._write(key, self._add_block(key, request.query.get("blockid", "")), request.body)
            case "blocklist":
                async with self._list_lock:
                    with self._guard_write(key, self._directory / key):
                        await trio.to_thread.run_sync(self._join_blocks, key, await _read_block_list(request.body))
            case _:
                await self._write(key, self._directory / key, request.body)
        return Response(201, {**_AZURE_HEADERS, "x-ms-request-server-encrypted": "true"})

    async def write_at(self, key: str, start: int, chunks: AsyncIterator[bytes]) -> None:
        """Write part of an upload at offset `start`. Parts may arrive concurrently.

        Raise ToolkitHttpError or DiskFailed on failure.
        """
        (self._directory / key).touch()
        await self._write(key, self._directory / key, chunks, start)

    async def _write(self, key: str, file: Path, chunks: AsyncIterator[bytes], start: int | None = None) -> None:
        with self._guard_write(key, file):
            async with await trio.open_file(file, "wb" if start is None else "r+b") as out:
                position = await out.seek(min(start or 0, self._bytes_max))
                async for chunk in chunks:
                    if key not in self._uploads:
                        raise ToolkitHttpError(404, "not_found", "the upload is no longer open")
                    self._uploads[key] += len(chunk)
                    self._uploaded_bytes += len(chunk)
                    position += len(chunk)  # a gap before `start` needs space too, once the file is stored
                    if max(self._uploaded_bytes, position) > self._bytes_max:
                        raise ToolkitHttpError(
                            413, "resource_exhausted", f"uploads exceed the limit of {self._bytes_max} bytes"
                        )
                    await out.write(chunk)

    @contextmanager
    def _guard_write(self, key: str, file: Path) -> Generator[None]:
        """Remove `file` if its upload ends during the block, because it would no longer count toward the limit."""
        with translate_disk_errors(self._directory):
            try:
                yield
            finally:
                if key not in self._uploads:
                    file.unlink(missing_ok=True)

    def _add_block(self, key: str, id_: str) -> Path:
        file, blocks = self._get_block_path(key, id_), self._blocks.setdefault(key, set())
        if file.name not in blocks:
            if self._block_count >= BLOCKS_MAX:
                raise ToolkitHttpError(413, "resource_exhausted", f"uploads exceed the limit of {BLOCKS_MAX} blocks")
            blocks.add(file.name)
            self._block_count += 1
        return file

    def _get_block_path(self, key: str, id_: str) -> Path:
        return self._directory / f"{key}.{hashlib.sha256(id_.encode()).hexdigest()[:32]}"

    def _join_blocks(self, key: str, block_list: bytes) -> None:
        """Concatenate the blocks of an upload, deleting each one as soon as it has been copied."""
        ids = _BLOCK.findall(block_list.decode("utf-8", "replace"))
        with (self._directory / key).open("wb") as out:
            for id_ in ids:
                block = self._get_block_path(key, id_)
                if not block.is_file():
                    raise ToolkitHttpError(400, "invalid_argument", "InvalidBlockList: a block was never uploaded")
                with block.open("rb") as source:
                    shutil.copyfileobj(source, out)
                block.unlink()


async def _read_block_list(body: AsyncIterator[bytes]) -> bytes:
    """Read a block list. Raise ToolkitHttpError if it exceeds LIST_BYTES_MAX."""
    data = bytearray()
    async for chunk in body:
        data += chunk
        if len(data) > LIST_BYTES_MAX:
            raise ToolkitHttpError(413, "resource_exhausted", f"the block list exceeds {LIST_BYTES_MAX} bytes")
    return bytes(data)


def _serve(download: ServedDownload, headers: Mapping[str, str]) -> Response:
    part = download.part
    response_headers = {
        "content-type": "application/octet-stream",
        "accept-ranges": "bytes",
        "x-ms-blob-type": "BlockBlob",
        **_AZURE_HEADERS,
        **download.headers,
    }
    range_match = _RANGE.fullmatch(headers.get("x-ms-range") or headers.get("range") or "")
    if range_match is None:
        return Response(200, response_headers, part)
    first, last = int(range_match[1]), min(int(range_match[2] or part.length), part.length - 1)
    if first > last:
        raise ToolkitHttpError(416, "out_of_range", f"the range is outside the file, which has {part.length} bytes")
    response_headers["content-range"] = f"bytes {first}-{last}/{part.length}"
    return Response(206, response_headers, FilePart(part.path, part.start + first, last - first + 1))
