"""Tests the push and pull request payloads that are computed from a git work tree."""

import subprocess
from pathlib import Path

import pytest

from coterie.source.git.changes import NULL_SHA, build_push_payload, find_changed_paths, find_uncommitted_paths


class Tree:
    """A repository with one commit, which adds the file `first`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.git("init", "-q", "-b", "main")
        self.commit("first")

    def git(self, *arguments: str) -> str:
        identity = ("-c", "user.name=me", "-c", "user.email=me@example.org")
        process = subprocess.run(
            ["git", *identity, *arguments], cwd=self.directory, check=True, capture_output=True, text=True
        )
        return process.stdout.strip()

    def commit(self, name: str) -> str:
        """Commit a new file, with its name as the commit message."""
        (self.directory / name).write_text(name)
        self.git("add", name)
        self.git("commit", "-qm", name)
        return self.git("rev-parse", "HEAD")


@pytest.fixture
def tree(tmp_path: Path) -> Tree:
    (tmp_path / "tree").mkdir()
    return Tree(tmp_path / "tree")


def test_push_payload_has_the_unpushed_commits(tree: Tree, tmp_path: Path) -> None:
    assert build_push_payload(tree.directory)["before"] == NULL_SHA
    first, second = tree.git("rev-parse", "HEAD"), tree.commit("second")
    assert build_push_payload(tree.directory)["before"] == first, "without a remote, only the latest commit counts"
    tree.git("init", "-q", "--bare", str(tmp_path / "remote"))
    tree.git("remote", "add", "origin", str(tmp_path / "remote"))
    tree.git("push", "-q", "-u", "origin", "main")
    assert build_push_payload(tree.directory)["before"] == first, (
        "if everything is pushed, only the latest commit counts"
    )
    tree.commit("third")
    tree.commit("fourth")
    payload = build_push_payload(tree.directory)
    assert (payload["before"], [commit["message"] for commit in payload["commits"]]) == (second, ["third", "fourth"])
    assert payload["head_commit"]["author"]["name"] == "me"
    assert find_changed_paths(tree.directory, "push", payload) == ["fourth", "third"]


def test_payload_is_empty_outside_a_repository(tmp_path: Path) -> None:
    assert build_push_payload(tmp_path) == {}


def test_pull_request_changes_are_relative_to_the_merge_base(tree: Tree) -> None:
    tree.git("checkout", "-qb", "topic")
    tree.commit("new")
    tree.git("checkout", "-q", "main")
    base = tree.commit("meanwhile")
    tree.git("checkout", "-q", "topic")
    for base_ref in ({"ref": "main"}, {"sha": base}, {"sha": "0" * 40, "ref": "main"}):
        assert find_changed_paths(tree.directory, "pull_request", {"pull_request": {"base": base_ref}}) == ["new"]
    assert find_changed_paths(tree.directory, "pull_request", {}) is None


def test_uncommitted_paths_include_modified_and_untracked_files(tree: Tree) -> None:
    (tree.directory / "first").write_text("changed")
    (tree.directory / "ü b").write_text("new")
    (tree.directory / ".gitignore").write_text("ignored\n")
    (tree.directory / "ignored").write_text("")
    assert find_uncommitted_paths(tree.directory) == ["first", ".gitignore", "ü b"]
