"""Tests that blobs on disk are always either complete or absent."""

import hashlib
import os
import subprocess
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from pathlib import Path

import pytest

from coterie.node.store.blobs import FileBlobs
from coterie.system.disk import DiskFailed
from coterie_protocols.encoding import Cid, blob_cid_from_digest, blob_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.formats.unixfs import compute_file_cid


async def chunks(parts: Iterable[bytes]) -> AsyncGenerator[bytes]:
    for part in parts:
        yield part


def compute_cid(data: bytes) -> Cid:
    return blob_cid_from_digest(hashlib.sha256(data).digest())


def list_files(directory: Path) -> list[Path]:
    return [path for path in directory.rglob("*") if path.is_file()]


@pytest.fixture
def blobs(tmp_path: Path) -> FileBlobs:
    return FileBlobs(tmp_path / "blobs", 1000)


def test_stores_a_blob_under_its_cid(blobs: FileBlobs, tmp_path: Path) -> None:
    cid = blobs.put(b"hello")
    assert cid == compute_cid(b"hello") == blob_cid_from_text_untrusted(cid)
    assert blobs.has(cid)
    assert blobs.get_path(cid).read_bytes() == b"hello"
    assert blobs.get_path(cid).relative_to(tmp_path / "blobs").parts == (cid[-2:], cid)
    assert blobs.put(b"hello") == cid
    assert list_files(tmp_path / "blobs") == [blobs.get_path(cid)]


def test_missing_blob_raises_key_error(blobs: FileBlobs) -> None:
    assert not blobs.has(compute_cid(b"absent"))
    with pytest.raises(KeyError):
        blobs.get_path(compute_cid(b"absent"))


def test_cid_cannot_escape_the_directory(blobs: FileBlobs) -> None:
    with pytest.raises(KeyError):
        blobs.get_path(Cid("../" * 19 + "ab"))


@pytest.mark.slow
def test_a_file_is_put_in_constant_memory(tmp_path: Path) -> None:
    blobs = FileBlobs(tmp_path / "blobs", 10**8)
    big = tmp_path / "big"
    with big.open("wb") as file:
        file.truncate(50_000_000)
    assert blobs.get_path(blobs.put_file(big)).stat().st_size == 50_000_000


def test_oversized_blob_is_a_user_error(blobs: FileBlobs, tmp_path: Path) -> None:
    with pytest.raises(UserError, match="exceeds the blob size limit of 1000 bytes"):
        blobs.put(bytes(1001))
    (tmp_path / "big").write_bytes(bytes(1001))
    with pytest.raises(UserError, match="big"):
        blobs.put_file(tmp_path / "big")
    assert list_files(tmp_path / "blobs") == []


async def test_receives_content_that_matches_the_cid(blobs: FileBlobs) -> None:
    await blobs.receive(compute_cid(b"hello"), chunks([b"he", b"", b"llo"]))
    assert blobs.get_path(compute_cid(b"hello")).read_bytes() == b"hello"
    await blobs.receive(compute_cid(b"hello"), chunks([b"no matter: it is here"]))


@pytest.mark.parametrize("sent", [[b"hellO"], [b"hell"], [b"hello!"], []])
async def test_rejects_content_that_does_not_match_the_cid(blobs: FileBlobs, tmp_path: Path, sent: list[bytes]) -> None:
    with pytest.raises(BadMessage, match="do not hash"):
        await blobs.receive(compute_cid(b"hello"), chunks(sent))
    assert not blobs.has(compute_cid(b"hello"))
    assert list_files(tmp_path / "blobs") == []


async def test_stops_at_the_limit(blobs: FileBlobs, tmp_path: Path) -> None:
    chunks_read = 0

    async def endless() -> AsyncGenerator[bytes]:
        nonlocal chunks_read
        while True:
            chunks_read += 1
            yield bytes(100)

    async with aclosing(endless()) as sent:
        with pytest.raises(BadMessage, match="larger than 1000"):
            await blobs.receive(compute_cid(b"hello"), sent)
    assert chunks_read == 11
    assert list_files(tmp_path / "blobs") == []


async def test_a_broken_stream_leaves_nothing(blobs: FileBlobs, tmp_path: Path) -> None:
    async def breaking() -> AsyncGenerator[bytes]:
        yield b"he"
        raise ConnectionError

    with pytest.raises(ConnectionError):
        await blobs.receive(compute_cid(b"hello"), breaking())
    assert list_files(tmp_path / "blobs") == []


def test_leftovers_of_a_crash_are_removed_at_the_start(blobs: FileBlobs, tmp_path: Path) -> None:
    stored_cid = blobs.put(b"kept")
    (tmp_path / "blobs" / "incoming" / "tmpabc").write_bytes(b"half")
    again = FileBlobs(tmp_path / "blobs", 1000)
    assert list_files(tmp_path / "blobs") == [again.get_path(stored_cid)]


@pytest.mark.system
async def test_full_disk_is_reported_and_loses_nothing(tiny_disk: Path) -> None:
    blobs = FileBlobs(tiny_disk / "blobs", 10**6)
    stored_cid = blobs.put(b"kept")
    with pytest.raises(DiskFailed, match="the disk is full") as caught:
        blobs.put(os.urandom(200_000))
    assert caught.value.hint
    big = os.urandom(200_000)
    async with aclosing(chunks([big])) as sent:
        with pytest.raises(DiskFailed, match="the disk is full"):
            await blobs.receive(compute_cid(big), sent)
    assert list_files(tiny_disk) == [blobs.get_path(stored_cid)]
    assert blobs.get_path(blobs.put(b"small again")).read_bytes() == b"small again"


@pytest.mark.system
def test_blobs_reserve_space_for_the_store(tiny_disk: Path) -> None:
    blobs = FileBlobs(tiny_disk / "blobs", 10**6)
    with pytest.raises(DiskFailed, match="the disk is full"):
        list(map(blobs.put, map(os.urandom, [1000] * 64)))
    (tiny_disk / "store").write_bytes(bytes(4096))


@pytest.mark.system
def test_read_only_disk_is_reported(tiny_disk: Path) -> None:
    blobs = FileBlobs(tiny_disk / "blobs", 10**6)
    stored_cid = blobs.put(b"kept")
    subprocess.run(["mount", "-o", "remount,ro", str(tiny_disk)], check=True)
    with pytest.raises(DiskFailed, match="read-only"):
        blobs.put(b"more")
    assert blobs.get_path(stored_cid).read_bytes() == b"kept"


async def test_large_blob_is_received_under_its_current_and_legacy_cid(tmp_path: Path) -> None:
    blobs = FileBlobs(tmp_path / "blobs", 10**6)
    large = os.urandom(600_000)
    for name in (compute_file_cid(large), compute_cid(large)):
        await blobs.receive(name, chunks([large[:300_000], large[300_000:]]))
        assert blobs.get_path(name).read_bytes() == large
    assert blobs.put(large) == compute_file_cid(large) != compute_cid(large)


async def test_add_returns_the_cid_of_a_stream(blobs: FileBlobs, tmp_path: Path) -> None:
    cid = await blobs.add(chunks([b"he", b"llo"]))
    assert cid == compute_cid(b"hello")
    assert await blobs.add(chunks([b"hello"])) == cid
    assert list_files(tmp_path / "blobs") == [blobs.get_path(cid)]
    async with aclosing(chunks([bytes(1001)])) as sent:
        with pytest.raises(BadMessage, match="larger than 1000"):
            await blobs.add(sent)


async def test_adopted_file_is_hard_linked(blobs: FileBlobs, tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_bytes(b"a line\n")
    cid = await blobs.adopt(log)
    assert cid == compute_cid(b"a line\n")
    assert blobs.get_path(cid).samefile(log)
    again = tmp_path / "b.log"
    again.write_bytes(b"a line\n")
    assert await blobs.adopt(again) == cid
    log.unlink()
    assert blobs.get_path(cid).read_bytes() == b"a line\n"
    assert list_files(tmp_path / "blobs") == [blobs.get_path(cid)]


@pytest.mark.system
async def test_a_file_on_another_disk_is_copied(tiny_disk: Path, tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_bytes(b"a line\n")
    blobs = FileBlobs(tiny_disk / "blobs", 1000)
    assert blobs.get_path(await blobs.adopt(log)).read_bytes() == b"a line\n"


async def test_oversized_file_is_not_adopted(blobs: FileBlobs, tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_bytes(bytes(1001))
    with pytest.raises(UserError, match="exceeds the blob size limit of 1000 bytes"):
        await blobs.adopt(log)
    assert not list_files(tmp_path / "blobs")
