"""Tests the payload of a push or a pull request that git computes for a source tree."""

import subprocess
from pathlib import Path

import pytest

from coterie.source.git.changes import NULL_SHA, build_push_payload, find_changed_paths, find_uncommitted_paths

READS = ("steps: [{uses: ./act}]",)


class Tree:
    """A repository with one commit, which changed `first`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.git("init", "-q", "-b", "main")
        self.commit("first")

    def git(self, *arguments: str) -> str:
        who = ("-c", "user.name=me", "-c", "user.email=me@example.org")
        done = subprocess.run(["git", *who, *arguments], cwd=self.folder, check=True, capture_output=True, text=True)
        return done.stdout.strip()

    def commit(self, name: str) -> str:
        """Adds a file in a commit of the same name."""
        (self.folder / name).write_text(name)
        self.git("add", name)
        self.git("commit", "-qm", name)
        return self.git("rev-parse", "HEAD")


@pytest.fixture
def tree(tmp_path: Path) -> Tree:
    (tmp_path / "tree").mkdir()
    return Tree(tmp_path / "tree")


def test_a_push_brings_the_commits_that_the_remote_has_not(tree: Tree, tmp_path: Path) -> None:
    assert build_push_payload(tree.folder, READS)["before"] == NULL_SHA
    first, second = tree.git("rev-parse", "HEAD"), tree.commit("second")
    assert build_push_payload(tree.folder, READS)["before"] == first, "without a remote it is the newest commit"
    tree.git("init", "-q", "--bare", str(tmp_path / "remote"))
    tree.git("remote", "add", "origin", str(tmp_path / "remote"))
    tree.git("push", "-q", "-u", "origin", "main")
    assert build_push_payload(tree.folder, READS)["before"] == first, "and where all has been pushed"
    tree.commit("third")
    tree.commit("fourth")
    payload = build_push_payload(tree.folder, READS)
    assert (payload["before"], [each["message"] for each in payload["commits"]]) == (second, ["third", "fourth"])
    assert payload["head_commit"]["author"]["name"] == "me"
    assert find_changed_paths(tree.folder, "push", payload) == ["fourth", "third"]


def test_nobody_asks_git_for_a_payload_that_nobody_reads(tree: Tree, tmp_path: Path) -> None:
    assert build_push_payload(tree.folder, ("on: push",)) == {}
    assert build_push_payload(tmp_path, READS) == {}


def test_a_pull_request_brings_what_its_base_has_not(tree: Tree) -> None:
    tree.git("checkout", "-qb", "topic")
    tree.commit("new")
    tree.git("checkout", "-q", "main")
    base = tree.commit("meanwhile")
    tree.git("checkout", "-q", "topic")
    for known in ({"ref": "main"}, {"sha": base}, {"sha": "0" * 40, "ref": "main"}):
        assert find_changed_paths(tree.folder, "pull_request", {"pull_request": {"base": known}}) == ["new"]
    assert find_changed_paths(tree.folder, "pull_request", {}) is None


def test_what_is_not_committed_is_changed_or_new(tree: Tree) -> None:
    (tree.folder / "first").write_text("changed")
    (tree.folder / "ü b").write_text("new")
    (tree.folder / ".gitignore").write_text("ignored\n")
    (tree.folder / "ignored").write_text("")
    assert find_uncommitted_paths(tree.folder) == ["first", ".gitignore", "ü b"]
