"""Enforces a job's resource limits, through the kernel where possible and by polling otherwise."""

import os
import resource
import time

from coterie.sandbox.processes.process_table import descendants, memory_of, open_files
from coterie.sandbox.processes.shared_memory import SharedMemory, places

LOOK_S = 0.5
SPARE_PROCESSES = 8
"""Extra processes that the kernel allows, for the supervising processes and to detect that the limit was reached."""
_SIGXFSZ = 25
_WALK_SHARE = 20  # scanning the job's directories may use at most 1/20 of the time
_WALK_S_MIN = 1.0
_ENTRY_BYTES_MIN = 512  # even an empty file uses an inode
_BLOCK_BYTES = 512
_NPROC_OF_NAMESPACES = (5, 14)  # since this version, Linux counts processes per user namespace


class LimitKeeper:
    """The enforcer of a job's resource limits, where 0 means unlimited.

    `disk` limits the bytes under `directories`, and `memory` the bytes used by all of the job's processes.
    `oom_event_files` are the cgroup files in which the kernel counts OOM kills.
    """

    def __init__(
        self,
        cpus: float,
        memory: int,
        processes: int,
        disk: int,
        files: int,
        directories: list[str],
        oom_event_files: list[str],
    ) -> None:
        self._cpus = cpus
        self._memory = memory
        self._processes = processes
        self._disk = disk
        self._files = files
        self._folders = directories
        self._events = [os.open(path, os.O_RDONLY | os.O_CLOEXEC) for path in oom_event_files]
        self._kills = self._count_kills()
        self._shared_outside = places()
        self._shared = SharedMemory(self._shared_outside)
        self._disk_allowed = disk
        self._walk_at = 0.0
        self._measured = 0
        self._taken = 0
        self._is_memory_full = False

    def apply(self, has_own_users: bool) -> None:
        """Set the per-process limits and, in a user namespace, the job-wide process limit.

        Call this after entering the sandbox.
        """
        self._shared = SharedMemory(self._shared_outside)
        _lower(resource.RLIMIT_NOFILE, self._files)
        _lower(resource.RLIMIT_FSIZE, self._disk)
        if has_own_users and _kernel() >= _NPROC_OF_NAMESPACES:
            _lower(resource.RLIMIT_NPROC, self._processes and self._processes + SPARE_PROCESSES)
        if self._cpus:
            allowed_cpus = sorted(os.sched_getaffinity(0))
            count = max(1, -int(-self._cpus // 1))
            first = os.getpid() % len(allowed_cpus)  # otherwise all jobs would share the first CPUs
            os.sched_setaffinity(0, (allowed_cpus + allowed_cpus)[first : first + count])

    def exceeded(self) -> str:
        """Return a message about the limit that the job has exceeded, or an empty string."""
        processes = descendants()
        self._shared.notice(processes)
        if self._processes and len(processes) >= self._processes:
            return self._of_processes()
        if self._memory and not self._events and self._used_memory(processes) > self._memory:
            return self._of_memory()
        if self._disk and self._used_disk(processes) > self._disk_allowed:
            self._disk_allowed = self._measured  # allow cleanup steps to run
            return f"The job exceeded its disk limit of {size_text(self._disk)} (job_disk)."
        return ""

    def reason_for(self, status: int) -> str:
        """Return a message if a command failed because of a kernel-enforced limit, or an empty string."""
        kills = self._count_kills()
        if kills > self._kills:
            self._kills = kills
            return self._of_memory()
        if self._processes and len(descendants()) >= self._processes:
            return self._of_processes()
        number = os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status) - 128
        if self._disk and number == _SIGXFSZ:
            return f"The job wrote a file larger than its disk limit of {size_text(self._disk)} (job_disk)."
        return ""

    def _of_processes(self) -> str:
        return f"The job reached its limit of {self._processes} concurrent processes (job_processes)."

    def before_kill(self, processes: list[int]) -> None:
        """Record the shared memory of the job's processes before they are killed."""
        self._shared.notice(processes)

    def after_kill(self) -> None:
        """Free the job's shared memory if it exceeded the memory limit, so that cleanup steps can run."""
        if self._is_memory_full:
            self._is_memory_full = False
            self._shared.clear()

    def end(self) -> None:
        """Remove the job's leftovers from the host's shared memory. Private shared memory is freed automatically."""
        self._shared.leave()

    def _of_memory(self) -> str:
        self._is_memory_full = True
        return f"The job exceeded its memory limit of {size_text(self._memory)} (job_memory)."

    def _used_memory(self, processes: list[int]) -> int:
        """Return the job's memory use.

        A fast estimate is used while it is within the limit. The slower exact measurement counts shared pages once.
        """
        shared_files = self._shared.kept(processes)
        shared_bytes = sum(shared_files.values()) + self._shared.stored()
        used = shared_bytes + sum(memory_of(pid, exact=False) for pid in processes)
        if used <= self._memory:
            return used
        return shared_bytes + sum(
            memory_of(pid, exact=True) + self._shared.mapped(pid, shared_files) for pid in processes
        )

    def _used_disk(self, processes: list[int]) -> int:
        """Return the job's cached disk use.

        Rescan periodically, or as soon as the file system's use has grown by more than the job's remaining quota.
        """
        now, file_system_used = time.monotonic(), _taken(self._folders)
        if now >= self._walk_at or file_system_used - self._taken > self._disk_allowed - self._measured:
            self._taken = file_system_used
            self._measured = sum(size_of_tree(directory) for directory in self._folders)
            self._measured += _size_of_nameless(processes, {os.stat(directory).st_dev for directory in self._folders})
            self._walk_at = now + max(_WALK_S_MIN, _WALK_SHARE * (time.monotonic() - now))
        return self._measured

    def _count_kills(self) -> int:
        total = 0
        for file in self._events:
            words = os.pread(file, 4096, 0).split()
            total += int(words[words.index(b"oom_kill") + 1]) if b"oom_kill" in words else 0
        return total


def _lower(kind: int, limit: int) -> None:
    """Set a resource limit unless a lower one is already in effect."""
    _, hard = resource.getrlimit(kind)
    if limit and (hard == resource.RLIM_INFINITY or limit < hard):
        resource.setrlimit(kind, (limit, limit))


def _kernel() -> tuple[int, int]:
    major, minor = os.uname().release.split(".")[:2]
    return int(major), int("".join(character for character in minor if character.isdigit()) or 0)


def _taken(directories: list[str]) -> int:
    """Return the total bytes in use on the file systems that contain `directories`."""
    states = {state.f_fsid: (state.f_blocks - state.f_bfree) * state.f_frsize for state in map(os.statvfs, directories)}
    return sum(states.values())


def size_of_tree(directory: str) -> int:
    """Return the disk use of a directory tree in bytes, skipping entries that are unreadable or disappear."""
    total, pending = 0, [directory]
    while pending:
        try:
            entries = list(os.scandir(pending.pop()))
        except OSError:
            continue
        for entry in entries:
            total += _size_of(entry)
            if entry.is_dir(follow_symlinks=False):
                pending.append(entry.path)
    return total


def _size_of_nameless(processes: list[int], devices: set[int]) -> int:
    """Return the size of the deleted files on `devices` that `processes` still have open."""
    sizes = {
        (status.st_dev, status.st_ino): status.st_blocks * _BLOCK_BYTES
        for status in open_files(processes)
        if status.st_nlink == 0 and status.st_dev in devices
    }
    return sum(sizes.values())


def _size_of(entry: "os.DirEntry[str]") -> int:
    try:
        return max(entry.stat(follow_symlinks=False).st_blocks * _BLOCK_BYTES, _ENTRY_BYTES_MIN)
    except OSError:
        return 0


def size_text(amount: int) -> str:
    """Format a number of bytes with binary units."""
    for unit, name in ((2**30, "GiB"), (2**20, "MiB"), (2**10, "KiB")):
        if amount >= unit:
            return f"{amount / unit:.4g} {name}"
    return f"{amount} bytes"
