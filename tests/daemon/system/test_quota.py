"""Tests that a machine's capacity follows the quota of its container."""

import os
from pathlib import Path

import pytest

from coterie.system import quota
from coterie.system.machine import count_cpus, get_memory_bytes

MIB = 2**20
V1_FILES = {"cpu/cpu.cfs_quota_us": "400000", "cpu/cpu.cfs_period_us": "100000"}


@pytest.mark.parametrize(
    ("membership", "files", "cpus", "memory"),
    [
        ("0::/", {"cpu.max": "150000 100000", "memory.max": str(512 * MIB)}, 2, 512 * MIB),
        ("0::/", {"cpu.max": "max 100000", "memory.max": "max"}, 16, None),
        ("0::/", {"cpu.max": "9900000 100000", "memory.max": str(2**62)}, 16, None),
        ("0::/a/b", {"a/cpu.max": "50000 100000", "a/b/cpu.max": "800000 100000", "a/b/memory.max": str(MIB)}, 1, MIB),
        ("4:memory:/docker/1\n3:cpu,cpuacct:/docker/1", {**V1_FILES, "memory/memory.limit_in_bytes": str(MIB)}, 4, MIB),
        ("3:cpu,cpuacct:/", {**V1_FILES, "cpu/cpu.cfs_quota_us": "-1"}, 16, None),
        ("", {}, 16, None),
    ],
)
def test_the_strictest_quota_limits_the_capacity(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    membership: str,
    files: dict[str, str],
    cpus: int,
    memory: int | None,
) -> None:
    for name, text in {**files, "membership": membership}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(quota, "_MOUNT_DIR", tmp_path)
    monkeypatch.setattr(quota, "_MEMBERSHIP_FILE", tmp_path / "membership")
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(16)))
    physical = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    assert (count_cpus(), get_memory_bytes()) == (cpus, memory or physical)
