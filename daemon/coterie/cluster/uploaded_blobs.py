"""Stores a client's upload as a blob. Unless something refers to it, it expires like other blobs."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing

from coterie.node.ports.blobs import Blobs
from coterie_protocols.errors import UserError
from coterie_protocols.names import Cid


async def store_upload(
    chunks: AsyncIterator[bytes], blobs: Blobs, bytes_max: int, too_large: UserError
) -> tuple[Cid, int]:
    """Return the CID and the size."""
    size = 0

    async def limit_size() -> AsyncGenerator[bytes]:
        nonlocal size
        async for chunk in chunks:
            size += len(chunk)
            if size > bytes_max:
                raise too_large
            yield chunk

    async with aclosing(limit_size()) as limited:
        return await blobs.add(limited), size
