"""Tests reading blocks from stored blobs."""

import hashlib
import os
from pathlib import Path

import pytest

from coterie.node.store.blobs import BlobStore, FileBlobs
from coterie.node.store.blobs.block_files import BLOCK_BYTES_MAX, BLOCKS_MAX, Block, BlockFiles, BlockIndex
from coterie_protocols.encoding import Cid, blob_cid_from_digest, encode_link
from coterie_protocols.formats.unixfs import LEAF_BYTES


class BlockHarness:
    """Blobs and their block index in a directory. A second instance simulates a daemon restart."""

    def __init__(self, directory: Path) -> None:
        self.blobs = FileBlobs(directory / "blobs", 10**8)
        self.index = BlockIndex(directory / "blocks.db")
        self.blocks = BlockFiles(self.blobs, self.index)


@pytest.fixture
def harness(tmp_path: Path) -> BlockHarness:
    return BlockHarness(tmp_path)


def sha(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def get_digest(cid: Cid) -> bytes:
    return encode_link(cid)[-32:]


LARGE = os.urandom(2 * LEAF_BYTES + 7)
LEAVES = [LARGE[start : start + LEAF_BYTES] for start in range(0, len(LARGE), LEAF_BYTES)]


async def test_a_small_blob_is_its_own_block(harness: BlockHarness) -> None:
    harness.blobs.put(b"small")
    assert await harness.blocks.has(sha(b"small"))
    assert await harness.blocks.read(sha(b"small")) == b"small"
    assert not await harness.blocks.has(sha(b"other"))
    assert await harness.blocks.read(sha(b"other")) is None


async def test_leaves_are_indexed_once_the_root_is_read(harness: BlockHarness, tmp_path: Path) -> None:
    root = get_digest(harness.blobs.put(LARGE))
    assert await harness.blocks.has(root)
    assert await harness.blocks.read(sha(LEAVES[0])) is None
    node = await harness.blocks.read(root)
    assert node is not None
    assert sha(node) == root
    after_restart = BlockHarness(tmp_path)
    for leaf in LEAVES:
        assert await after_restart.blocks.has(sha(leaf))
        assert await after_restart.blocks.read(sha(leaf)) == leaf


async def test_compressed_blob_has_the_same_blocks(tmp_path: Path) -> None:
    text = b"a line of a log\n" * 50_000
    blobs = BlobStore(tmp_path / "blobs", 10**8)
    cid, small = blobs.put(text), blobs.put(b"small")
    for blob in blobs.list_blobs():
        assert blobs.compress(blob)
    blocks = BlockFiles(blobs, BlockIndex(tmp_path / "blocks.db"))
    node = await blocks.read(get_digest(cid))
    assert node is not None
    assert sha(node) == get_digest(cid)
    for offset in range(0, len(text), LEAF_BYTES):
        leaf = text[offset : offset + LEAF_BYTES]
        assert await blocks.read(sha(leaf)) == leaf
    assert await blocks.read(get_digest(small)) == b"small"
    blobs.close()


async def test_the_blocks_of_a_removed_blob_are_gone(harness: BlockHarness) -> None:
    cid = harness.blobs.put(LARGE)
    await harness.blocks.read(get_digest(cid))
    harness.blobs.remove(cid)
    for digest in (get_digest(cid), sha(LEAVES[0])):
        assert not await harness.blocks.has(digest)
        assert await harness.blocks.read(digest) is None


async def test_oversized_blob_is_not_served_as_a_block(harness: BlockHarness) -> None:
    for size, fits in ((BLOCK_BYTES_MAX, True), (BLOCK_BYTES_MAX + 1, False)):
        data = bytes(size)
        legacy_cid = blob_cid_from_digest(sha(data))
        path = harness.blobs.get_path(harness.blobs.put(b"x")).parent.parent / legacy_cid[-2:] / legacy_cid
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(data)
        assert (await harness.blocks.read(sha(data)) == data) is fits


def test_corrupt_index_is_recreated(tmp_path: Path) -> None:
    file = tmp_path / "blocks.db"
    file.write_bytes(b"no table at all" * 100)
    index = BlockIndex(file)
    block = Block(bytes(32), blob_cid_from_digest(bytes(32)), leaf=1)
    index.add([block])
    index.close()
    assert BlockIndex(file).find(bytes(32)) == block


def test_failed_index_falls_back_to_memory(tmp_path: Path) -> None:
    index = BlockIndex(tmp_path / "blocks.db")
    index.close()
    assert index.find(bytes(32)) is None
    block = Block(bytes(32), blob_cid_from_digest(bytes(32)), node=b"node")
    index.add([block])
    assert index.find(bytes(32)) == block


def test_full_index_is_reset(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert BLOCKS_MAX > 10**6
    monkeypatch.setattr("coterie.node.store.blobs.block_files.BLOCKS_MAX", 1)
    index = BlockIndex(tmp_path / "blocks.db")
    blocks = [Block(bytes([number]) * 32, blob_cid_from_digest(bytes(32)), leaf=number) for number in range(3)]
    index.add(blocks[:2])
    index.add(blocks[2:])
    assert [index.find(block.digest) for block in blocks] == [None, None, blocks[2]]
