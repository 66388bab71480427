"""Tests that no source tree contains a daemon's data directory."""

import tarfile
from pathlib import Path

import pytest

from coterie.app.data_directory import instance_lock
from coterie.app.init_and_join import init_coterie
from coterie.source.manifest import build_manifest
from coterie.source.tree import pack_for_run
from coterie_protocols.errors import UserError
from support.git_repository import WorkTree

DATA_DIR = "lab [1]/peer-1"
OLD_DATA = {f"{DATA_DIR}/{name}": "private" for name in ("identity.key", "founding.cbor", "blobs/a/b")}
"""Earlier releases wrote no .gitignore."""
OWN_FILES = {"ssh/identity.key": "public", "lab [1]/notes": "public", ".gitignore": ""}


def pack(root: Path) -> list[str]:
    archive = root.with_suffix(".tar")
    pack_for_run(root, archive, ["uses: actions/checkout@v5"], for_others=True)
    with tarfile.open(archive) as tar:
        return tar.getnames()


@pytest.mark.parametrize("kind", ["no git", "no commit", "commit", "ignored key", "nested repository"])
def test_a_data_directory_is_left_out(tmp_path: Path, kind: str) -> None:
    root = tmp_path / "project"
    work = WorkTree(root) if kind == "no git" else WorkTree.create(root)
    if kind == "nested repository":
        WorkTree.create(root / "lab [1]").commit({"notes": "public"})
    work.write(OWN_FILES | OLD_DATA)
    if kind not in ("no git", "no commit"):
        work.commit({"ssh/identity.key": "public"})
    if kind == "ignored key":
        work.write({".gitignore": "*.key"})
    names = pack(root)
    assert set(names) >= OWN_FILES.keys()
    assert [name for name in names if DATA_DIR in name] == []
    assert build_manifest(root).keys() == OWN_FILES.keys()


def test_a_tracked_data_directory_is_refused_until_its_removal_is_committed(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "project")
    work.commit({"a": ""})
    work.write(OLD_DATA)
    for command in (("add", "."), ("commit", "-m", "add"), ("rm", "-r", "--cached", "lab*")):
        work.git(*command)
        with pytest.raises(UserError, match="peer-1, which is a daemon's data directory"):
            pack(work.directory)
    work.git("commit", "-m", "remove")
    assert list(build_manifest(work.directory)) == ["a"]


def test_a_data_directory_cannot_be_the_source_tree(tmp_path: Path) -> None:
    init_coterie(tmp_path / "data", "home")
    with pytest.raises(UserError, match="contains its key"):
        pack(tmp_path / "data")


def test_git_ignores_new_and_upgraded_data_directories(tmp_path: Path) -> None:
    work = WorkTree.create(tmp_path / "project")
    init_coterie(work.directory / "new", "home")
    work.write(OLD_DATA)
    with instance_lock(work.directory / DATA_DIR):
        assert work.git("status", "--porcelain") == ""
