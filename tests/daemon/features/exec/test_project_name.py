"""Which directories count as the same project for `--name`."""

import shutil
from pathlib import Path

import pytest

from coterie.source.project import identify_project
from support.exec_changes import shell

COMMIT = "git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m"


def create(directory: Path, origin: str = "") -> Path:
    directory.mkdir()
    shell(directory, f"git init -q . && {COMMIT} {directory.name} && {COMMIT} second")
    if origin:
        shell(directory, f"git remote add origin {origin}")
    return directory


def are_same(first: Path, second: Path) -> bool:
    one, other = identify_project(first), identify_project(second)
    assert one.is_same(other) == other.is_same(one)
    return one.is_same(other)


@pytest.mark.parametrize(
    "command",
    ["git clone -q . ../b", "git clone -q --depth 1 file://$PWD ../b", "git worktree add -q ../b", "cp -r . ../b"],
)
@pytest.mark.parametrize("origin", ["", "https://example.org/acme/app"])
def test_a_clone_is_the_same_project(tmp_path: Path, command: str, origin: str) -> None:
    shell(create(tmp_path / "a", origin), command)
    assert are_same(tmp_path / "a", tmp_path / "b")


@pytest.mark.parametrize(
    ("depth", "origin", "is_same"),
    [(1, "ssh://git@git.example.org:2222/Acme/app.git", True), (9, "https://example.org/ann/app", False)],
)
def test_the_origin_tells_a_clone_from_a_fork(tmp_path: Path, depth: int, origin: str, is_same: bool) -> None:
    first = create(tmp_path / "a", "https://example.org/acme/app")
    shell(first, f"git clone -q --depth {depth} file://$PWD ../b && git -C ../b remote set-url origin {origin}")
    assert are_same(first, tmp_path / "b") == is_same


def test_another_repository_is_another_project_even_in_the_same_place(tmp_path: Path) -> None:
    first = identify_project(create(tmp_path / "a"))
    assert not are_same(tmp_path / "a", create(tmp_path / "b"))
    shutil.rmtree(tmp_path / "a")
    assert not first.is_same(identify_project((tmp_path / "b").rename(tmp_path / "a")))


def test_outside_git_a_project_is_a_directory_on_one_machine(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / "b").mkdir()
    assert not are_same(tmp_path, tmp_path / "b")
    here = identify_project(tmp_path)
    assert here.is_same(identify_project(tmp_path))
    monkeypatch.setattr("coterie.source.project._identify_machine", lambda: "other")
    assert not here.is_same(identify_project(tmp_path))


def test_a_directory_that_becomes_a_repository_passes_the_name_to_its_clones(tmp_path: Path) -> None:
    plain = identify_project(tmp_path / "a")
    later = identify_project(create(tmp_path / "a"))
    assert plain.is_same(later)
    assert plain.complete(later).is_same(identify_project((tmp_path / "a").rename(tmp_path / "b")))
