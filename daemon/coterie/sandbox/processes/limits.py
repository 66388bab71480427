"""Keeps a job within the limits of its worker: by the kernel where it can, and by looking where it cannot."""

import os
import resource
import time

from coterie.sandbox.processes.process_table import descendants, memory_of, open_files
from coterie.sandbox.processes.shared_memory import SharedMemory, places

LOOK_S = 0.5
SPARE_PROCESSES = 8
"""Processes that the kernel allows beyond the limit: for those that supervise, and to see that the limit is reached."""
_SIGXFSZ = 25
_WALK_SHARE = 20  # a walk through the job's folders may take one twentieth of the time
_WALK_S_MIN = 1.0
_ENTRY_BYTES_MIN = 512  # an empty file takes an inode at least
_BLOCK_BYTES = 512
_NPROC_OF_NAMESPACES = (5, 14)  # Linux counts processes by user namespace since then


class LimitKeeper:
    """The limits of a job; 0 is no limit. `disk`: bytes below `folders`; `memory`: bytes of all its processes.

    `events` are files of control groups in which the kernel counts what it killed for want of memory.
    """

    def __init__(
        self, cpus: float, memory: int, processes: int, disk: int, files: int, folders: list[str], events: list[str]
    ) -> None:
        self._cpus = cpus
        self._memory = memory
        self._processes = processes
        self._disk = disk
        self._files = files
        self._folders = folders
        self._events = [os.open(path, os.O_RDONLY | os.O_CLOEXEC) for path in events]
        self._kills = self._count_kills()
        self._shared_outside = places()
        self._shared = SharedMemory(self._shared_outside)
        self._disk_allowed = disk
        self._walk_at = 0.0
        self._measured = 0
        self._taken = 0
        self._is_memory_full = False

    def apply(self, has_own_users: bool) -> None:
        """Sets what the kernel holds each process to, and with users of its own (a user namespace) the whole job.

        The walls stand by now.
        """
        self._shared = SharedMemory(self._shared_outside)
        _lower(resource.RLIMIT_NOFILE, self._files)
        _lower(resource.RLIMIT_FSIZE, self._disk)
        if has_own_users and _kernel() >= _NPROC_OF_NAMESPACES:
            _lower(resource.RLIMIT_NPROC, self._processes and self._processes + SPARE_PROCESSES)
        if self._cpus:
            mine = sorted(os.sched_getaffinity(0))
            count = max(1, -int(-self._cpus // 1))
            first = os.getpid() % len(mine)  # or all jobs would share the first ones
            os.sched_setaffinity(0, (mine + mine)[first : first + count])

    def exceeded(self) -> str:
        """The limit that the job is beyond, as a sentence; empty for none."""
        found = descendants()
        self._shared.notice(found)
        if self._processes and len(found) >= self._processes:
            return self._of_processes()
        if self._memory and not self._events and self._used_memory(found) > self._memory:
            return self._of_memory()
        if self._disk and self._used_disk(found) > self._disk_allowed:
            self._disk_allowed = self._measured  # steps that clean up may run
            return f"The job wrote more than the {size_text(self._disk)} that it may keep on the disk (job_disk)."
        return ""

    def reason_for(self, status: int) -> str:
        """The limit by which a command ended, where the kernel saw to it."""
        kills = self._count_kills()
        if kills > self._kills:
            self._kills = kills
            return self._of_memory()
        if self._processes and len(descendants()) >= self._processes:
            return self._of_processes()
        number = os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status) - 128
        if self._disk and number == _SIGXFSZ:
            return (
                f"The job wrote a file of more than {size_text(self._disk)}, which is all that it may keep (job_disk)."
            )
        return ""

    def _of_processes(self) -> str:
        return f"The job ran {self._processes} processes at a time, which is beyond its limit (job_processes)."

    def before_kill(self, processes: list[int]) -> None:
        """Finds out what the job's processes have in shared memory."""
        self._shared.notice(processes)

    def after_kill(self) -> None:
        """The job loses what it keeps in shared memory, if that was too much: steps that clean up may run."""
        if self._is_memory_full:
            self._is_memory_full = False
            self._shared.clear()

    def end(self) -> None:
        """Removes what the job has left in the machine's shared memory; its own ends with it."""
        self._shared.leave()

    def _of_memory(self) -> str:
        self._is_memory_full = True
        return f"The job used more than its {size_text(self._memory)} of memory (job_memory)."

    def _used_memory(self, processes: list[int]) -> int:
        """The memory of the job alone. What forks share counts once, which takes longer to find out."""
        kept = self._shared.kept(processes)
        apart = sum(kept.values()) + self._shared.stored()
        used = apart + sum(memory_of(pid, exact=False) for pid in processes)
        if used <= self._memory:
            return used
        return apart + sum(memory_of(pid, exact=True) + self._shared.mapped(pid, kept) for pid in processes)

    def _used_disk(self, processes: list[int]) -> int:
        """The last measurement. It is renewed after a while, or when the disk has filled by as much as was left."""
        now, taken = time.monotonic(), _taken(self._folders)
        if now >= self._walk_at or taken - self._taken > self._disk_allowed - self._measured:
            self._taken = taken
            self._measured = sum(size_of_tree(folder) for folder in self._folders)
            self._measured += _size_of_nameless(processes, {os.stat(folder).st_dev for folder in self._folders})
            self._walk_at = now + max(_WALK_S_MIN, _WALK_SHARE * (time.monotonic() - now))
        return self._measured

    def _count_kills(self) -> int:
        total = 0
        for file in self._events:
            words = os.pread(file, 4096, 0).split()
            total += int(words[words.index(b"oom_kill") + 1]) if b"oom_kill" in words else 0
        return total


def _lower(which: int, limit: int) -> None:
    """Sets a limit, unless there is a lower one."""
    _, hard = resource.getrlimit(which)
    if limit and (hard == resource.RLIM_INFINITY or limit < hard):
        resource.setrlimit(which, (limit, limit))


def _kernel() -> tuple[int, int]:
    major, minor = os.uname().release.split(".")[:2]
    return int(major), int("".join(character for character in minor if character.isdigit()) or 0)


def _taken(folders: list[str]) -> int:
    """Bytes that are in use on the file systems of the folders, by whomever."""
    states = {state.f_fsid: (state.f_blocks - state.f_bfree) * state.f_frsize for state in map(os.statvfs, folders)}
    return sum(states.values())


def size_of_tree(folder: str) -> int:
    """Bytes on the disk below a folder; what cannot be read, or goes away meanwhile, does not count."""
    total, pending = 0, [folder]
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


def _size_of_nameless(processes: list[int], disks: set[int]) -> int:
    """Bytes of files on those disks that were removed, and stay for as long as one of the processes has them open."""
    sizes = {
        (status.st_dev, status.st_ino): status.st_blocks * _BLOCK_BYTES
        for status in open_files(processes)
        if status.st_nlink == 0 and status.st_dev in disks
    }
    return sum(sizes.values())


def _size_of(entry: "os.DirEntry[str]") -> int:
    try:
        return max(entry.stat(follow_symlinks=False).st_blocks * _BLOCK_BYTES, _ENTRY_BYTES_MIN)
    except OSError:
        return 0


def size_text(amount: int) -> str:
    """An amount of bytes as people read it."""
    for unit, name in ((2**30, "GiB"), (2**20, "MiB"), (2**10, "KiB")):
        if amount >= unit:
            return f"{amount / unit:.4g} {name}"
    return f"{amount} bytes"
