"""Tests the measurement of containers, with stand-ins for /proc and both versions of the cgroup file system."""

import shutil
from pathlib import Path

import pytest

from coterie.actions.runner.containers.engines import ContainerInfo
from coterie.actions.runner.containers.usage import ContainerUsage

CONTAINER = ContainerInfo("c0ffee", True, {}, {}, {}, "", "", 0.0, pid=7)


def write_cgroup(root: Path, version: int, cpu_ms: int, memory: int, oom_kills: int = 0) -> None:
    v1 = {
        "proc/7/cgroup": "4:memory:/docker/c0ffee\n2:cpu,cpuacct:/docker/c0ffee\n0::/docker/c0ffee\n",
        "sys/fs/cgroup/cpu,cpuacct/docker/c0ffee/cpuacct.usage": f"{cpu_ms * 10**6}\n",
        "sys/fs/cgroup/memory/docker/c0ffee/memory.stat": f"total_cache 999\ntotal_rss {memory}\n",
        "sys/fs/cgroup/memory/docker/c0ffee/memory.oom_control": f"under_oom 0\noom_kill {oom_kills}\n",
    }
    v2 = {
        "proc/7/cgroup": "0::/libpod-c0ffee.scope/container\n",
        "sys/fs/cgroup/libpod-c0ffee.scope/cpu.stat": f"usage_usec {cpu_ms * 1000}\n",
        "sys/fs/cgroup/libpod-c0ffee.scope/memory.stat": f"anon {memory}\nfile 999\nshmem 0\n",
        "sys/fs/cgroup/libpod-c0ffee.scope/memory.events": f"oom_kill {oom_kills}\n",
    }
    for name, text in (v1 if version == 1 else v2).items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize("version", [1, 2])
def test_each_step_gets_the_usage_since_the_previous_one(tmp_path: Path, version: int) -> None:
    usage = ContainerUsage(tmp_path)
    write_cgroup(tmp_path, version, cpu_ms=300, memory=5000, oom_kills=1)
    usage.track(CONTAINER)
    assert usage.has_run_out_of_memory()
    write_cgroup(tmp_path, version, cpu_ms=400, memory=10, oom_kills=1)
    assert usage.take() == (400, 5000)
    write_cgroup(tmp_path, version, cpu_ms=450, memory=20, oom_kills=1)
    assert not usage.has_run_out_of_memory()
    assert usage.take() == (50, 20)
    shutil.rmtree(tmp_path / "sys")
    assert usage.take() == (0, 0)


def test_container_that_shares_a_cgroup_is_not_measured(tmp_path: Path) -> None:
    write_cgroup(tmp_path, 2, cpu_ms=300, memory=5000)
    (tmp_path / "proc/7/cgroup").write_text("0::/system.slice/coterie.service\n")
    usage = ContainerUsage(tmp_path)
    usage.track(CONTAINER)
    assert usage.take() == (0, 0)
