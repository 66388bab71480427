"""Tests job cgroups: the files written for them and, where cgroups can be created, enforcement by the kernel."""

import os
from pathlib import Path

import pytest

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.sandbox.isolation.control_groups import CONTROLLERS, ControlGroups, find_control_groups
from coterie.sandbox.isolation.isolation import IsolationSettings, ResourceLimits
from support.runner_harness import SHORT_GRACE, RunnerHarness

LIMITS = ResourceLimits(cpus=1.5, memory=2**30, processes=50)


def make_unified_cgroup(directory: Path) -> Path:
    """Create the files of a delegated cgroup v2 that contains this process."""
    cgroup_dir = directory / "unit"
    cgroup_dir.mkdir()
    (cgroup_dir / "cgroup.controllers").write_text("cpuset cpu io memory pids")
    (cgroup_dir / "cgroup.subtree_control").write_text("")
    (cgroup_dir / "cgroup.procs").write_text(f"{os.getpid()}\n")
    (directory / "self").write_text("0::/unit\n")
    return cgroup_dir


def test_daemon_moves_into_a_child_of_the_delegated_cgroup(tmp_path: Path) -> None:
    cgroup_dir = make_unified_cgroup(tmp_path)
    groups = find_control_groups(tmp_path, tmp_path / "self")
    assert (cgroup_dir / "daemon" / "cgroup.procs").read_text() == str(os.getpid())
    assert (cgroup_dir / "cgroup.subtree_control").read_text() == "+cpu +memory +pids"
    with groups.create_for_job("job", LIMITS) as group:
        directory = cgroup_dir / f"coterie-{os.getpid()}-job"
        assert group.procs_files == (str(directory / "job" / "cgroup.procs"),)
        assert group.oom_event_files == (str(directory / "memory.events"),)
        expected = {"cpu.max": "150000 100000", "memory.max": str(2**30), "pids.max": "58"}
        assert {file.name: file.read_text() for file in directory.glob("*.max")} == expected


def test_cgroups_of_dead_processes_are_removed(tmp_path: Path) -> None:
    cgroup_dir = make_unified_cgroup(tmp_path)
    dead, alive = cgroup_dir / "coterie-99999999-1", cgroup_dir / f"coterie-{os.getpid()}-1"
    (dead / "job" / "nested").mkdir(parents=True)
    alive.mkdir()
    find_control_groups(tmp_path, tmp_path / "self")
    assert (dead.exists(), alive.exists()) == (False, True)


def test_cgroup_with_foreign_processes_is_not_modified(tmp_path: Path) -> None:
    cgroup_dir = make_unified_cgroup(tmp_path)
    (cgroup_dir / "cgroup.procs").write_text(f"1\n{os.getpid()}\n")
    with find_control_groups(tmp_path, tmp_path / "self").create_for_job("job", LIMITS) as group:
        assert group.procs_files == ()
    assert not (cgroup_dir / "daemon").exists()


def test_job_has_no_cgroup_if_creation_fails(tmp_path: Path) -> None:
    groups = ControlGroups(dict.fromkeys(CONTROLLERS, tmp_path / "gone"))
    with groups.create_for_job("job", LIMITS) as group:
        assert group.procs_files == ()


RAISE_LIMIT = """
- run: |
    grep -E '^(0:|[0-9]+:memory):.*/coterie-' /proc/self/cgroup
    mkdir own
    unshare --user --map-root-user --mount --cgroup sh -c '
      mount -t cgroup -o memory none own || mount -t cgroup2 none own || exit
      for file in own/memory.limit_in_bytes own/memory.max; do test ! -e $file || echo 1G > $file; done' || true
"""


@pytest.mark.system
@pytest.mark.parametrize(
    ("level", "first_step"), [("host", ""), ("bwrap", ""), ("bwrap", RAISE_LIMIT)], ids=["host", "bwrap", "raised"]
)
async def test_kernel_enforces_the_memory_limit(tmp_path: Path, level: str, first_step: str) -> None:
    with find_control_groups().create_for_job("coterie-test", LIMITS) as group:
        if not group.procs_files:
            pytest.skip("this user cannot create cgroups here")
    isolation = IsolationSettings(level, network="shared")  # the job then keeps the daemon's user ID
    settings = RunnerSettings(
        env=filter_environment(os.environ),
        grace=SHORT_GRACE,
        isolation=isolation,
        job_limits=ResourceLimits(memory=150 * 2**20),
    )
    harness = RunnerHarness(tmp_path, settings)
    result = await harness.run_steps(f"{first_step}- run: python3 -c 'x = bytearray(300_000_000)'")
    assert "The job exceeded its memory limit of 150 MiB (job_memory)." in result.reason
    assert (await harness.run_steps("- run: grep coterie- /proc/self/cgroup")).status == "success"
