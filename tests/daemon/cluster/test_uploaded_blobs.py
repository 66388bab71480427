from contextlib import closing
from random import Random

import pytest

from coterie.cluster.uploaded_blobs import store_upload
from coterie.node.store.blobs.blob_store import BlobStore
from coterie_protocols.errors import UserError

CHUNK_BYTES = 64 * 1024


async def split(content: bytes):
    for start in range(0, len(content), CHUNK_BYTES):
        yield content[start : start + CHUNK_BYTES]


@pytest.mark.parametrize("size", [1, 2 * 1024**2, 4 * 1024**2 + 1])
async def test_an_upload_is_stored_whole_up_to_its_limit(tmp_path, size: int) -> None:
    content = Random(size).randbytes(size)
    too_large = UserError("too large")
    with closing(BlobStore(tmp_path / "blobs", 2**30)) as blobs:
        cid, stored_size = await store_upload(split(content), blobs, size, too_large)
        assert stored_size == size
        assert blobs.read_bytes(cid) == content

        chunks = split(content)
        with pytest.raises(UserError, match="too large"):
            await store_upload(chunks, blobs, size - 1, too_large)
        await chunks.aclose()
