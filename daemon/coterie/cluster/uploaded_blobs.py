"""Stores a client's upload as a blob. Unless something refers to it, it expires like other blobs."""

from collections.abc import AsyncIterator
from pathlib import Path
from tempfile import NamedTemporaryFile

import trio

from coterie.node.ports.blobs import Blobs
from coterie.system.disk import translate_disk_errors
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid


async def store_upload(
    chunks: AsyncIterator[bytes], blobs: Blobs, data_dir: Path, bytes_max: int, too_large: UserError
) -> tuple[Cid, int]:
    """Return the CID and the size."""
    with translate_disk_errors(data_dir), NamedTemporaryFile(dir=data_dir, prefix="upload-") as file:
        async for chunk in chunks:
            if file.tell() + len(chunk) > bytes_max:
                raise too_large
            await trio.to_thread.run_sync(file.write, chunk)
        file.flush()
        return await blobs.adopt(Path(file.name)), file.tell()
