"""Folders are removed whatever was done to them, and what was only mounted there is left alone."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import trio

from coterie.runner.jobs.job_runner import RunnerSettings
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.sandbox.untrusted_files import SMALL_TREE_ENTRIES, is_small_tree, remove_tree
from support.runner_harness import SHORT_GRACE, RunnerHarness

root_alone = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    """A folder with a file in a folder."""
    (tmp_path / "tree" / "in").mkdir(parents=True)
    (tmp_path / "tree" / "in" / "file").write_text("x")
    return tmp_path / "tree"


def test_what_is_not_there_is_removed(tmp_path: Path) -> None:
    remove_tree(tmp_path / "none")


@pytest.mark.parametrize("mode", [0o000, 0o500])
def test_an_unwritable_folder(tree: Path, mode: int) -> None:
    (tree / "in").chmod(mode)
    remove_tree(tree)
    assert not tree.exists()


def test_thousands_of_folders_deep(tree: Path) -> None:
    script = "import os\nfor _ in range(3000): os.mkdir('d'); os.chdir('d')"
    subprocess.run([sys.executable, "-c", script], cwd=tree, check=True)
    remove_tree(tree)
    assert not tree.exists()


def test_many_files(tree: Path) -> None:
    assert is_small_tree(tree)
    for number in range(SMALL_TREE_ENTRIES):
        (tree / str(number)).touch()
    assert not is_small_tree(tree)
    remove_tree(tree)
    assert not tree.exists()


@root_alone
def test_an_immutable_file(tree: Path) -> None:
    if subprocess.run(["chattr", "+i", str(tree / "in" / "file")], capture_output=True, check=False).returncode:
        pytest.skip("this file system knows no immutable files")
    remove_tree(tree)
    assert not tree.exists()


@root_alone
def test_what_is_mounted_there_stays(tree: Path, tmp_path: Path) -> None:
    precious = tmp_path / "precious"
    precious.mkdir()
    (precious / "file").write_text("x")
    place = tree / "with a blank"
    place.mkdir()
    if subprocess.run(["mount", "--bind", str(precious), str(place)], capture_output=True, check=False).returncode:
        pytest.skip("mounts are denied here")
    remove_tree(tree)
    assert not tree.exists()
    assert (precious / "file").exists()


async def test_a_large_workspace_does_not_hold_up_the_result_and_is_gone_with_the_next_start(tmp_path: Path) -> None:
    settings = RunnerSettings(env={"PATH": "/usr/bin:/bin"}, grace=SHORT_GRACE, isolation=IsolationSettings("host"))
    bench = RunnerHarness(tmp_path, settings)
    async with bench.runner.ready():
        assert (await bench.run_steps(f"- run: touch $(seq {2 * SMALL_TREE_ENTRIES})")).status == "success"
        assert not (bench.work_dir / "1").exists()  # for the next job
    await bench.runner.clean()
    async with bench.runner.ready():
        with trio.fail_after(20):
            while set_aside(bench):  # noqa: ASYNC110 - a folder tells nobody that it goes
                await trio.sleep(0.05)


def set_aside(bench: RunnerHarness) -> list[Path]:
    """Workspaces that wait to be removed."""
    return list(bench.work_dir.glob("removed/*"))
