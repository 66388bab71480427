"""Per-job resource limits enforced through cgroups, if the daemon is allowed to create them.

A systemd unit grants this with `Delegate=`. Source: docs.kernel.org, admin-guide/cgroup-v2.html and cgroup-v1.
"""

import os
from collections.abc import Generator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Final

from coterie.sandbox.isolation.isolation import ResourceLimits
from coterie.sandbox.processes.limits import SPARE_PROCESSES

CONTROLLERS: Final = ("cpu", "memory", "pids")
_ROOT: Final = Path("/sys/fs/cgroup")
_PREFIX: Final = "coterie-"
_PERIOD_US: Final = 100_000
_PROCESSES_GROUP: Final = "job"
"""The child that has the processes. A step can mount its own cgroup in a user namespace, and change its limits."""
GROUPS_REMOVED_MAX: Final = 1000
"""Steps can create any number of cgroups below their own."""


@dataclass(frozen=True, slots=True)
class ControlGroup:
    """A job's cgroups, as the paths of their `cgroup.procs` files and of the files that count OOM kills."""

    procs_files: tuple[str, ...] = ()
    oom_event_files: tuple[str, ...] = ()


class ControlGroups:
    """A factory for per-job cgroups. `parents` maps controllers to parent cgroups, which are all the same in v2."""

    def __init__(self, parents: Mapping[str, Path]) -> None:
        self._parents = parents
        for parent in set(parents.values()):
            _remove_stale_groups(parent)

    @contextmanager
    def create_for_job(self, job: str, limits: ResourceLimits) -> Generator[ControlGroup]:
        """Create a job's cgroups, and remove them on exit. Yield an empty ControlGroup if they cannot be created."""
        name = f"{_PREFIX}{os.getpid()}-{job}"
        unified = len(set(self._parents.values())) == 1
        requested = {"cpu": limits.cpus, "memory": limits.memory, "pids": limits.processes}
        directories = {
            controller: parent / name
            for controller, parent in self._parents.items()
            if requested[controller] or (unified and any(requested.values()))
        }
        try:
            for directory in set(directories.values()):
                directory.mkdir()
                (directory / _PROCESSES_GROUP).mkdir()
            for file, value in _build_limit_settings(directories, limits, unified):
                file.write_text(value)
            events = "memory.events" if unified else f"{_PROCESSES_GROUP}/memory.oom_control"  # v1 counts per group
            group = ControlGroup(
                procs_files=tuple(str(path / _PROCESSES_GROUP / "cgroup.procs") for path in set(directories.values())),
                oom_event_files=(str(directories["memory"] / events),) if directories and limits.memory else (),
            )
        except OSError:
            group = ControlGroup()  # the supervisor enforces the limits by polling instead
        try:
            yield group
        finally:
            for directory in set(directories.values()):
                _remove_group(directory)


def _remove_group(directory: Path) -> None:
    """Remove a cgroup and its descendants, unless one still contains a process that could not be killed."""
    groups = [directory]
    with suppress(OSError):
        for group in groups:  # the list grows during the loop
            groups += islice(filter(Path.is_dir, group.iterdir()), GROUPS_REMOVED_MAX - len(groups))
        for group in reversed(groups):
            group.rmdir()


def _remove_stale_groups(parent: Path) -> None:
    """Remove the cgroups left behind by Coterie processes that were killed."""
    for group_dir in parent.glob(f"{_PREFIX}*-*"):
        if not Path("/proc", group_dir.name.removeprefix(_PREFIX).partition("-")[0]).exists():
            _remove_group(group_dir)


def _build_limit_settings(
    directories: Mapping[str, Path], limits: ResourceLimits, unified: bool
) -> Generator[tuple[Path, str]]:
    if directories and limits.memory:
        yield directories["memory"] / ("memory.max" if unified else "memory.limit_in_bytes"), str(limits.memory)
    if directories and limits.processes:
        yield directories["pids"] / "pids.max", str(limits.processes + SPARE_PROCESSES)
    if directories and limits.cpus:
        quota_us = round(limits.cpus * _PERIOD_US)
        if unified:
            yield directories["cpu"] / "cpu.max", f"{quota_us} {_PERIOD_US}"
        else:
            yield directories["cpu"] / "cpu.cfs_quota_us", str(quota_us)


def find_control_groups(root: Path = _ROOT, cgroup_file: Path = Path("/proc/self/cgroup")) -> ControlGroups:
    """Return a factory that creates cgroups under this process's cgroup.

    If this process is not permitted to create cgroups, the factory creates none.
    """
    paths: dict[str, str] = {}
    with suppress(OSError):
        for line in cgroup_file.read_text().splitlines():
            _, controllers, path = line.split(":", 2)
            paths.update(dict.fromkeys(controllers.split(","), path.strip("/")))
    v1_parents = {name: root / name / paths.get(name, "") for name in CONTROLLERS}
    if all(
        os.access(directory, os.W_OK) and (directory / "cgroup.procs").exists() for directory in v1_parents.values()
    ):
        return ControlGroups(v1_parents)
    directory = root / paths.get("", "")
    return ControlGroups(dict.fromkeys(CONTROLLERS, directory) if _enable_controllers(directory) else {})


def _enable_controllers(directory: Path) -> bool:
    """Enable the controllers for the children of a v2 cgroup, and return whether that succeeded.

    A cgroup that distributes resources cannot contain processes. If this process is the only member, it moves into a
    child cgroup.
    """
    try:
        if not set(CONTROLLERS) <= set((directory / "cgroup.controllers").read_text().split()):
            return False
        if set(CONTROLLERS) <= set((directory / "cgroup.subtree_control").read_text().split()):
            return os.access(directory, os.W_OK)
        pids = (directory / "cgroup.procs").read_text().split()
        if pids != [str(os.getpid())]:
            return False
        (directory / "daemon").mkdir(exist_ok=True)
        (directory / "daemon" / "cgroup.procs").write_text(pids[0])
        (directory / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in CONTROLLERS))
    except OSError:
        return False
    return True
