"""Enforces a job's resource limits, through the kernel where possible and by polling otherwise."""

import os
import resource
import time

from coterie.formats.humanize import format_binary_size
from coterie.sandbox.processes.process_table import list_descendants, measure_process_memory, stat_open_files
from coterie.sandbox.processes.shared_memory import SharedMemory, get_shm_identity

POLL_INTERVAL_S = 0.5
SPARE_PROCESSES = 8
"""The number of processes that the kernel allows beyond the job's limit.

The margin covers the supervising processes, and makes it possible to detect that the limit was reached.
"""
_SIGXFSZ = 25
_SCAN_INTERVAL_FACTOR = 20  # scanning the job's directories may use at most 1/20 of the time
_SCAN_INTERVAL_S_MIN = 1.0
_SAMPLE_INTERVAL_FACTOR = 50  # sampling the peak memory may use at most 1/50 of a CPU
_ENTRY_BYTES_MIN = 512  # even an empty file uses an inode
_BLOCK_BYTES = 512
_NAMESPACED_NPROC_KERNEL = (5, 14)  # since this version, Linux counts processes per user namespace


class LimitEnforcer:
    """The enforcer of a job's resource limits, where 0 means unlimited.

    The job runs on the CPUs with the numbers `cpus`, or on all if there are none.
    `disk` limits the bytes under `directories`, and `memory` the bytes used by all of the job's processes.
    `oom_event_files` are the cgroup files in which the kernel counts OOM kills.
    """

    def __init__(
        self,
        cpus: list[int],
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
        self._paths = directories
        self._directories: list[int] = []
        self._oom_event_files = [os.open(path, os.O_RDONLY | os.O_CLOEXEC) for path in oom_event_files]
        self._oom_kills = self._count_oom_kills()
        self._host_shm_identity = get_shm_identity()
        self._shared_memory = SharedMemory(self._host_shm_identity)
        self._disk_allowed = disk
        self._next_scan_at = 0.0
        self._disk_used = 0
        self._file_system_used = 0
        self._is_memory_full = False
        self._peak_memory = 0
        self._next_sample_at = 0.0

    def apply(self, has_user_namespace: bool, hidden_directories: list[int], writes_volume: bool = False) -> None:
        """Set the per-process limits and, in a user namespace, the job-wide process limit.

        Call this after entering the sandbox. `hidden_directories` are descriptors of further directories that count
        toward the disk limit.
        """
        if self._disk:  # a path would not do, because steps may be able to rename its parents
            self._directories = [*(os.open(path, os.O_PATH) for path in self._paths), *hidden_directories]
        self._shared_memory = SharedMemory(self._host_shm_identity)
        _lower_rlimit(resource.RLIMIT_NOFILE, self._files)
        if not writes_volume:  # this limit would apply to the volume's files too
            _lower_rlimit(resource.RLIMIT_FSIZE, self._disk)
        if has_user_namespace and _get_kernel_version() >= _NAMESPACED_NPROC_KERNEL:
            _lower_rlimit(resource.RLIMIT_NPROC, self._processes and self._processes + SPARE_PROCESSES)
        if self._cpus:
            os.sched_setaffinity(0, self._cpus)

    def check_limits(self) -> str:
        """Return a message about the limit that the job has exceeded, or an empty string."""
        processes = list_descendants()
        self._shared_memory.poll(processes)
        self._sample_memory(processes)
        if self._processes and len(processes) >= self._processes:
            return self._describe_process_limit()
        if self._memory and not self._oom_event_files and self._measure_memory(processes) > self._memory:
            return self._record_memory_exceeded()
        if self._disk and self._measure_disk(processes) > self._disk_allowed:
            self._disk_allowed = self._disk_used  # allow cleanup steps to run
            return f"The job exceeded its disk limit of {format_binary_size(self._disk)} (job_disk)."
        return ""

    def _sample_memory(self, processes: list[int]) -> None:
        """Update the peak, which is only reported. The memory limit has its own measurement.

        The exact measurement walks the page tables, and is needed only if the estimate exceeds the peak. That is always
        so if forked processes share many pages, so expensive samples are taken less often.
        """
        now, cpu_s = time.monotonic(), time.process_time()
        if now < self._next_sample_at:
            return
        if sum(measure_process_memory(pid, exact=False) for pid in processes) > self._peak_memory:
            used = sum(measure_process_memory(pid, exact=True) for pid in processes)
            self._peak_memory = max(self._peak_memory, used)
        self._next_sample_at = now + _SAMPLE_INTERVAL_FACTOR * (time.process_time() - cpu_s)

    def take_peak_memory(self) -> int:
        """Return the highest sampled memory use of all processes together since the previous call."""
        peak, self._peak_memory = self._peak_memory, 0
        self._next_sample_at = 0.0
        return peak

    def explain_exit(self, status: int) -> str:
        """Return a message if a command failed because of a kernel-enforced limit, or an empty string."""
        kills = self._count_oom_kills()
        if kills > self._oom_kills:
            self._oom_kills = kills
            return self._record_memory_exceeded()
        if self._processes and len(list_descendants()) >= self._processes:
            return self._describe_process_limit()
        number = os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status) - 128
        if self._disk and number == _SIGXFSZ:
            return f"The job wrote a file larger than its disk limit of {format_binary_size(self._disk)} (job_disk)."
        return ""

    def _describe_process_limit(self) -> str:
        return f"The job reached its limit of {self._processes} concurrent processes (job_processes)."

    def before_kill(self, processes: list[int]) -> None:
        """Record the shared memory of the job's processes before they are killed."""
        self._shared_memory.poll(processes)

    def after_kill(self) -> None:
        """Free the job's shared memory if it exceeded the memory limit, so that cleanup steps can run."""
        if self._is_memory_full:
            self._is_memory_full = False
            self._shared_memory.clear()

    def close(self) -> None:
        """Remove the job's leftovers from the host's shared memory. Private shared memory is freed automatically."""
        self._shared_memory.release()

    def _record_memory_exceeded(self) -> str:
        self._is_memory_full = True
        limit = format_binary_size(self._memory)
        return f"The job exceeded its memory limit of {limit} (job_memory). {suggest_memory_label(self._memory)}"

    def _measure_memory(self, processes: list[int]) -> int:
        """Return the job's memory use.

        A fast estimate is used while it is within the limit. The slower exact measurement counts shared pages once.
        """
        shared_files = self._shared_memory.measure_files(processes)
        shared_bytes = sum(shared_files.values()) + self._shared_memory.measure_private()
        used = shared_bytes + sum(measure_process_memory(pid, exact=False) for pid in processes)
        if used <= self._memory:
            return used
        return shared_bytes + sum(
            measure_process_memory(pid, exact=True) + self._shared_memory.measure_mappings(pid, shared_files)
            for pid in processes
        )

    def _measure_disk(self, processes: list[int]) -> int:
        """Return the job's cached disk use.

        Rescan periodically, or as soon as the file system's use has grown by more than the job's remaining quota.
        """
        now, file_system_used = time.monotonic(), _measure_file_system_use(self._directories)
        if (
            now >= self._next_scan_at
            or file_system_used - self._file_system_used > self._disk_allowed - self._disk_used
        ):
            self._file_system_used = file_system_used
            self._disk_used = sum(measure_tree(".", directory) for directory in self._directories)
            self._disk_used += _measure_deleted_files(
                processes, {os.stat(directory).st_dev for directory in self._directories}
            )
            self._next_scan_at = now + max(_SCAN_INTERVAL_S_MIN, _SCAN_INTERVAL_FACTOR * (time.monotonic() - now))
        return self._disk_used

    def _count_oom_kills(self) -> int:
        total = 0
        for file in self._oom_event_files:
            words = os.pread(file, 4096, 0).split()
            total += int(words[words.index(b"oom_kill") + 1]) if b"oom_kill" in words else 0
        return total


def _lower_rlimit(kind: int, limit: int) -> None:
    """Set a resource limit unless a lower one is already in effect."""
    _, hard = resource.getrlimit(kind)
    if limit and (hard == resource.RLIM_INFINITY or limit < hard):
        resource.setrlimit(kind, (limit, limit))


def _get_kernel_version() -> tuple[int, int]:
    major, minor = os.uname().release.split(".")[:2]
    return int(major), int("".join(character for character in minor if character.isdigit()) or 0)


def _measure_file_system_use(directories: list[int]) -> int:
    """Return the total bytes in use on the file systems that contain `directories`."""
    states = {state.f_fsid: (state.f_blocks - state.f_bfree) * state.f_frsize for state in map(os.statvfs, directories)}
    return sum(states.values())


def measure_tree(top: str, dir_fd: int | None = None, is_exact: bool = False) -> int:
    """Return the disk use of a directory tree in bytes, skipping entries that are unreadable or disappear.

    With `is_exact`, raise OSError for such an entry instead.
    """
    total, pending = 0, [top]
    linked: set[tuple[int, int]] = set()
    while pending:
        path = pending.pop()
        try:
            directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY, dir_fd=dir_fd)
        except OSError:
            if is_exact:
                raise
            continue
        try:
            for entry in list(os.scandir(directory)):
                total += _measure_entry(entry, linked, is_exact)
                if entry.is_dir(follow_symlinks=False):
                    pending.append(f"{path}/{entry.name}")
        except OSError:
            if is_exact:
                raise
        finally:
            os.close(directory)
    return total


def _measure_deleted_files(processes: list[int], devices: set[int]) -> int:
    """Return the size of the deleted files on `devices` that `processes` still have open."""
    sizes = {
        (status.st_dev, status.st_ino): status.st_blocks * _BLOCK_BYTES
        for status in stat_open_files(processes)
        if status.st_nlink == 0 and status.st_dev in devices
    }
    return sum(sizes.values())


def _measure_entry(entry: "os.DirEntry[str]", linked: set[tuple[int, int]], is_exact: bool) -> int:
    """`linked` has the files with several names whose content has been counted."""
    try:
        status = entry.stat(follow_symlinks=False)
        if status.st_nlink > 1 and not entry.is_dir(follow_symlinks=False):
            if (status.st_dev, status.st_ino) in linked:
                return _ENTRY_BYTES_MIN
            linked.add((status.st_dev, status.st_ino))
        return max(status.st_blocks * _BLOCK_BYTES, _ENTRY_BYTES_MIN)
    except OSError:
        if is_exact:
            raise
        return 0


def suggest_memory_label(limit: int) -> str:
    """Return the advice for a job that needed more than `limit` bytes."""
    doubled_mib = 2 * limit // 2**20
    label = f"memory-{doubled_mib}mb" if doubled_mib < 1024 else f"memory-{-(-doubled_mib // 1024)}gb"
    return f"To run it on a machine with more memory, add a label such as {label} to `runs-on`."
