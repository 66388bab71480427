"""Tests the conversion between a directory and blocks, and the transfer of those blocks."""

import mmap
import os
import stat
import struct
import subprocess
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest
import trio
import trio.testing

from coterie.features.exec.seed import pack_seed, unpack_seed
from coterie.features.state import snapshots
from coterie.features.state.blocks import Block, TreeBuilder, decode_block_untrusted, iter_items_untrusted
from coterie.features.state.database import DamagedState, StateDatabase
from coterie.features.state.snapshots import Snapshot, StateDirectory
from coterie.features.state.transfer import Channel, TreeReceiver, send_tree
from coterie_protocols.errors import BadMessage, UserError


class Site:
    """A job's directory and its machine's database."""

    def __init__(self, top: Path) -> None:
        self.path = top / "job" / "data"
        self.path.mkdir(parents=True)
        self.directory = StateDirectory(top / "job", ("data",))
        self.database = StateDatabase(top / "state.db")

    def save(self) -> Snapshot:
        with closing(self.database):
            snapshot = self.directory.take_snapshot(lambda _: False, self.database)
            self.database.replace_save("run", bytes.fromhex(snapshot.root), b"")
        return snapshot

    def restore(self, snapshot: Snapshot) -> None:
        with closing(self.database):
            self.directory.restore(snapshot, self.database)

    async def copy_to(self, other: "Site", snapshot: Snapshot) -> int:
        near, far = map(Channel, trio.testing.memory_stream_pair())
        with closing(self.database), closing(other.database):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(TreeReceiver(far, other.database).receive, snapshot.root)
                size = await send_tree(near, self.database)
            other.database.replace_save("run", bytes.fromhex(snapshot.root), b"")
        return size

    def describe(self) -> dict:
        return {path.relative_to(self.path): describe_entry(path) for path in (self.path, *self.path.rglob("*"))}


def describe_entry(path: Path):
    if path.is_symlink():
        return path.readlink()
    status = path.stat()
    return status.st_mode if path.is_dir() else (status.st_mode, status.st_mtime_ns, path.read_bytes())


@pytest.fixture
def site(tmp_path) -> Site:
    return Site(tmp_path / "one")


@pytest.fixture
def other(tmp_path) -> Site:
    return Site(tmp_path / "two")


@pytest.mark.parametrize("seed", range(3))
async def test_another_machine_restores_exactly_each_version(site, other, seed: int) -> None:
    chance = Random(seed)
    for _ in range(6):
        for _ in range(8):
            path = site.path / chance.choice(("", "a", "a/b c")) / chance.choice(("x", "-\n", "é", "\udcff"))
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)
            match chance.randrange(4):
                case 0:
                    path.symlink_to("/missing")
                case 1 | 2:
                    path.write_bytes(chance.randbytes(chance.choice((0, 1, 16_384))) * chance.choice((1, 3, 150)))
                    path.chmod(chance.choice((0o400, 0o644, 0o755)))
        snapshot = site.save()
        await site.copy_to(other, snapshot)
        (other.path / "stale").touch()
        other.restore(snapshot)
        assert other.describe() == site.describe()
        assert other.save() == snapshot


@pytest.mark.parametrize("files", [1, 2000])
async def test_a_change_of_one_percent_moves_and_stores_at_most_five(site, other, files: int) -> None:
    chance = Random(0)
    size = 4_000_000
    for number in range(files):
        (site.path / str(number)).write_bytes(chance.randbytes(size // files))
        os.utime(site.path / str(number), (0, 0))
    await site.copy_to(other, site.save())
    stored = other.database.path.stat().st_size
    changed = range(0, files, 100)
    for number in changed:
        with (site.path / str(number)).open("ab") as file:
            file.write(chance.randbytes(size // 100 // len(changed)))
        os.utime(site.path / str(number), (1, 1))
    assert await site.copy_to(other, site.save()) < size * 0.05
    assert other.database.path.stat().st_size - stored < size * 0.05


def test_a_replaced_save_is_freed(site) -> None:
    (site.path / "file").write_bytes(Random(0).randbytes(2_000_000))
    site.save()
    (site.path / "file").write_text("small")
    site.save()
    assert site.database.path.stat().st_size < 100_000


def test_an_unchanged_file_is_not_read_again(site, monkeypatch) -> None:
    if subprocess.check_output(["stat", "-fc", "%T", site.path]) == b"tmpfs\n":
        site.directory = replace(site.directory, may_be_mapped=False)
    monkeypatch.setattr(snapshots, "TICK_NS", 0)
    (site.path / "file").write_text("text")
    snapshot = site.save()
    monkeypatch.setattr(os, "pread", None)
    assert site.save() == snapshot
    site.restore(snapshot)
    assert site.save() == snapshot


def test_a_change_that_keeps_the_size_and_the_time_is_saved(site) -> None:
    roots = set()
    for number in range(10):
        (site.path / "file").write_text(str(number))
        os.utime(site.path / "file", (0, 0))
        roots.add(site.save().root)
    assert len(roots) == 10


def test_links_are_not_followed_and_pipes_are_left_out(site, other) -> None:
    (other.path / "key").write_text("private")
    (site.path / "file").symlink_to(other.path / "key")
    (site.path / "directory").symlink_to(other.path)
    os.mkfifo(site.path / "pipe")
    snapshot = site.save()
    assert snapshot.files == 0
    site.path.rename(site.path.with_name("moved"))
    site.path.symlink_to(other.path)
    with pytest.raises(NotADirectoryError):
        site.save()
    with pytest.raises(NotADirectoryError):
        site.restore(snapshot)
    assert os.listdir(other.path) == ["key"]


@pytest.mark.parametrize("path", [b"../x", b"/x", b"", b"a//b", b"x\0", b"link/x", b"link"])
def test_a_forged_tree_writes_nothing(site, other, path: bytes) -> None:
    put = site.database.put
    content = put(Block(os.fsencode(other.path)))
    entries = ((stat.S_IFLNK, b"link"), (stat.S_IFREG, path))
    links = tuple(put(Block(struct.pack(">HQ", mode, 0) + name, (content,))) for mode, name in entries)
    with pytest.raises((BadMessage, OSError)):
        site.restore(Snapshot(put(Block(links=links)).hex(), 1, 1))
    assert os.listdir(other.path) == []
    assert os.listdir(site.path) == []


def test_an_oversized_state_is_refused_and_the_previous_save_stays(site, monkeypatch) -> None:
    monkeypatch.setattr(snapshots, "STATE_BYTES_MAX", 10 * 1024)
    (site.path / "file").write_text("first")
    snapshot = site.save()
    (site.path / "file").write_bytes(bytes(snapshots.STATE_BYTES_MAX + 1))
    with pytest.raises(UserError, match="larger than 10 KiB"):
        site.save()
    site.restore(snapshot)
    assert (site.path / "file").read_text() == "first"


def test_a_damaged_copy_is_noticed_and_deleted(site) -> None:
    (site.path / "file").write_text("original")
    snapshot = site.save()
    file = site.database.path
    file.write_bytes(file.read_bytes().replace(b"original", b"modified"))
    with pytest.raises(DamagedState):
        site.restore(snapshot)
    assert not file.exists()


@pytest.mark.parametrize("count", [0, 1, 2, 129, 3000])
def test_a_tree_keeps_its_items_in_order(site, count: int) -> None:
    items = [Block(b"%d" % number) for number in range(count)]
    with closing(site.database) as database:
        tree = TreeBuilder(database.put)
        for item in items:
            tree.add(database.put(item))
        assert list(iter_items_untrusted(database.get, tree.finish())) == items


def test_any_bytes_are_a_block_or_are_rejected() -> None:
    chance = Random(0)
    for _ in range(2000):
        encoded = chance.randbytes(chance.choice((0, 1, 33, 4000, 20_000)))
        with suppress(BadMessage):
            assert decode_block_untrusted(encoded).encode() == encoded


@pytest.mark.parametrize("create", [Path.touch, Path.mkdir, lambda path: path.symlink_to("x")])
async def test_the_top_directory_keeps_its_mode(site, other, create) -> None:
    create(site.path / "first")
    for mode in (0o700, 0o750, 0o755):
        site.path.chmod(mode)
        snapshot = site.save()
        await site.copy_to(other, snapshot)
        other.restore(snapshot)
        assert other.describe() == site.describe()


def write_sparse(path: Path, size: int, offsets: list[int]) -> None:
    with path.open("wb") as file:
        for offset in offsets:
            os.pwrite(file.fileno(), b"data", offset)
        file.truncate(size)


@pytest.mark.parametrize("offsets", [[], [0], [16_382, 2**35 + 5000], [2**40 - 4]])
async def test_a_sparse_file_counts_and_travels_by_its_data(site, other, offsets: list[int]) -> None:
    write_sparse(site.path / "file", 2**40, offsets)
    snapshot = site.save()
    assert snapshot.size < 100_000
    assert await site.copy_to(other, snapshot) < 500_000
    other.restore(snapshot)
    status = (other.path / "file").stat()
    assert status.st_size == 2**40
    assert status.st_blocks < 1000
    with (other.path / "file").open("rb") as file:
        assert [os.pread(file.fileno(), 4, offset) for offset in offsets] == [b"data"] * len(offsets)
    assert other.save() == snapshot


def test_holes_of_any_shape_keep_the_content(site) -> None:
    chance = Random(0)
    for number in range(40):
        size = chance.randrange(1, 150) * 4096 + chance.choice((-1, 0, 1))
        write_sparse(site.path / str(number), size, chance.sample(range(size), chance.randrange(6)))
    before = site.describe()
    site.restore(site.save())
    assert site.describe() == before


@pytest.fixture
def site_on_tmpfs():
    with TemporaryDirectory(dir="/dev/shm") as top:
        yield Site(Path(top))


def test_a_write_through_a_closed_map_is_saved_on_tmpfs(site_on_tmpfs) -> None:
    site = site_on_tmpfs
    (site.path / "file").write_text("1")
    site.restore(site.save())
    with (site.path / "file").open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[0] += 1
    site.restore(site.save())
    assert (site.path / "file").read_text() == "2"


def test_files_that_are_never_mapped_are_not_read_again_on_tmpfs(site_on_tmpfs, monkeypatch) -> None:
    site = site_on_tmpfs
    site.directory = replace(site.directory, may_be_mapped=False)
    (site.path / "file").write_text("1")
    snapshot = site.save()
    site.restore(snapshot)
    monkeypatch.setattr(os, "pread", None)
    with closing(site.database):
        assert site.directory.take_snapshot(lambda _: True, site.database) == snapshot


@pytest.mark.parametrize("exists", [True, False])
def test_a_seed_is_the_directory_as_it_is(site, other, tmp_path, exists: bool) -> None:
    (site.path / "clone" / ".git").mkdir(parents=True)
    (site.path / "link").symlink_to("clone")
    write_sparse(site.path / "\udcff", 1_000_000, [5])
    site.path.chmod(0o700)
    if not exists:
        os.removedirs(other.path)
    pack_seed(site.path, tmp_path / "seed.zip")
    unpack_seed(tmp_path / "seed.zip", other.path)
    assert other.describe() == site.describe()
    assert os.listdir(other.path.parent) == ["data"]
    assert (tmp_path / "seed.zip").stat().st_size < 100_000


def test_an_oversized_seed_is_refused_before_it_is_read(site, tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(snapshots, "STATE_BYTES_MAX", 5)
    monkeypatch.setattr(os, "pread", None)
    for name in "ab":
        (site.path / name).write_text("text")
    with pytest.raises(UserError, match="larger than"):
        pack_seed(site.path, tmp_path / "seed.zip")
