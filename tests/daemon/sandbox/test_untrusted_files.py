"""Tests that directory trees are removed in any state, without deleting the contents of mounts inside them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from coterie.actions.runner.jobs.runner_settings import RunnerSettings
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.sandbox.untrusted_files import SMALL_TREE_BYTES, SMALL_TREE_ENTRIES, is_small_tree, remove_tree
from coterie.system.wall_clock import unix_ms
from support.runner_harness import SHORT_GRACE, RunnerHarness
from support.tools import run_privileged

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A directory with one subdirectory that contains a file."""
    (tmp_path / "tree" / "in").mkdir(parents=True)
    (tmp_path / "tree" / "in" / "file").write_text("x")
    return tmp_path / "tree"


def test_removing_a_missing_tree_succeeds(tmp_path: Path) -> None:
    remove_tree(tmp_path / "none")


@pytest.mark.parametrize("mode", [0o000, 0o500])
def test_removes_an_unwritable_directory(tree: Path, mode: int) -> None:
    (tree / "in").chmod(mode)
    remove_tree(tree)
    assert not tree.exists()


@pytest.mark.slow
def test_removes_a_deeply_nested_tree(tree: Path) -> None:
    script = "import os\nfor _ in range(3000): os.mkdir('d'); os.chdir('d')"
    subprocess.run([sys.executable, "-c", script], cwd=tree, check=True)
    remove_tree(tree)
    assert not tree.exists()


def test_a_tree_with_one_huge_file_is_not_small(tree: Path) -> None:
    with (tree / "huge").open("wb") as file:
        file.truncate(SMALL_TREE_BYTES)
    assert not is_small_tree(tree)


def test_removes_a_large_tree(tree: Path) -> None:
    assert is_small_tree(tree)
    for number in range(SMALL_TREE_ENTRIES):
        (tree / str(number)).touch()
    assert not is_small_tree(tree)
    remove_tree(tree)
    assert not tree.exists()


@needs_root
def test_removes_an_immutable_file(tree: Path) -> None:
    if subprocess.run(["chattr", "+i", str(tree / "in" / "file")], capture_output=True, check=False).returncode:
        pytest.skip("this file system does not support immutable files")
    remove_tree(tree)
    assert not tree.exists()


@needs_root
def test_mounted_content_is_preserved(tree: Path, tmp_path: Path) -> None:
    source = tmp_path / "precious"
    source.mkdir()
    (source / "file").write_text("x")
    mount_point = tree / "with a blank"
    mount_point.mkdir()
    run_privileged("mount", "--bind", source, mount_point)
    remove_tree(tree)
    assert not tree.exists()
    assert (source / "file").exists()


@pytest.mark.slow
async def test_large_workspace_is_removed_in_the_background(tmp_path: Path) -> None:
    settings = RunnerSettings(env={"PATH": "/usr/bin:/bin"}, grace=SHORT_GRACE, isolation=IsolationSettings("host"))
    harness = RunnerHarness(tmp_path, settings)
    async with harness.jobs.prepare():
        assert (await harness.run_steps(f"- run: touch $(seq {2 * SMALL_TREE_ENTRIES})")).status == "success"
        assert not (harness.work_dir / "1").exists()  # The directory is free for the next job.
    await harness.jobs.clean(unix_ms() / 1000)
    async with harness.jobs.prepare():
        with trio.fail_after(20):
            while list_trash(harness):  # noqa: ASYNC110 - there is no event for the removal
                await trio.sleep(0.05)


def list_trash(harness: RunnerHarness) -> list[Path]:
    """Return the workspaces that are waiting to be removed."""
    return list(harness.work_dir.glob("removed/*"))
