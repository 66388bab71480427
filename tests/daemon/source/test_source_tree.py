"""Tests that source archives are deterministic and cannot write outside their destination."""

import io
import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from coterie.source import tree
from coterie.source.extraction import unpack_source
from coterie.source.git.git_command import find_source_root
from coterie.source.tree import pack_source
from coterie_protocols.errors import BadMessage, UserError


def git(directory: Path, *arguments: str) -> None:
    subprocess.run(
        ["git", "-c", "user.name=me", "-c", "user.email=me@example.org", "-C", str(directory), *arguments],
        check=True,
        capture_output=True,
    )


def make_tree(root: Path) -> None:
    (root / "src" / "deep").mkdir(parents=True)
    (root / "README").write_text("hello")
    (root / "src" / "deep" / "ümläut \n name").write_text("x")
    (root / "run.sh").write_text("#!/bin/sh\n")
    (root / "run.sh").chmod(0o755)
    (root / "src" / "link").symlink_to("../README")
    (root / "dangling").symlink_to("nowhere")


def list_files(directory: Path) -> list[str]:
    return sorted(path.relative_to(directory).as_posix() for path in directory.rglob("*") if not path.is_dir())


def test_tree_survives_a_round_trip(tmp_path: Path) -> None:
    root, dest = tmp_path / "root", tmp_path / "dest"
    root.mkdir()
    make_tree(root)
    (root / "src" / ("long" * 60)).write_text("long name")
    packed = pack_source(root, tmp_path / "out.tar")
    assert (len(packed.names), packed.skipped) == (6, ())
    assert unpack_source(tmp_path / "out.tar", dest) == 6
    assert list_files(dest) == list_files(root)
    assert (dest / "run.sh").stat().st_mode & 0o777 == 0o755
    assert os.readlink(dest / "src" / "link") == "../README"
    assert (dest / "src" / "deep" / "ümläut \n name").read_text() == "x"


def test_non_utf8_names_survive_a_round_trip(tmp_path: Path) -> None:
    root, dest = tmp_path / "root", tmp_path / "dest"
    root.mkdir()
    name = os.fsdecode(b"\xff\xfe.txt")
    (root / name).write_text("x")
    pack_source(root, tmp_path / "out.tar")
    unpack_source(tmp_path / "out.tar", dest)
    assert os.listdir(os.fsencode(dest)) == [b"\xff\xfe.txt"]


def test_packing_is_deterministic(tmp_path: Path) -> None:
    for name in ("one", "two"):
        (tmp_path / name).mkdir()
        make_tree(tmp_path / name)
        os.utime(tmp_path / name / "README", (1, len(name) + ord(name[0])))
        pack_source(tmp_path / name, tmp_path / f"{name}.tar")
    assert (tmp_path / "one.tar").read_bytes() == (tmp_path / "two.tar").read_bytes()


def test_the_archive_has_the_bytes_that_tarfile_writes(tmp_path: Path) -> None:
    sizes = {"a": 0, "b" * 100: 512, "c" * 101: 1, "d": 2 * 1024**2 + 1, "ü": 513}
    (root := tmp_path / "root").mkdir()
    with tarfile.open(tmp_path / "expected.tar", "w", format=tarfile.PAX_FORMAT) as tar:
        for name, size in sizes.items():
            info, content = make_entry(name, data=os.urandom(size))
            (root / name).write_bytes(content)
            (root / name).chmod(info.mode)
            tar.addfile(info, io.BytesIO(content))
    pack_source(root, tmp_path / "out.tar")
    assert (tmp_path / "out.tar").read_bytes() == (tmp_path / "expected.tar").read_bytes()


def test_git_ignored_files_are_excluded(tmp_path: Path) -> None:
    root, dest = tmp_path / "root", tmp_path / "dest"
    (root / ".github" / "workflows").mkdir(parents=True)
    make_tree(root)
    (root / ".gitignore").write_text("*.log\n")
    (root / "noise.log").write_text("ignored")
    (root / ".github" / "workflows" / "ci.yml").write_text("on: push")
    (root / "gone").write_text("tracked, then removed")
    git(root, "init", "-q")
    git(root, "add", "README", "gone")
    git(root, "commit", "-qm", "one")
    (root / "gone").unlink()
    (root / "README").write_text("changed, not committed")
    assert find_source_root(root / ".github" / "workflows" / "ci.yml") == root.resolve()
    pack_source(root, tmp_path / "out.tar")
    unpack_source(tmp_path / "out.tar", dest)
    assert set(list_files(dest)) == {*list_files(root)} - {
        "noise.log",
        *(n for n in list_files(root) if n.startswith(".git/")),
    }
    assert (dest / "README").read_text() == "changed, not committed"


def test_modes_come_from_the_index_if_file_mode_is_off(tmp_path: Path) -> None:
    root = tmp_path / "root"
    root.mkdir()
    git(root, "init", "-q")
    git(root, "config", "core.fileMode", "false")
    for name, mode in (("run.sh", 0o644), ("notes", 0o755)):
        (root / name).write_text("")
        (root / name).chmod(mode)
        git(root, "add", name)
    git(root, "update-index", "--chmod=+x", "run.sh")
    pack_source(root, tmp_path / "out.tar")
    unpack_source(tmp_path / "out.tar", tmp_path / "dest")
    assert [(tmp_path / "dest" / name).stat().st_mode & 0o777 for name in ("run.sh", "notes")] == [0o755, 0o644]


def test_submodules_are_included(tmp_path: Path) -> None:
    root, module = tmp_path / "root", tmp_path / "module"
    for directory in (root, module):
        directory.mkdir()
        git(directory, "init", "-q")
        (directory / "file").write_text("x")
        git(directory, "add", "file")
        git(directory, "commit", "-qm", "one")
    git(root, "-c", "protocol.file.allow=always", "submodule", "add", str(module), "sub")
    pack_source(root, tmp_path / "out.tar")
    unpack_source(tmp_path / "out.tar", tmp_path / "dest")
    assert list_files(tmp_path / "dest") == [".gitmodules", "file", "sub/file"]


def test_finds_the_source_root_outside_git(tmp_path: Path) -> None:
    (tmp_path / "ci.yml").write_text("on: push")
    assert find_source_root(tmp_path / "ci.yml") == tmp_path.resolve()
    directory = tmp_path / ".github" / "workflows"
    directory.mkdir(parents=True)
    assert find_source_root(directory / "ci.yml") == tmp_path.resolve()


def test_virtual_environments_are_excluded_outside_git(tmp_path: Path) -> None:
    root = tmp_path / "root"
    for name in ("flow.py", ".venv/pyvenv.cfg", ".venv/bin/python", "lib/venv/notes.py"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()
    packed = pack_source(root, tmp_path / "out.tar")
    unpack_source(tmp_path / "out.tar", tmp_path / "dest")
    assert list_files(tmp_path / "dest") == ["flow.py", "lib/venv/notes.py"]
    assert packed.skipped == (".venv",)


def test_unreadable_work_tree_is_rejected(tmp_path: Path) -> None:
    (tmp_path / ".git").mkdir()
    (tmp_path / "secret").write_text("ignored by a .gitignore that cannot be evaluated")
    with pytest.raises(UserError, match="cannot read the git work tree"):
        pack_source(tmp_path, tmp_path / "out.tar")


def test_escaping_symlinks_and_special_files_are_skipped(tmp_path: Path) -> None:
    root = tmp_path / "root"
    (root / "d").mkdir(parents=True)
    (root / "absolute").symlink_to("/etc/passwd")
    (root / "up").symlink_to("../x")
    (root / "d" / "round").symlink_to("self/../../..")
    os.mkfifo(root / "pipe")
    (root / "fine").write_text("x")
    packed = pack_source(root, tmp_path / "out.tar")
    assert packed.skipped == ("absolute", "d/round", "pipe", "up")
    assert len(packed.names) == 1


@pytest.mark.parametrize("step", ["_build_tar_info", "_add"])
def test_file_deleted_during_packing_is_omitted(tmp_path: Path, step: str, monkeypatch: pytest.MonkeyPatch) -> None:
    root, dest = tmp_path / "root", tmp_path / "dest"
    make_tree(root)
    real = getattr(tree, step)

    def removed_first(*arguments: object) -> object:
        (root / "README").unlink(missing_ok=True)
        return real(*arguments)

    monkeypatch.setattr(tree, step, removed_first)
    packed = pack_source(root, tmp_path / "tree.tar")
    unpack_source(tmp_path / "tree.tar", dest)
    assert (len(packed.names), packed.skipped) == (4, ())
    assert list_files(dest) == ["dangling", "run.sh", "src/deep/ümläut \n name", "src/link"]


def test_packing_enforces_limits(tmp_path: Path) -> None:
    root = tmp_path / "root"
    root.mkdir()
    for number in range(3):
        (root / str(number)).write_bytes(bytes(100))
    with pytest.raises(UserError, match="more than 2 files"):
        pack_source(root, tmp_path / "out.tar", files_max=2)
    with pytest.raises(UserError, match="more than 250 bytes"):
        pack_source(root, tmp_path / "out.tar", bytes_max=250)


def make_entry(
    name: str, kind: bytes = tarfile.REGTYPE, data: bytes = b"", link: str = ""
) -> tuple[tarfile.TarInfo, bytes]:
    info = tarfile.TarInfo(name)
    info.type, info.size, info.linkname = kind, len(data), link
    return info, data


def write_tar(path: Path, *entries: tuple[tarfile.TarInfo, bytes], form: int = tarfile.PAX_FORMAT) -> Path:
    with tarfile.open(path, "w", format=form) as tar:
        for info, data in entries:
            tar.addfile(info, io.BytesIO(data))
    return path


ATTACKS = {
    "parent": [make_entry("../evil", data=b"x")],
    "inner parent": [make_entry("a/../../evil", data=b"x")],
    "absolute": [make_entry("/tmp/evil", data=b"x")],
    "git": [make_entry(".git/hooks/post-checkout", data=b"x")],
    "inner git": [make_entry("sub/.git/config", data=b"x")],
    "empty part": [make_entry("a//b", data=b"x")],
    "dot": [make_entry("./a", data=b"x")],
    "device": [make_entry("null", tarfile.CHRTYPE)],
    "block device": [make_entry("sda", tarfile.BLKTYPE)],
    "pipe": [make_entry("pipe", tarfile.FIFOTYPE)],
    "hard link": [make_entry("passwd", tarfile.LNKTYPE, link="/etc/passwd")],
    "directory": [make_entry("folder", tarfile.DIRTYPE)],
    "absolute symlink": [make_entry("a", tarfile.SYMTYPE, link="/etc")],
    "symlink to parent": [make_entry("a", tarfile.SYMTYPE, link="..")],
    "symlink through down and up": [make_entry("a", tarfile.SYMTYPE, link="b/../../..")],
    "file behind a symlink": [make_entry("a", tarfile.SYMTYPE, link="b"), make_entry("a/x", data=b"x")],
    "symlink behind a symlink": [
        make_entry("d/x", data=b"x"),
        make_entry("a", tarfile.SYMTYPE, link="d"),
        make_entry("a/up", tarfile.SYMTYPE, link="../.."),
    ],
    "symlink behind a symlink with a slash": [
        make_entry("a/b/c/", tarfile.SYMTYPE, link="../.."),
        make_entry("a/b/c/up", tarfile.SYMTYPE, link="../../.."),
    ],
    "symlink over a directory": [make_entry("a/b/c", data=b"x"), make_entry("a/b", tarfile.SYMTYPE, link="c")],
    "file below a file": [make_entry("a", data=b"x"), make_entry("a/b", data=b"x")],
}


@pytest.mark.parametrize("attack", ATTACKS)
def test_rejects_malicious_archives(tmp_path: Path, attack: str) -> None:
    outer = tmp_path / "outer"
    tar = write_tar(tmp_path / "evil.tar", *ATTACKS[attack])
    with pytest.raises(BadMessage, match="source tree"):
        unpack_source(tar, outer / "dest")
    assert {path.name for path in outer.iterdir()} == {"dest"}
    assert not any(path.is_symlink() for path in (outer / "dest").rglob("*"))


def test_long_symlink_target_in_a_pax_header_is_validated(tmp_path: Path) -> None:
    tar = write_tar(tmp_path / "evil.tar", make_entry("a", tarfile.SYMTYPE, link="../" * 60 + "etc"))
    with pytest.raises(BadMessage, match="points outside the tree"):
        unpack_source(tar, tmp_path / "dest")


def test_rejects_oversized_and_truncated_archives(tmp_path: Path) -> None:
    many = write_tar(tmp_path / "many.tar", *(make_entry(f"f{number}") for number in range(11)))
    with pytest.raises(BadMessage, match="more than 10 files"):
        unpack_source(many, tmp_path / "a", files_max=10)
    large = write_tar(tmp_path / "large.tar", make_entry("f", data=bytes(1001)))
    with pytest.raises(BadMessage, match="1000 bytes"):
        unpack_source(large, tmp_path / "b", bytes_max=1000)
    info = tarfile.TarInfo("lies")
    info.size = 900
    (tmp_path / "short.tar").write_bytes(info.tobuf(tarfile.PAX_FORMAT) + b"x" * 10)
    with pytest.raises(BadMessage, match="unexpected end of archive"):
        unpack_source(tmp_path / "short.tar", tmp_path / "c", bytes_max=1000)


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.USTAR_FORMAT, tarfile.PAX_FORMAT])
def test_corrupt_archives_raise_only_bad_message(tmp_path: Path, form: int) -> None:
    tar = write_tar(
        tmp_path / "t.tar", make_entry("a" * 150 + "/b", data=b"x") if form else make_entry("a", data=b"x"), form=form
    )
    data = bytearray(tar.read_bytes())
    for offset in range(0, min(len(data), 2048), 7):
        mutated = bytearray(data)
        mutated[offset] ^= 0x35
        tar.write_bytes(mutated)
        try:
            unpack_source(tar, tmp_path / "dest" / str(offset), files_max=10, bytes_max=1000)
        except BadMessage:
            continue
    tar.write_bytes(os.urandom(5000))
    with pytest.raises(BadMessage):
        unpack_source(tar, tmp_path / "random")


def test_unpacking_replaces_existing_files(tmp_path: Path) -> None:
    dest = tmp_path / "dest"
    dest.mkdir()
    (tmp_path / "outside").write_text("untouched")
    (dest / "file").symlink_to(tmp_path / "outside")
    unpack_source(write_tar(tmp_path / "t.tar", make_entry("file", data=b"new")), dest)
    assert (dest / "file").read_text() == "new"
    assert not (dest / "file").is_symlink()
    assert (tmp_path / "outside").read_text() == "untouched"
