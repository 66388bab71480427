"""Stores a client's upload as a blob. Unless something refers to it, it expires like other blobs."""

from collections.abc import AsyncIterator
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

import trio

from coterie.node.ports.blobs import Blobs
from coterie.node.store.blobs.blob_writer import append_sparse
from coterie.system.disk import translate_disk_errors
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid

WRITE_BYTES: Final = 2 * 1024 * 1024
"""Handing each small chunk of a request to a thread would take longer than writing it."""


async def store_upload(
    chunks: AsyncIterator[bytes], blobs: Blobs, data_dir: Path, bytes_max: int, too_large: UserError
) -> tuple[Cid, int]:
    """Return the CID and the size."""
    with translate_disk_errors(data_dir), NamedTemporaryFile(dir=data_dir, prefix="upload-") as file:
        pending = bytearray()
        size = 0
        async for chunk in chunks:
            pending += chunk
            size += len(chunk)
            if size > bytes_max:
                raise too_large
            if len(pending) >= WRITE_BYTES:
                await trio.to_thread.run_sync(append_sparse, file.fileno(), pending)
                pending.clear()
        await trio.to_thread.run_sync(append_sparse, file.fileno(), pending)
        return await blobs.adopt(Path(file.name)), size
