"""Tests the extraction of caches that are large enough to be extracted while they are still being checked."""

import gzip
import io
import os
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from coterie.actions.runner.job_helpers.files import cache
from coterie.actions.runner.job_helpers.files.tar_program import TarMember, list_members
from coterie_protocols.errors import UserError

CONTENT = bytes(1024 * 1024)
NAMES = [f"store/{number}" for number in range(12)]


@pytest.fixture
def workspace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "workspace").mkdir()
    monkeypatch.chdir(tmp_path / "workspace")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    return tmp_path / "workspace"


def make_archive(*names: str, trailer: bytes = b"") -> bytes:
    data = io.BytesIO()
    with tarfile.open(fileobj=data, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for name in names:
            info = tarfile.TarInfo(name)
            info.size, info.mtime = len(CONTENT), 1.5  # a fractional time needs an extended header
            tar.addfile(info, io.BytesIO(CONTENT))
    return gzip.compress(data.getvalue() + trailer, 1)


def unpack(archive: bytes) -> None:
    Path("../archive").write_bytes(archive)
    cache.unpack("../archive", "gzip", "store")


def test_new_files_are_extracted_during_the_checks(workspace: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    extracted_early = list[str]()

    def list_and_observe(archive: str, compression: str) -> Iterator[TarMember]:
        for member in list_members(archive, compression):
            assert not os.path.exists(member.name)
            yield member
        extracted_early.extend(os.listdir("store"))

    monkeypatch.setattr(cache, "list_members", list_and_observe)
    unpack(make_archive(*NAMES))
    assert len(extracted_early) >= len(NAMES) // 2
    assert all((workspace / name).read_bytes() == CONTENT for name in NAMES)


@pytest.mark.slow
def test_rejected_archive_leaves_no_files(workspace: Path) -> None:
    with pytest.raises(UserError, match="'outside' is outside the cache's paths"):
        unpack(make_archive(*NAMES, "outside", *NAMES))
    assert not os.listdir(workspace)


@pytest.mark.slow
@pytest.mark.parametrize("existing", [NAMES[0], NAMES[6]])
def test_rejected_archive_overwrites_nothing(workspace: Path, existing: str) -> None:
    (workspace / "store").mkdir()
    (workspace / existing).write_text("mine")
    with pytest.raises(UserError, match="outside the cache's paths"):
        unpack(make_archive(*NAMES, "outside"))
    assert [(path, path.read_text()) for path in workspace.glob("*/*")] == [(workspace / existing, "mine")]
    unpack(make_archive(*NAMES))
    assert all((workspace / name).read_bytes() == CONTENT for name in NAMES)


def test_truncated_archive_leaves_no_files(workspace: Path) -> None:
    archive = make_archive(*NAMES)
    with pytest.raises(UserError, match="Tar failed"):
        unpack(archive[: len(archive) * 9 // 10])
    assert not os.listdir(workspace)


def test_data_after_the_end_marker_is_ignored(workspace: Path) -> None:
    unpack(make_archive(NAMES[0], trailer=gzip.decompress(make_archive(*["outside"] * 6))))
    assert os.listdir(workspace) == ["store"]


@pytest.mark.parametrize(
    ("link", "name", "kind"),
    [
        ("...", ".../../file", tarfile.REGTYPE),
        ("link", "link/.", tarfile.DIRTYPE),
        ("link", "link/./", tarfile.DIRTYPE),
    ],
)
def test_dots_in_a_name_do_not_lead_through_a_link(workspace: Path, link: str, name: str, kind: bytes) -> None:
    (target := workspace.parent / "outside/target").mkdir(0o700, parents=True)
    symlink, member = tarfile.TarInfo(link), tarfile.TarInfo(name)
    symlink.type, symlink.linkname, member.type, member.mode = tarfile.SYMTYPE, str(target), kind, 0o755
    with tarfile.open("../archive", "w:gz") as tar:
        tar.addfile(symlink)
        tar.addfile(member)
    with suppress(UserError):
        cache.unpack("../archive", "gzip", ".")
    assert (os.listdir(target.parent), target.stat().st_mode & 0o777) == (["target"], 0o700)
    assert not os.listdir(workspace)


def restore(patterns: str, *members: str) -> None:
    """Restore members that are written as `FILE`, `DIRECTORY/`, `SYMLINK -> TARGET` or `HARD_LINK = TARGET`."""
    with tarfile.open("../archive", "w:gz") as tar:
        for member in members:
            name, _, arrow_and_target = member.partition(" ")
            arrow, _, target = arrow_and_target.partition(" ")
            info = tarfile.TarInfo(name)
            kinds = {"->": tarfile.SYMTYPE, "=": tarfile.LNKTYPE}
            info.type = kinds.get(arrow, tarfile.DIRTYPE if name.endswith("/") else tarfile.REGTYPE)
            info.linkname, info.mode = target, 0o755
            tar.addfile(info)
    cache.unpack("../archive", "gzip", patterns)


@pytest.fixture
def outside(workspace: Path) -> Path:
    """A directory outside the workspace, which has links of all kinds."""
    (outside := workspace.parent / "outside").mkdir(0o700)
    (outside / "kept").write_text("mine")
    (workspace / "store/real").mkdir(parents=True)
    links = {"store/out": "../../outside", "store/in": "real", "store/chain": "in/../out", "store/loop": "loop"}
    for name, target in {**links, "alias": "store", "mounted": outside}.items():
        (workspace / name).symlink_to(target)
    return outside


@pytest.mark.parametrize(
    ("patterns", "members"),
    [
        ("store", ["store/out/x"]),
        ("store", ["store/out/new/x"]),
        ("store", ["store/out/./"]),
        ("store", ["store/chain/kept"]),
        ("store", ["store/loop/x"]),
        ("store", ["store/x = store/out/kept"]),
        ("store/*", ["store/out/x"]),
        ("store", ["store/real/new -> ../../../outside", "store/in/new/x"]),
        ("store", ["store/in/x", "store/real -> ../../outside", "store/in/y"]),
        ("store", ["store/in/x", "store/in/", "store/in/y"]),
        ("store\nalias", ["store/new -> ../../outside", "alias/new/x"]),
    ],
)
def test_existing_links_do_not_lead_out_of_the_cached_paths(outside: Path, patterns: str, members: list[str]) -> None:
    with pytest.raises(UserError, match="cache member"):
        restore(patterns, *members)
    assert [(file.name, file.read_text(), file.stat().st_nlink) for file in outside.iterdir()] == [("kept", "mine", 1)]
    assert outside.stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize(
    ("patterns", "members", "created"),
    [
        ("mounted/deps", ["mounted/deps/", "mounted/deps/a/", "mounted/deps/a/x"], "../outside/deps/a/x"),
        ("*/deps", ["mounted/deps/", "mounted/deps/x"], "../outside/deps/x"),
        ("mounted", ["mounted/x"], "../outside/x"),
        ("store", ["store/in/x"], "store/real/x"),
        ("store", ["store/", "store/out/", "store/out/kept/", "store/out/kept/x"], "store/out/kept/x"),
        ("store", ["store/", "store/out -> real", "store/real/", "store/real/x"], "store/out/x"),
        ("store\nalias", ["store/out/", "store/out/x", "alias/out/y"], "store/out/y"),
        (".", ["./", "./store/", "./store/x"], "store/x"),
    ],
)
def test_ordinary_caches_are_restored_among_links(
    outside: Path, patterns: str, members: list[str], created: str
) -> None:
    restore(patterns, *members)
    assert (os.path.isfile(created), (outside / "kept").read_text()) == (True, "mine")


def test_the_members_of_a_spare_are_located_by_their_real_paths(workspace: Path, outside: Path) -> None:
    """Paths that overlap only through a link must not look disjoint."""
    paths = cache.locate_members(["store/", "alias/new/x"], "store\nalias/new/x")
    assert paths == [str(workspace / "store"), str(workspace / "store/new/x")]
