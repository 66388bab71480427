"""Uploads of source trees.

Clients send content or descriptors instead of paths, because the daemon may run as another user or with a private /tmp.
"""

import os
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Generator
from contextlib import aclosing, contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import IO

import trio
from starlette.requests import Request

from coterie.api.descriptors import read_passed_file
from coterie.api.problems import RequestRejected
from coterie.client.calls.connection import DESCRIPTOR_HEADER
from coterie_protocols.errors import NotFound, TryLater

PENDING_MAX = 1024
PENDING_S_MAX = 600.0
"""How long an upload is sure to wait for its submission. A killed client never sends that."""
CHUNK_TIMEOUT_S = 30.0


class Uploads:
    """Stores uploaded tar files of at most `bytes_max` bytes in `directory` until a submission consumes them."""

    def __init__(self, directory: Path, bytes_max: int) -> None:
        self._directory = directory
        self._bytes_max = bytes_max
        self._pending: dict[str, float] = {}
        """When each upload has arrived."""

    def clear(self) -> None:
        """Create the directory, and delete any uploads left by a previous daemon."""
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        for stale_file in self._directory.glob("*.tar"):
            stale_file.unlink()

    async def receive(self, chunks: AsyncIterator[bytes]) -> tuple[str, int]:
        """Store an upload, and return its name and size in bytes.

        Raise RequestRejected if the upload is too large or stalls, and TryLater if there is no room for it.
        """
        self._delete_abandoned()
        if len(self._pending) >= PENDING_MAX:
            raise TryLater(f"{PENDING_MAX:,} source trees are waiting for their submissions", "try again later")
        name = secrets.token_hex(16)
        path = self._locate(name)
        try:
            size = await self._write(path, chunks)
        except BaseException:  # Includes cancellation by a client disconnect; the file is not tracked yet.
            path.unlink(missing_ok=True)
            raise
        self._pending[name] = trio.current_time()
        return name, size

    def _locate(self, name: str) -> Path:
        return self._directory / f"{name}.tar"

    def _delete_abandoned(self) -> None:
        for name, arrived_at in list(self._pending.items()):
            if trio.current_time() - arrived_at > PENDING_S_MAX:
                del self._pending[name]
                self._locate(name).unlink(missing_ok=True)

    @contextmanager
    def consume(self, name: str | None) -> Generator[Path | None]:
        """Yield the file of an upload, and delete the file afterward.

        Yield None if `name` is None. Raise NotFound if there is no such upload.
        """
        if name is None:
            yield None
            return
        if name not in self._pending:
            raise NotFound(
                f"uploaded source {name!r} not found",
                "upload it to /v1/sources first; an upload is valid for only one submission",
            )
        del self._pending[name]
        path = self._locate(name)
        try:
            yield path
        finally:
            path.unlink(missing_ok=True)

    async def _write(self, path: Path, chunks: AsyncIterator[bytes]) -> int:
        size = 0
        with _create_private_file(path) as file:
            async for chunk in chunks:
                size += len(chunk)
                if size > self._bytes_max:
                    raise RequestRejected(
                        HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
                        f"the source tree exceeds {self._bytes_max} bytes",
                        "move large files, add them to .gitignore, or increase blob_bytes_max",
                    )
                try:
                    file.write(chunk)
                except OSError as error:
                    raise TryLater(f"cannot store the source tree: {error.strerror}", "free some disk space") from error
        return size


def _create_private_file(path: Path) -> IO[bytes]:
    return os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600), "wb", buffering=0)


def open_body(request: Request) -> aclosing[AsyncGenerator[bytes]]:
    """Return the chunks of an upload, which raise RequestRejected if it stalls."""
    return aclosing(read_passed_file() if DESCRIPTOR_HEADER in request.headers else _read_with_timeout(request))


async def _read_with_timeout(request: Request) -> AsyncGenerator[bytes]:
    async with aclosing(request.stream()) as chunks:
        while (chunk := await _read_chunk(chunks)) is not None:
            yield chunk


async def _read_chunk(chunks: AsyncIterator[bytes]) -> bytes | None:
    try:
        with trio.fail_after(CHUNK_TIMEOUT_S):
            return await anext(chunks, None)
    except trio.TooSlowError:
        raise RequestRejected(HTTPStatus.REQUEST_TIMEOUT, "the upload timed out waiting for data") from None
