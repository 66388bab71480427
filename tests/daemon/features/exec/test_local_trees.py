"""Private files stay on this machine, and local edits survive a delivery."""

import io
import os
import tarfile
from pathlib import Path
from zipfile import ZipFile

import pytest

from coterie.client.calls.client import Client
from coterie.client.request import upload_tree
from coterie.features.exec.local.records import Destination
from coterie.features.exec.receive.local_files import LocalFiles
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie.features.exec.send.tree import LocalTree
from coterie.formats.blob_sizes import DEFAULT_BLOB_BYTES_MAX
from coterie_protocols.errors import UserError
from support.git_repository import WorkTree


@pytest.fixture
def clone(tmp_path, monkeypatch) -> WorkTree:
    tree = WorkTree.create(tmp_path / "plain" / "clone")
    tree.commit({"out/a": "committed\n", ".gitignore": "ignored\n"})
    monkeypatch.chdir(tree.directory)
    return tree


def deliver(name: str) -> LocalFiles:
    files = LocalFiles(Destination(str(Path.cwd()), [str(Path(name).parent)]), force=False)
    with ZipFile(io.BytesIO(), "w") as archive:
        archive.writestr(f"files/{name}", "delivered")
        files.extract(archive, 1)
    files.close()
    return files


def pack(tmp_path: Path, tree: LocalTree) -> set[str]:
    tree.pack_source(tmp_path / "source.tar", tree.match_included(), ())
    with tarfile.open(tmp_path / "source.tar") as tar:
        return set(tar.getnames())


@pytest.mark.parametrize(
    "command",
    [
        ("status",),
        ("add", "out/a"),
        ("rm", "--cached", "out/a"),
        ("update-index", "--skip-worktree", "out/a"),
        ("update-index", "--assume-unchanged", "out/a"),
        ("config", "filter.strip.clean", "echo committed"),
    ],
)
def test_a_delivery_keeps_an_uncommitted_edit(clone, command: tuple[str, ...]) -> None:
    clone.write({"out/a": "my change\n", ".gitattributes": "a filter=strip"})
    clone.git(*command)
    assert deliver("out/a").notes.changed == ["out/a"]
    assert Path("out/a").read_text() == "my change\n"


@pytest.mark.parametrize("end", ["lf", "crlf"])
def test_a_delivery_replaces_a_committed_file(clone, end: str) -> None:
    clone.commit({".gitattributes": f"a eol={end}"})
    Path("out/a").unlink()
    clone.git("checkout", "out/a")
    assert deliver("out/a").notes.replaced == ["out/a"]


@pytest.mark.parametrize("directory", ["disk/user", "homes/user", "disk", "."])
def test_a_home_directory_and_its_parents_are_refused_behind_links(tmp_path, monkeypatch, directory: str) -> None:
    (tmp_path / "disk" / "user").mkdir(parents=True)
    (tmp_path / "homes").symlink_to("disk")
    monkeypatch.setenv("HOME", str(tmp_path / "homes" / "user"))
    monkeypatch.chdir(tmp_path / directory)
    with pytest.raises(UserError, match="all of"):
        LocalTree([])
    with pytest.raises(UserError, match="all of"):
        upload_tree(Client(tmp_path / "socket"), tmp_path / directory)


def test_an_ignored_home_directory_is_no_obstacle(clone, tmp_path, monkeypatch) -> None:
    clone.write({"ignored/key": "private"})
    monkeypatch.setenv("HOME", str(clone.directory / "ignored"))
    assert pack(tmp_path, LocalTree([])) == {".gitignore", "out/a"}


@pytest.mark.parametrize(("directory", "prefix"), [("out", ""), ("..", "clone/")])
def test_private_files_stay_behind_at_any_depth(clone, tmp_path, monkeypatch, directory: str, prefix: str) -> None:
    clone.commit({"edited/.env": "public", "same/.env": "public"})
    clone.git("update-index", "--assume-unchanged", "edited/.env")
    clone.write(dict.fromkeys(("ignored", "out/ignored", ".env", "out/.secrets", "edited/.env"), "private"))
    monkeypatch.chdir(directory)
    assert pack(tmp_path, LocalTree([])) == {prefix + name for name in (".gitignore", "out/a", "same/.env")}


def test_a_file_of_secrets_travels_only_if_it_is_named(clone, tmp_path) -> None:
    clone.write({"out/.env": "private"})
    assert "out/.env" not in pack(tmp_path, LocalTree([], included=["out"]))
    with pytest.raises(UserError, match="unmasked") as raised:
        LocalTree([], included=["out/.env"]).match_included()
    assert "--secret-file out/.env" in raised.value.hint


def test_a_tree_that_forgets_its_listing_sees_new_files_and_links(clone) -> None:
    clone.write({"plain": "text", ".env": "private"})
    tree = LocalTree([])
    assert InputFiles(tree, ["plain", "out/a"]).names == ["plain", "out/a"]
    assert "new" not in tree.select_source((), ())
    clone.write({"new": "text"})
    Path("plain").unlink()
    Path("plain").symlink_to(".env")
    tree.forget_listing()
    assert "new" in tree.select_source((), ())
    assert tree.withhold_credentials(["plain"], follows_links=True) == []


def pack_without(tmp_path: Path, *patterns: str) -> tuple[set[str], set[str]]:
    """Return the files of `--each-file` that are said to stay, and all names in the source tree."""
    tree = LocalTree([])
    kept = tree.pack_source(tmp_path / "source.tar", (), InputFiles(tree, patterns).names)
    with tarfile.open(tmp_path / "source.tar") as tar:
        return kept, set(tar.getnames())


@pytest.mark.parametrize(("directory", "prefix"), [(".", ""), ("..", "clone/")])
def test_the_tracked_files_of_items_stay_in_the_tree(clone, tmp_path, monkeypatch, directory: str, prefix: str) -> None:
    clone.commit({"out/.env": "public"})
    clone.write(dict.fromkeys(("out/a", "out/untracked", "out/ignored", "out/.env"), "edited"))
    monkeypatch.chdir(directory)
    kept, packed = pack_without(tmp_path, f"{prefix}out")
    assert kept == {f"{prefix}out/a"}
    assert packed == {f"{prefix}.gitignore", f"{prefix}out/a"}


def test_a_tracked_link_stands_for_an_item_only_if_its_target_is_in_the_tree(clone, tmp_path) -> None:
    clone.write({"out/ignored": "text"})
    Path("out/to-a").symlink_to("a")
    Path("out/to-ignored").symlink_to("ignored")
    clone.git("add", "out")
    kept, packed = pack_without(tmp_path, "out/to-*")
    assert kept == {"out/to-a"}
    assert packed == {".gitignore", "out/a", "out/to-a"}


def test_tracked_files_that_do_not_fit_travel_separately(clone, tmp_path) -> None:
    os.truncate("out/a", DEFAULT_BLOB_BYTES_MAX)
    kept, packed = pack_without(tmp_path, "out/*")
    assert kept == set()
    assert packed == {".gitignore"}


def test_an_output_that_starts_empty_may_hide_no_tracked_file_except_results(clone, tmp_path) -> None:
    clone.commit({"out/source": "text", "out/state/file": "text", "out/.gitkeep": ""})
    clone.write({"out/draft": "text"})
    deliver("out/a")
    with pytest.raises(UserError, match=r"1 tracked file: out/source\n"):
        pack(tmp_path, LocalTree(["out"], "out/state"))
    assert pack(tmp_path, LocalTree(["out"], None, ["./out"])) == {".gitignore"}


def test_a_file_that_hides_a_pattern_is_refused(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("a.txt", "*.txt", "b[1].txt"):
        (tmp_path / name).touch()
    assert InputFiles(LocalTree(()), ["[*].txt", "b[1].txt"]).names == ["*.txt", "b[1].txt"]
    with pytest.raises(UserError, match="both a pattern and the name of a file"):
        InputFiles(LocalTree(()), ["*.txt"])
