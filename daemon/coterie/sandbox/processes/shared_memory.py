"""Accounts for a job's shared memory: memfds, shared mappings, System V segments and files in /dev/shm.

Files and segments outlive their processes. If namespaces give the job a private /dev/shm and private segments, all
files and segments are counted and are freed with the job. Otherwise, only the files and segments that polling
attributes to the job are counted.
"""

import fcntl
import os

from coterie.sandbox.processes.namespaces import build_shm_options
from coterie.sandbox.processes.process_calls import open_memfd
from coterie.sandbox.processes.process_table import list_writable_paths, open_proc_file, stat_open_files
from coterie.sandbox.processes.system_calls import (
    CLONE_NEWIPC,
    CLONE_NEWNS,
    MS_NODEV,
    MS_NOSUID,
    MS_PRIVATE,
    mount,
    remove_segment,
    unshare,
)

SHM_DIR = "/dev/shm"
_SEGMENTS = "sysvipc/shm"
_CREATOR, _ATTACHED, _RSS = 4, 6, 14  # columns: creator PID, attach count, resident bytes


_BLOCK_BYTES = 512


def isolate_shared_memory(memory: int) -> None:
    """Give a job that runs as root a private /dev/shm and IPC namespace, if permitted.

    `memory` is the job's memory limit. Jobs of other users are not isolated, because they would need a user namespace.
    In a user namespace, root's files appear to belong to `nobody`, and ssh rejects such files.
    """
    if os.geteuid() != 0 or not os.path.ismount(SHM_DIR):
        return
    try:
        unshare(CLONE_NEWNS | CLONE_NEWIPC)
        mount("", SHM_DIR, MS_PRIVATE)  # otherwise the new mount would propagate to the host
        mount("tmpfs", SHM_DIR, MS_NOSUID | MS_NODEV, build_shm_options(memory))
    except OSError:
        return  # the job uses the host's shared memory instead


def get_shm_identity() -> tuple[int, str]:
    """Return the device of /dev/shm and the ID of the IPC namespace, which together identify the shared memory."""
    device = os.stat(SHM_DIR).st_dev if os.path.isdir(SHM_DIR) else 0
    try:
        return device, os.readlink("/proc/self/ns/ipc")
    except OSError:
        return device, ""  # the kernel has no IPC namespaces


class SharedMemory:
    """The current job's shared memory. `host_identity` is the result of `get_shm_identity` outside the sandbox."""

    def __init__(self, host_identity: tuple[int, str]) -> None:
        shm_device, ipc_namespace = get_shm_identity()
        self._is_private = shm_device != host_identity[0] and ipc_namespace != host_identity[1]
        file = open_memfd()
        self._anonymous_device = os.fstat(file).st_dev  # the device of all shared memory outside /dev/shm
        os.close(file)
        self._devices = {self._anonymous_device, shm_device}
        self._tracker = None if self._is_private else HostMemoryTracker()

    def poll(self, processes: list[int]) -> None:
        """Attribute new shared memory to the job. Call this periodically, and before killing its processes."""
        if self._tracker is not None:
            self._tracker.poll(processes)

    def measure_files(self, processes: list[int]) -> dict[tuple[int, int], int]:
        """Return the sizes of open unlinked files and of tracked shared memory, by device and inode."""
        devices = {self._anonymous_device} if self._is_private else self._devices
        tracked = {} if self._tracker is None else self._tracker.measure(self._anonymous_device)
        return tracked | {
            (status.st_dev, status.st_ino): status.st_blocks * _BLOCK_BYTES
            for status in stat_open_files(processes)
            if status.st_nlink == 0 and status.st_dev in devices
        }

    def measure_private(self) -> int:
        """Return the bytes used by the job's private /dev/shm and System V segments."""
        if not self._is_private:
            return 0
        state = os.statvfs(SHM_DIR)
        return (state.f_blocks - state.f_bfree) * state.f_frsize + sum(read_segment_sizes().values())

    def measure_mappings(self, pid: int, counted_files: dict[tuple[int, int], int]) -> int:
        """Return a process's proportional share of its shared mappings.

        Skip what `measure_files` (passed as `counted_files`) and `measure_private` already count.
        """
        total, is_counted = 0, False
        try:
            with open_proc_file(f"{pid}/smaps") as file:
                for line in file:
                    fields = line.split(None, 5)
                    if not fields[0].endswith(b":"):  # a new mapping: address, perms, offset, device, inode, path
                        is_counted = (
                            self._is_shared(fields) and (_parse_device(fields[3]), int(fields[4])) not in counted_files
                        )
                    elif is_counted and fields[0] == b"Pss:":
                        total += int(fields[1]) * 1024
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            return total
        return total

    def _is_shared(self, mapping: list[bytes]) -> bool:
        if self._is_private:
            return _parse_device(mapping[3]) == self._anonymous_device and not mapping[-1].startswith(b"/SYSV")
        return _parse_device(mapping[3]) in self._devices

    def release(self) -> None:
        """Remove the job's leftovers from the host's shared memory."""
        if self._tracker is not None:
            self._tracker.remove()

    def clear(self) -> None:
        """Remove the job's private shared memory, or its unused shared memory on the host. Leave everything else."""
        if self._tracker is not None:
            self._tracker.remove()
            return
        for directory, _, names in os.walk(SHM_DIR):
            for name in names:
                try:
                    os.unlink(os.path.join(directory, name))
                except OSError:
                    continue  # already removed, or owned by another user
        for id_ in read_segment_sizes():
            remove_segment(id_)


def _parse_device(text: bytes) -> int:
    major, minor = text.split(b":")
    return os.makedev(int(major, 16), int(minor, 16))


def read_segment_sizes() -> dict[int, int]:
    """Return the resident bytes of all visible System V segments, by ID."""
    return {id_: row[_RSS] for id_, row in _read_segments().items()}


class HostMemoryTracker:
    """A tracker for the files and System V segments of a job that shares the host's /dev/shm.

    The kernel does not record which process created a file. Each poll therefore attributes a new file to the job if one
    of the job's processes can write to the file at that moment. The tracker misses directories, and files that are
    created and closed between two polls.
    """

    def __init__(self) -> None:
        self._known_names = _list_shm_names()
        self._known_segments = set(_read_segments())
        self._files: dict[str, tuple[int, int]] = {}
        """The device and inode of each path, because a path can later refer to a different file."""
        self._job_segments: set[int] = set()

    def poll(self, processes: list[int]) -> None:
        """Attribute the files and segments created since the last poll to the job if they belong to `processes`."""
        names, segments = _list_shm_names(), _read_segments()
        if new_names := names - self._known_names:
            writable = {path for pid in processes for path in list_writable_paths(pid)}
            self._files |= {
                path: _get_file_identity(path) for path in writable & {f"{SHM_DIR}/{name}" for name in new_names}
            }
        self._job_segments |= {
            id_ for id_ in segments.keys() - self._known_segments if segments[id_][_CREATOR] in processes
        }
        self._known_names, self._known_segments = names, set(segments)

    def measure(self, anonymous_device: int) -> dict[tuple[int, int], int]:
        """Return the resident bytes by device and inode. `anonymous_device` is the device of System V segments."""
        segments = read_segment_sizes() if self._job_segments else {}
        sizes = {(anonymous_device, id_): size for id_, size in segments.items() if id_ in self._job_segments}
        for path, identity in self._files.items():
            try:
                status = os.lstat(path)
            except FileNotFoundError:
                continue
            if identity == (status.st_dev, status.st_ino):
                sizes[identity] = status.st_blocks * _BLOCK_BYTES
        return sizes

    def remove(self) -> None:
        """Remove the tracked files and segments that no process of any user is using."""
        for path, identity in self._files.items():
            _remove_unused(path, identity)
        for id_, row in _read_segments().items():
            if id_ in self._job_segments and not row[_ATTACHED]:
                remove_segment(id_)


def _list_shm_names() -> set[str]:
    return set(os.listdir(SHM_DIR)) if os.path.isdir(SHM_DIR) else set()


def _read_segments() -> dict[int, list[int]]:
    """Return the rows of /proc/sysvipc/shm by segment ID."""
    try:
        with open_proc_file(_SEGMENTS) as file:
            rows = [list(map(int, line.split())) for line in file.readlines()[1:]]
    except FileNotFoundError:
        return {}  # the kernel has no System V IPC
    return {row[1]: row for row in rows}


def _get_file_identity(path: str) -> tuple[int, int]:
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return 0, 0
    return status.st_dev, status.st_ino


def _remove_unused(path: str, identity: tuple[int, int]) -> None:
    try:
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return  # already removed, or owned by another user
    try:
        # The kernel only grants a write lease if no other process has the file open or mapped. See fcntl(2).
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        if identity == _get_file_identity(path):
            os.unlink(path)
    except OSError:
        return
    finally:
        os.close(file)
