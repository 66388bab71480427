"""Blocks that are cut out of the files of blobs."""

import hashlib
import os
from pathlib import Path

import pytest

from coterie.store.blobs import BlobStore, FileBlobs
from coterie.store.blobs.block_files import BLOCK_BYTES_MAX, BLOCKS_MAX, Block, BlockFiles, BlockIndex
from coterie_protocols.encoding import Cid, blob_cid_from_digest, encode_link
from coterie_protocols.formats.unixfs import LEAF_BYTES


class Shelf:
    """Blobs and their blocks in a folder; made again, it is what a restarted daemon has."""

    def __init__(self, folder: Path) -> None:
        self.blobs = FileBlobs(folder / "blobs", 10**8)
        self.index = BlockIndex(folder / "blocks.db")
        self.blocks = BlockFiles(self.blobs, self.index)


@pytest.fixture
def shelf(tmp_path: Path) -> Shelf:
    return Shelf(tmp_path)


def sha(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()


def digest_in(cid: Cid) -> bytes:
    return encode_link(cid)[-32:]


LARGE = os.urandom(2 * LEAF_BYTES + 7)
LEAVES = [LARGE[at : at + LEAF_BYTES] for at in range(0, len(LARGE), LEAF_BYTES)]


async def test_a_small_blob_is_its_own_block(shelf: Shelf) -> None:
    shelf.blobs.put(b"small")
    assert await shelf.blocks.has(sha(b"small"))
    assert await shelf.blocks.read(sha(b"small")) == b"small"
    assert not await shelf.blocks.has(sha(b"other"))
    assert await shelf.blocks.read(sha(b"other")) is None


async def test_the_blocks_of_a_large_blob_are_known_once_it_was_asked_for(shelf: Shelf, tmp_path: Path) -> None:
    root = digest_in(shelf.blobs.put(LARGE))
    assert await shelf.blocks.has(root)
    assert await shelf.blocks.read(sha(LEAVES[0])) is None
    node = await shelf.blocks.read(root)
    assert node is not None
    assert sha(node) == root
    after_restart = Shelf(tmp_path)
    for leaf in LEAVES:
        assert await after_restart.blocks.has(sha(leaf))
        assert await after_restart.blocks.read(sha(leaf)) == leaf


async def test_a_packed_blob_has_the_same_blocks(tmp_path: Path) -> None:
    text = b"a line of a log\n" * 50_000
    blobs = BlobStore(tmp_path / "blobs", 10**8)
    cid, small = blobs.put(text), blobs.put(b"small")
    for blob in blobs.list_blobs():
        assert blobs.compress(blob)
    blocks = BlockFiles(blobs, BlockIndex(tmp_path / "blocks.db"))
    node = await blocks.read(digest_in(cid))
    assert node is not None
    assert sha(node) == digest_in(cid)
    for at in range(0, len(text), LEAF_BYTES):
        leaf = text[at : at + LEAF_BYTES]
        assert await blocks.read(sha(leaf)) == leaf
    assert await blocks.read(digest_in(small)) == b"small"
    blobs.close()


async def test_the_blocks_of_a_removed_blob_are_gone(shelf: Shelf) -> None:
    cid = shelf.blobs.put(LARGE)
    await shelf.blocks.read(digest_in(cid))
    shelf.blobs.remove(cid)
    for digest in (digest_in(cid), sha(LEAVES[0])):
        assert not await shelf.blocks.has(digest)
        assert await shelf.blocks.read(digest) is None


async def test_what_is_too_large_for_a_block_is_none(shelf: Shelf) -> None:
    for size, fits in ((BLOCK_BYTES_MAX, True), (BLOCK_BYTES_MAX + 1, False)):
        data = bytes(size)
        old_name = blob_cid_from_digest(sha(data))
        place = shelf.blobs.get_path(shelf.blobs.put(b"x")).parent.parent / old_name[-2:] / old_name
        place.parent.mkdir(exist_ok=True)
        place.write_bytes(data)
        assert (await shelf.blocks.read(sha(data)) == data) is fits


def test_a_broken_index_is_made_anew(tmp_path: Path) -> None:
    file = tmp_path / "blocks.db"
    file.write_bytes(b"no table at all" * 100)
    index = BlockIndex(file)
    block = Block(bytes(32), blob_cid_from_digest(bytes(32)), leaf=1)
    index.add([block])
    index.close()
    assert BlockIndex(file).find(bytes(32)) == block


def test_an_index_that_breaks_later_goes_on_in_memory(tmp_path: Path) -> None:
    index = BlockIndex(tmp_path / "blocks.db")
    index.close()
    assert index.find(bytes(32)) is None
    block = Block(bytes(32), blob_cid_from_digest(bytes(32)), node=b"node")
    index.add([block])
    assert index.find(bytes(32)) == block


def test_a_full_index_is_begun_anew(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert BLOCKS_MAX > 10**6
    monkeypatch.setattr("coterie.store.blobs.block_files.BLOCKS_MAX", 1)
    index = BlockIndex(tmp_path / "blocks.db")
    blocks = [Block(bytes([number]) * 32, blob_cid_from_digest(bytes(32)), leaf=number) for number in range(3)]
    index.add(blocks[:2])
    index.add(blocks[2:])
    assert [index.find(block.digest) for block in blocks] == [None, None, blocks[2]]
