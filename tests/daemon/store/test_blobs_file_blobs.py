"""Blobs on a real disk: whole or absent, whatever happens."""

import hashlib
import os
import subprocess
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from pathlib import Path

import pytest

from coterie.store.blobs import FileBlobs
from coterie.system.disk import DiskFailed
from coterie_protocols.encoding import Cid, blob_cid_from_digest, blob_cid_from_text_untrusted
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.formats.unixfs import compute_file_cid


async def chunks(parts: Iterable[bytes]) -> AsyncGenerator[bytes]:
    for part in parts:
        yield part


def cid_of(data: bytes) -> Cid:
    return blob_cid_from_digest(hashlib.sha256(data).digest())


def files_below(folder: Path) -> list[Path]:
    return [path for path in folder.rglob("*") if path.is_file()]


@pytest.fixture
def blobs(tmp_path: Path) -> FileBlobs:
    return FileBlobs(tmp_path / "blobs", 1000)


def test_what_is_put_is_there_under_its_cid(blobs: FileBlobs, tmp_path: Path) -> None:
    cid = blobs.put(b"hello")
    assert cid == cid_of(b"hello") == blob_cid_from_text_untrusted(cid)
    assert blobs.has(cid)
    assert blobs.get_path(cid).read_bytes() == b"hello"
    assert blobs.get_path(cid).relative_to(tmp_path / "blobs").parts == (cid[-2:], cid)
    assert blobs.put(b"hello") == cid
    assert files_below(tmp_path / "blobs") == [blobs.get_path(cid)]


def test_what_is_not_there_is_a_key_error(blobs: FileBlobs) -> None:
    assert not blobs.has(cid_of(b"absent"))
    with pytest.raises(KeyError):
        blobs.get_path(cid_of(b"absent"))


def test_no_cid_can_name_another_path(blobs: FileBlobs) -> None:
    with pytest.raises(KeyError):
        blobs.get_path(Cid("../" * 19 + "ab"))


def test_a_file_is_put_in_constant_memory(tmp_path: Path) -> None:
    blobs = FileBlobs(tmp_path / "blobs", 10**8)
    big = tmp_path / "big"
    with big.open("wb") as file:
        file.truncate(50_000_000)
    assert blobs.get_path(blobs.put_file(big)).stat().st_size == 50_000_000


def test_too_large_is_the_users_fault(blobs: FileBlobs, tmp_path: Path) -> None:
    with pytest.raises(UserError, match="larger than 1000 bytes"):
        blobs.put(bytes(1001))
    (tmp_path / "big").write_bytes(bytes(1001))
    with pytest.raises(UserError, match="big"):
        blobs.put_file(tmp_path / "big")
    assert files_below(tmp_path / "blobs") == []


async def test_receives_what_hashes_to_the_cid(blobs: FileBlobs) -> None:
    await blobs.receive(cid_of(b"hello"), chunks([b"he", b"", b"llo"]))
    assert blobs.get_path(cid_of(b"hello")).read_bytes() == b"hello"
    await blobs.receive(cid_of(b"hello"), chunks([b"no matter: it is here"]))


@pytest.mark.parametrize("sent", [[b"hellO"], [b"hell"], [b"hello!"], []])
async def test_refuses_what_does_not(blobs: FileBlobs, tmp_path: Path, sent: list[bytes]) -> None:
    with pytest.raises(BadMessage, match="do not hash"):
        await blobs.receive(cid_of(b"hello"), chunks(sent))
    assert not blobs.has(cid_of(b"hello"))
    assert files_below(tmp_path / "blobs") == []


async def test_stops_at_the_limit(blobs: FileBlobs, tmp_path: Path) -> None:
    taken = 0

    async def endless() -> AsyncGenerator[bytes]:
        nonlocal taken
        while True:
            taken += 1
            yield bytes(100)

    async with aclosing(endless()) as sent:
        with pytest.raises(BadMessage, match="larger than 1000"):
            await blobs.receive(cid_of(b"hello"), sent)
    assert taken == 11
    assert files_below(tmp_path / "blobs") == []


async def test_a_broken_stream_leaves_nothing(blobs: FileBlobs, tmp_path: Path) -> None:
    async def breaking() -> AsyncGenerator[bytes]:
        yield b"he"
        raise ConnectionError

    with pytest.raises(ConnectionError):
        await blobs.receive(cid_of(b"hello"), breaking())
    assert files_below(tmp_path / "blobs") == []


def test_leftovers_of_a_crash_are_removed_at_the_start(blobs: FileBlobs, tmp_path: Path) -> None:
    kept = blobs.put(b"kept")
    (tmp_path / "blobs" / "incoming" / "tmpabc").write_bytes(b"half")
    again = FileBlobs(tmp_path / "blobs", 1000)
    assert files_below(tmp_path / "blobs") == [again.get_path(kept)]


async def test_a_full_disk_says_so_and_nothing_is_lost(tiny_disk: Path) -> None:
    blobs = FileBlobs(tiny_disk / "blobs", 10**6)
    kept = blobs.put(b"kept")
    with pytest.raises(DiskFailed, match="the disk is full") as caught:
        blobs.put(os.urandom(200_000))
    assert caught.value.hint
    big = os.urandom(200_000)
    async with aclosing(chunks([big])) as sent:
        with pytest.raises(DiskFailed, match="the disk is full"):
            await blobs.receive(cid_of(big), sent)
    assert files_below(tiny_disk) == [blobs.get_path(kept)]
    assert blobs.get_path(blobs.put(b"small again")).read_bytes() == b"small again"


def test_blobs_and_logs_leave_room_for_the_store(tiny_disk: Path) -> None:
    blobs = FileBlobs(tiny_disk / "blobs", 10**6)
    with pytest.raises(DiskFailed, match="the disk is full"):
        list(map(blobs.put, map(os.urandom, [1000] * 64)))
    (tiny_disk / "store").write_bytes(bytes(4096))


def test_a_read_only_disk_says_so(tiny_disk: Path) -> None:
    blobs = FileBlobs(tiny_disk / "blobs", 10**6)
    kept = blobs.put(b"kept")
    subprocess.run(["mount", "-o", "remount,ro", str(tiny_disk)], check=True)
    with pytest.raises(DiskFailed, match="read-only"):
        blobs.put(b"more")
    assert blobs.get_path(kept).read_bytes() == b"kept"


async def test_a_large_blob_is_received_under_its_name_and_under_the_one_that_older_events_have(tmp_path: Path) -> None:
    blobs = FileBlobs(tmp_path / "blobs", 10**6)
    large = os.urandom(600_000)
    for name in (compute_file_cid(large), cid_of(large)):
        await blobs.receive(name, chunks([large[:300_000], large[300_000:]]))
        assert blobs.get_path(name).read_bytes() == large
    assert blobs.put(large) == compute_file_cid(large) != cid_of(large)


async def test_what_arrives_is_named(blobs: FileBlobs, tmp_path: Path) -> None:
    cid = await blobs.add(chunks([b"he", b"llo"]))
    assert cid == cid_of(b"hello")
    assert await blobs.add(chunks([b"hello"])) == cid
    assert files_below(tmp_path / "blobs") == [blobs.get_path(cid)]
    async with aclosing(chunks([bytes(1001)])) as sent:
        with pytest.raises(BadMessage, match="larger than 1000"):
            await blobs.add(sent)


async def test_a_file_that_never_changes_again_lies_on_the_disk_once(blobs: FileBlobs, tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_bytes(b"a line\n")
    cid = await blobs.adopt(log)
    assert cid == cid_of(b"a line\n")
    assert blobs.get_path(cid).samefile(log)
    again = tmp_path / "b.log"
    again.write_bytes(b"a line\n")
    assert await blobs.adopt(again) == cid
    log.unlink()
    assert blobs.get_path(cid).read_bytes() == b"a line\n"
    assert files_below(tmp_path / "blobs") == [blobs.get_path(cid)]


async def test_a_file_on_another_disk_is_copied(tiny_disk: Path, tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_bytes(b"a line\n")
    blobs = FileBlobs(tiny_disk / "blobs", 1000)
    assert blobs.get_path(await blobs.adopt(log)).read_bytes() == b"a line\n"


async def test_a_file_that_is_too_large_is_not_kept(blobs: FileBlobs, tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_bytes(bytes(1001))
    with pytest.raises(UserError, match="larger than 1000 bytes"):
        await blobs.adopt(log)
    assert not files_below(tmp_path / "blobs")
