"""Control groups of jobs: their files in both versions, and that the kernel keeps to them where some can be made."""

import os
from pathlib import Path

import pytest

from coterie.runner.jobs.job_runner import RunnerSettings, filter_environment
from coterie.sandbox.isolation.control_groups import CONTROLLERS, ControlGroups, find_control_groups
from coterie.sandbox.isolation.isolation import IsolationSettings, ResourceLimits
from support.runner_harness import SHORT_GRACE, RunnerHarness

LIMITS = ResourceLimits(cpus=1.5, memory=2**30, processes=50)


def unified(folder: Path) -> Path:
    """The files of a delegated group, with this process in it."""
    own = folder / "unit"
    own.mkdir()
    (own / "cgroup.controllers").write_text("cpuset cpu io memory pids")
    (own / "cgroup.subtree_control").write_text("")
    (own / "cgroup.procs").write_text(f"{os.getpid()}\n")
    (folder / "self").write_text("0::/unit\n")
    return own


def test_a_delegated_group_is_opened_and_its_process_moves_down(tmp_path: Path) -> None:
    own = unified(tmp_path)
    groups = find_control_groups(tmp_path, tmp_path / "self")
    assert (own / "daemon" / "cgroup.procs").read_text() == str(os.getpid())
    assert (own / "cgroup.subtree_control").read_text() == "+cpu +memory +pids"
    with groups.create_for_job("job", LIMITS) as group:
        folder = own / f"coterie-{os.getpid()}-job"
        assert group.procs_files == (str(folder / "cgroup.procs"),)
        assert group.oom_event_files == (str(folder / "memory.events"),)
        wanted = {"cpu.max": "150000 100000", "memory.max": str(2**30), "pids.max": "58"}
        assert {file.name: file.read_text() for file in folder.iterdir()} == wanted


def test_the_groups_of_a_process_that_was_killed_are_removed(tmp_path: Path) -> None:
    own = unified(tmp_path)
    dead, alive = own / "coterie-99999999-1", own / f"coterie-{os.getpid()}-1"
    dead.mkdir()
    alive.mkdir()
    find_control_groups(tmp_path, tmp_path / "self")
    assert (dead.exists(), alive.exists()) == (False, True)


def test_a_group_with_other_peoples_processes_is_left_alone(tmp_path: Path) -> None:
    own = unified(tmp_path)
    (own / "cgroup.procs").write_text(f"1\n{os.getpid()}\n")
    with find_control_groups(tmp_path, tmp_path / "self").create_for_job("job", LIMITS) as group:
        assert group.procs_files == ()
    assert not (own / "daemon").exists()


def test_where_none_can_be_made_there_is_none(tmp_path: Path) -> None:
    gone = ControlGroups(dict.fromkeys(CONTROLLERS, tmp_path / "gone"))
    with gone.create_for_job("job", LIMITS) as group:
        assert group.procs_files == ()


@pytest.mark.parametrize("level", ["host", "bwrap"])
async def test_the_kernel_keeps_a_job_to_its_memory(tmp_path: Path, level: str) -> None:
    with find_control_groups().create_for_job("coterie-test", LIMITS) as group:
        if not group.procs_files:
            pytest.skip("this user may make no control groups here")
    isolation = IsolationSettings(level)
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        isolation=isolation,
        job_limits=ResourceLimits(memory=150 * 2**20),
    )
    bench = RunnerHarness(tmp_path, settings)
    result = await bench.run_steps("- run: python3 -c 'x = bytearray(300_000_000)'; cat /proc/self/cgroup")
    assert "The job used more than its 150 MiB of memory (job_memory)." in result.reason
    assert (await bench.run_steps("- run: grep coterie- /proc/self/cgroup")).status == "success"
