"""Tests `hashFiles`: which files match, their order, and the hash of their hashes."""

import hashlib
import os
from pathlib import Path

import pytest

from coterie.actions.runner.job_helpers.files import hashing
from coterie_protocols.errors import UserError
from support.runner_harness import RunnerHarness, make_single_job_workflow

FILES = ("a.txt", "b/a.txt", "b/c/a.txt", "b/c/z.lock", "b.lock", ".hidden/x.lock", "B/q.lock", "[x].txt")


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    root = tmp_path / "tree"
    for name in FILES:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(f"content of {name}")
    return root


def hash_files(tree: Path, arguments: tuple[str, ...]) -> str:
    return hashing.run(str(tree), str(tree.parent), arguments)["digest"]


def compute_expected_hash(tree: Path, *names: str) -> str:
    digests = (hashlib.sha256((tree / name).read_bytes()).digest() for name in names)
    return hashlib.sha256(b"".join(digests)).hexdigest()


@pytest.mark.parametrize(
    ("patterns", "expected"),
    [
        (("a.txt",), ("a.txt",)),
        (("**/a.txt",), ("a.txt", "b/a.txt", "b/c/a.txt")),
        (("*.txt",), ("[x].txt", "a.txt")),
        (("**/*.lock",), (".hidden/x.lock", "B/q.lock", "b/c/z.lock", "b.lock")),
        (("b",), ("b/a.txt", "b/c/a.txt", "b/c/z.lock")),
        (("b/**",), ("b/a.txt", "b/c/a.txt", "b/c/z.lock")),
        (("./b/c/",), ("b/c/a.txt", "b/c/z.lock")),
        (("b/c", "a.txt"), ("b/c/a.txt", "b/c/z.lock", "a.txt")),
        (("**/*.lock", "!b/**"), (".hidden/x.lock", "B/q.lock", "b.lock")),
        (("**/*.lock\n# comment\n!**/z.*\n",), (".hidden/x.lock", "B/q.lock", "b.lock")),
        (("?.txt",), ("a.txt",)),
        (("[ab].*",), ("a.txt", "b.lock")),
        (("[!a].*",), ("b.lock",)),
        ((r"\[x].txt",), ("[x].txt",)),
    ],
)
def test_hashes_matching_files_in_order(tree: Path, patterns: tuple[str, ...], expected: tuple[str, ...]) -> None:
    assert hash_files(tree, patterns) == compute_expected_hash(tree, *expected)


def test_no_match_gives_an_empty_string(tree: Path) -> None:
    assert hash_files(tree, ("nothing*",)) == ""
    assert hash_files(tree, ("/etc/passwd",)) == ""
    assert hash_files(tree, (f"{tree}/a.txt",)) == compute_expected_hash(tree, "a.txt")


def test_skips_pipes_and_devices(tree: Path) -> None:
    os.mkfifo(tree / "b" / "pipe")
    (tree / "b" / "zero").symlink_to("/dev/zero")
    assert hash_files(tree, ("b/pipe", "b/zero", "a.txt")) == compute_expected_hash(tree, "a.txt")


def test_rejects_parent_directory_segments(tree: Path) -> None:
    with pytest.raises(UserError, match="not allowed"):
        hash_files(tree, ("b/../../x",))


def test_symlinks(tree: Path) -> None:
    (tree / "links").mkdir()
    (tree / "links" / "folder").symlink_to("../b/c")
    (tree / "links" / "file").symlink_to("../a.txt")
    (tree / "links" / "circle").symlink_to("..")
    assert hash_files(tree, ("links",)) == compute_expected_hash(tree, "a.txt")
    followed = hash_files(tree, ("--follow-symbolic-links", "links/f*"))
    assert followed == compute_expected_hash(tree, "a.txt", "b/c/a.txt", "b/c/z.lock")
    assert hash_files(tree, ("--follow-symbolic-links", "links"))


def test_reports_an_unreadable_file(tree: Path) -> None:
    os.symlink("nowhere", tree / "dangling")
    with pytest.raises(OSError, match="dangling"):
        hash_files(tree, ("dangling",))


@pytest.mark.slow
async def test_hash_files_works_in_a_job(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    digest = hashlib.sha256(hashlib.sha256(b"x").digest()).hexdigest()
    steps = """
- run: printf x >lock && mkdir sub && printf x >sub/other
- run: echo first ${{ hashFiles('lock') }} ${{ hashFiles('sub/**') == hashFiles('lock') }}
- run: printf y >lock
- run: echo "changed [${{ hashFiles('none') }}]"
  if: hashFiles('lock') != hashFiles('sub/other')
- run: echo ${{ hashFiles('../x') }}
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)))
    assert f"first {digest} true" in harness.log.lines
    assert "changed []" in harness.log.lines
    assert result.status == "failure"
    assert "not allowed" in result.reason


async def test_the_key_of_a_cache_is_not_hashed_again_after_the_steps(tmp_path: Path) -> None:
    harness = RunnerHarness(tmp_path)
    steps = """
- uses: actions/cache@v4
  with:
    path: packages
    key: key-${{ hashFiles('**/lock') }}
- run: mkdir packages && ln -s nowhere packages/lock
"""
    result = await harness.run(harness.make_task(make_single_job_workflow(steps)))
    assert result.status == "success", result.reason
    assert "Cache saved with key: key-" in harness.log.lines
