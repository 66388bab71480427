"""Tests that a large blob is read no more than necessary, and that its holes take no space."""

from collections.abc import AsyncGenerator
from pathlib import Path
from random import Random
from tempfile import TemporaryFile
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.node.store.blobs import FileBlobs, file_blobs, verified_files
from coterie.node.store.blobs.blob_writer import HOLE_BYTES, append_sparse
from coterie_protocols.encoding import Cid
from coterie_protocols.formats.unixfs import compute_file_cid

MIB = 1024 * 1024
CONTENT = Random(1).randbytes(2 * MIB)
SPARSE = bytes(4 * MIB) + b"data" + bytes(4 * MIB)


@pytest.fixture
def blobs(tmp_path: Path) -> FileBlobs:
    return FileBlobs(tmp_path / "blobs", 16 * MIB)


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[Cid]:
    """The blobs that were read in order to verify them."""
    cids, matches_cid = list[Cid](), file_blobs.matches_cid

    def record(cid: Cid, open_file: Any) -> bool:
        cids.append(cid)
        return matches_cid(cid, open_file)

    monkeypatch.setattr(file_blobs, "matches_cid", record)
    return cids


async def stream(data: bytes) -> AsyncGenerator[bytes]:
    for start in range(0, len(data), 1_000_001):
        yield data[start : start + 1_000_001]


async def store(blobs: FileBlobs, method: str, data: bytes, directory: Path) -> Cid:
    if method == "put_file":
        (directory / "source").write_bytes(data)
        return blobs.put_file(directory / "source")
    if method == "add":
        return await blobs.add(stream(data))
    await blobs.receive(compute_file_cid(data), stream(data))
    return compute_file_cid(data)


@pytest.mark.parametrize("method", ["put_file", "add", "receive"])
async def test_new_blob_is_not_read_again(blobs: FileBlobs, reads: list[Cid], tmp_path: Path, method: str) -> None:
    cid = await store(blobs, method, CONTENT, tmp_path)
    assert blobs.touch(cid)
    assert await blobs.verify(cid)
    assert await store(blobs, method, CONTENT, tmp_path) == cid
    assert reads == []


@pytest.mark.parametrize("is_touched", [False, True])
async def test_flipped_byte_is_noticed_immediately(blobs: FileBlobs, is_touched: bool) -> None:
    cid = blobs.put(CONTENT)
    with blobs.get_path(cid).open("r+b") as file:
        file.write(bytes([CONTENT[0] ^ 1]))
    if is_touched:
        blobs.touch(cid)
    assert not await blobs.verify(cid)
    assert not blobs.has(cid)


async def test_damaged_blob_is_replaced_when_it_is_stored_again(blobs: FileBlobs) -> None:
    cid = blobs.put(CONTENT)
    blobs.get_path(cid).write_bytes(CONTENT[::-1])
    assert blobs.get_path(blobs.put(CONTENT)).read_bytes() == CONTENT


async def test_released_blob_is_read_once_more(blobs: FileBlobs, reads: list[Cid]) -> None:
    cid = blobs.put(CONTENT)
    await blobs.release_cache(cid)
    assert await blobs.verify(cid)
    assert await blobs.verify(cid)
    assert reads == [cid]


async def test_verification_expires(blobs: FileBlobs, reads: list[Cid], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verified_files, "VERIFIED_S_MAX", 0.0)
    cid = blobs.put(CONTENT)
    assert await blobs.verify(cid)
    assert reads == [cid]


async def test_removed_blob_is_not_verified(blobs: FileBlobs) -> None:
    cid = blobs.put(CONTENT)
    blobs.remove(cid)
    assert not await blobs.verify(cid)
    assert not blobs.touch(cid)


@pytest.mark.parametrize("method", ["put_file", "add", "receive"])
async def test_zeros_take_no_space(blobs: FileBlobs, tmp_path: Path, method: str) -> None:
    path = blobs.get_path(await store(blobs, method, SPARSE, tmp_path))
    assert path.read_bytes() == SPARSE
    assert path.stat().st_blocks * 512 < MIB


async def test_download_resumes_after_a_hole(blobs: FileBlobs) -> None:
    async def fail() -> AsyncGenerator[bytes]:
        yield SPARSE[: 2 * MIB]
        raise ConnectionError

    cid = compute_file_cid(SPARSE)
    with pytest.raises(ConnectionError):
        await blobs.receive(cid, fail())
    assert blobs.get_partial_size(cid) == 2 * MIB
    await blobs.receive(cid, stream(SPARSE[MIB:]), MIB)
    assert blobs.get_path(cid).read_bytes() == SPARSE


RUNS = st.tuples(st.sampled_from((b"\0", b"x")), st.sampled_from((0, 1, HOLE_BYTES - 1, HOLE_BYTES, 2 * HOLE_BYTES)))


@given(writes=st.lists(st.lists(RUNS, max_size=4), max_size=3))
def test_holes_never_change_the_content(writes: list[list[tuple[bytes, int]]]) -> None:
    chunks = [b"".join(byte * count for byte, count in runs) for runs in writes]
    with TemporaryFile(buffering=0) as file:
        for chunk in chunks:
            append_sparse(file.fileno(), chunk)
        file.seek(0)
        assert file.read() == b"".join(chunks)
