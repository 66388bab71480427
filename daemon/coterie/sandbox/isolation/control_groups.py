"""Limits that the kernel keeps for a whole job: control groups, where this daemon may make some.

Source: docs.kernel.org, admin-guide/cgroup-v2.html and cgroup-v1. A systemd unit allows it with `Delegate=`.
"""

import os
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.sandbox.isolation.isolation import Limits
from coterie.sandbox.processes.limits import SPARE_PROCESSES

CONTROLLERS: Final = ("cpu", "memory", "pids")
_ROOT: Final = Path("/sys/fs/cgroup")
_PREFIX: Final = "coterie-"
_PERIOD_US: Final = 100_000


@dataclass(frozen=True, slots=True)
class ControlGroup:
    """Files of one job's groups: where it joins them, and where the kernel counts what it killed for want of memory."""

    joins: tuple[str, ...] = ()
    events: tuple[str, ...] = ()


class ControlGroups:
    """Makes a group for each job below `parents`, which are by controller, or all one in the second version."""

    def __init__(self, parents: Mapping[str, Path]) -> None:
        self._parents = parents
        for parent in set(parents.values()):
            _sweep(parent)

    @contextmanager
    def one(self, job: str, limits: Limits) -> Generator[ControlGroup]:
        """A group for a job; an empty one where none can be made. It goes with its last process."""
        name = f"{_PREFIX}{os.getpid()}-{job}"
        unified = len(set(self._parents.values())) == 1
        wanted = {"cpu": limits.cpus, "memory": limits.memory, "pids": limits.processes}
        folders = {each: parent / name for each, parent in self._parents.items() if unified or wanted[each]}
        try:
            for folder in set(folders.values()):
                folder.mkdir()
            for file, value in _settings(folders, limits, unified):
                file.write_text(value)
            events = "memory.events" if unified else "memory.oom_control"
            group = ControlGroup(
                joins=tuple(str(folder / "cgroup.procs") for folder in set(folders.values())),
                events=(str(folders["memory"] / events),) if folders and limits.memory else (),
            )
        except OSError:
            group = ControlGroup()  # the supervisor looks after the limits itself
        try:
            yield group
        finally:
            for folder in set(folders.values()):
                with suppress(OSError):  # what could not be killed still lives there
                    folder.rmdir()


def _sweep(parent: Path) -> None:
    """Removes the groups of processes that were killed."""
    for left in parent.glob(f"{_PREFIX}*-*"):
        if not Path("/proc", left.name.removeprefix(_PREFIX).partition("-")[0]).exists():
            with suppress(OSError):
                left.rmdir()


def _settings(folders: Mapping[str, Path], limits: Limits, unified: bool) -> Generator[tuple[Path, str]]:
    if folders and limits.memory:
        yield folders["memory"] / ("memory.max" if unified else "memory.limit_in_bytes"), str(limits.memory)
    if folders and limits.processes:
        yield folders["pids"] / "pids.max", str(limits.processes + SPARE_PROCESSES)
    if folders and limits.cpus:
        quota_us = round(limits.cpus * _PERIOD_US)
        if unified:
            yield folders["cpu"] / "cpu.max", f"{quota_us} {_PERIOD_US}"
        else:
            yield folders["cpu"] / "cpu.cfs_quota_us", str(quota_us)


def find_control_groups(root: Path = _ROOT, own: Path = Path("/proc/self/cgroup")) -> ControlGroups:
    """Finds the groups below this process's own ones, if it may make any there."""
    paths: dict[str, str] = {}
    with suppress(OSError):
        for line in own.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            paths.update(dict.fromkeys(controllers.split(","), path.strip("/")))
    apart = {name: root / name / paths.get(name, "") for name in CONTROLLERS}
    if all(os.access(folder, os.W_OK) and (folder / "cgroup.procs").exists() for folder in apart.values()):
        return ControlGroups(apart)
    folder = root / paths.get("", "")
    return ControlGroups(dict.fromkeys(CONTROLLERS, folder) if _opened(folder) else {})


def _opened(folder: Path) -> bool:
    """Lets groups below one have limits. Only processes of this program may be in it: they move one further down."""
    try:
        if not set(CONTROLLERS) <= set((folder / "cgroup.controllers").read_text().split()):
            return False
        if set(CONTROLLERS) <= set((folder / "cgroup.subtree_control").read_text().split()):
            return os.access(folder, os.W_OK)
        inside = (folder / "cgroup.procs").read_text().split()
        if inside != [str(os.getpid())]:
            return False
        (folder / "daemon").mkdir(exist_ok=True)
        (folder / "daemon" / "cgroup.procs").write_text(inside[0])
        (folder / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in CONTROLLERS))
    except OSError:
        return False
    return True
