"""Reads the CPU and memory quotas of this process's cgroup, such as a container's. See cgroups(7)."""

from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Final

_MOUNT_DIR: Final = Path("/sys/fs/cgroup")
_MEMBERSHIP_FILE: Final = Path("/proc/self/cgroup")


def read_cpu_quota() -> float | None:
    """Return the number of CPUs that the strictest quota allows, or None if there is no quota."""
    limits = (
        _read_numbers(directory / "cpu.max")
        or _read_numbers(directory / "cpu.cfs_quota_us") + _read_numbers(directory / "cpu.cfs_period_us")
        for directory in _list_cgroups("cpu")
    )
    return min((limit[0] / limit[1] for limit in limits if len(limit) == 2), default=None)


def read_memory_quota() -> int | None:
    """Return the strictest memory limit in bytes, or None if there is none."""
    files = (
        directory / name for directory in _list_cgroups("memory") for name in ("memory.max", "memory.limit_in_bytes")
    )
    return min((number for file in files for number in _read_numbers(file)), default=None)


def _list_cgroups(controller: str) -> Iterator[Path]:
    """Yield this process's cgroup and its ancestors, in both versions. A container may see only the last, its own."""
    for line in _read(_MEMBERSHIP_FILE).splitlines():
        _, controllers, name = line.split(":", 2)
        if not controllers or controller in controllers.split(","):
            path = PurePosixPath(name.lstrip("/"))
            yield from (_MOUNT_DIR / (controllers and controller) / part for part in (path, *path.parents))


def _read_numbers(file: Path) -> list[int]:
    """Return the positive numbers in a file. `max` and -1 mean that there is no limit."""
    return [int(word) for word in _read(file).split() if word.isdecimal() and int(word)]


def _read(file: Path) -> str:
    try:
        return file.read_text(errors="surrogateescape")
    except OSError:
        return ""
