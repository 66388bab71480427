"""Measures the CPU time and memory of a job's containers, from the cgroups that the engine creates for them.

The machine's engine starts containers outside the job's process tree, so the job's supervisor does not see them.
"""

import re
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.containers.engine import Engine, EngineFailed
from coterie.actions.runner.containers.engines import ContainerInfo, inspect

SAMPLE_INTERVAL_S: Final = 0.5


@dataclass(frozen=True, slots=True)
class _Counters:
    cpu_ms: int = 0
    memory: int = 0
    oom_kills: int = 0


@dataclass(frozen=True, slots=True)
class _Cgroup:
    """The directories of a container's cgroup. With cgroup v2, they are the same."""

    cpu: Path
    memory: Path

    def read(self) -> _Counters:
        """Raise OSError once the container has exited. Like the supervisor, this does not count cached files."""
        memory = _read_values(self.memory / "memory.stat")
        if "anon" in memory:  # cgroup v2
            cpu_ms = _read_values(self.cpu / "cpu.stat")["usage_usec"] // 1000
            used, events = memory["anon"] + memory.get("shmem", 0), "memory.events"
        else:
            cpu_ms = int((self.cpu / "cpuacct.usage").read_text(encoding="ascii")) // 1_000_000
            used, events = memory.get("total_rss", 0) + memory.get("total_shmem", 0), "memory.oom_control"
        return _Counters(cpu_ms, used, _read_values(self.memory / events).get("oom_kill", 0))


def _read_values(path: Path) -> dict[str, int]:
    return {name: int(value) for name, value in map(str.split, path.read_text(encoding="ascii").splitlines())}


def _find_cgroup(container: ContainerInfo, root: Path) -> _Cgroup | None:
    """Return the container's own cgroup, or None if it has exited, runs on another host or shares a cgroup."""
    try:
        text = (root / f"proc/{container.pid}/cgroup").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    hierarchies = re.findall(rf"^\d+:([^:\n]*):/(.*?{re.escape(container.id)}[^/\n]*)", text, re.MULTILINE)
    directories = {
        controller: root / "sys/fs/cgroup" / controllers / path
        for controllers, path in hierarchies
        for controller in controllers.split(",")
    }
    cpu, memory = (directories.get(controller, directories.get("")) for controller in ("cpuacct", "memory"))
    return _Cgroup(cpu, memory) if cpu and memory else None


@dataclass(slots=True)
class ContainerUsage:
    """The usage of all containers of one job, on the machine whose file system starts at `root`."""

    root: Path = Path("/")
    _counters: dict[_Cgroup, _Counters] = field(default_factory=dict[_Cgroup, _Counters])
    _starting: set[str] = field(default_factory=set[str])
    _cpu_ms: int = 0
    _peak_memory: int = 0
    _oom_kills: int = 0

    def track(self, container: ContainerInfo) -> None:
        """Measure a running container until it exits."""
        if cgroup := _find_cgroup(container, self.root):
            self._counters[cgroup] = _Counters()

    @contextmanager
    def track_by_name(self, name: str) -> Generator[None]:
        """Measure a container that starts during the block."""
        self._starting.add(name)
        try:
            yield
        finally:
            self._starting.discard(name)

    async def run(self, engine: Engine) -> None:
        """Sample the containers until cancelled."""
        while True:
            await trio.sleep(SAMPLE_INTERVAL_S)
            for name in list(self._starting):
                if await self._try_tracking(engine, name):
                    self._starting.discard(name)
            self._sample()

    async def _try_tracking(self, engine: Engine, name: str) -> bool:
        """Return False if the container has not started yet."""
        try:
            container = await inspect(engine, name)
        except EngineFailed:  # the engine has not created it yet
            return False
        self.track(container)
        return container.is_running

    def _sample(self) -> None:
        for cgroup, previous in list(self._counters.items()):
            try:
                current = self._counters[cgroup] = cgroup.read()
            except OSError:  # the container has exited, or its cgroup has no memory controller
                del self._counters[cgroup]
            else:
                self._cpu_ms += current.cpu_ms - previous.cpu_ms
                self._oom_kills += current.oom_kills - previous.oom_kills
        self._peak_memory = max(self._peak_memory, sum(counters.memory for counters in self._counters.values()))

    def has_run_out_of_memory(self) -> bool:
        """Return whether the kernel has killed a process for lack of memory since the previous `take`."""
        self._sample()
        return self._oom_kills > 0

    def take(self) -> tuple[int, int]:
        """Return the CPU time in milliseconds and the peak memory in bytes since the previous call."""
        self._sample()
        usage = self._cpu_ms, self._peak_memory
        self._cpu_ms = self._peak_memory = self._oom_kills = 0
        return usage
