"""Finds a job's shared memory: memfds, shared mappings, System V segments and files in /dev/shm.

Files and segments outlive their processes. Where the job has a /dev/shm and segments of its own, behind namespaces,
all of them count, and end with the job. Elsewhere those do that were noticed to be the job's.
"""

import fcntl
import os

from coterie.sandbox.processes.process_table import open_files, writable_paths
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
from coterie.sandbox.processes.walls import shared_memory_options

FOLDER = "/dev/shm"
_SEGMENTS = "/proc/sysvipc/shm"
_CREATOR, _ATTACHED, _RSS = 4, 6, 14  # columns: a pid, how many processes use the segment, its bytes in memory


_BLOCK_BYTES = 512


def keep_apart(memory: int) -> None:
    """Gives a job of root an empty /dev/shm and segments of its own, if the kernel allows it. `memory` is its limit.

    Other users would need a user namespace for it, in which files of root seem to be nobody's; ssh rejects those.
    """
    if os.geteuid() != 0 or not os.path.ismount(FOLDER):
        return
    try:
        unshare(CLONE_NEWNS | CLONE_NEWIPC)
        mount("", FOLDER, MS_PRIVATE)  # or the machine would get the new one too
        mount("tmpfs", FOLDER, MS_NOSUID | MS_NODEV, shared_memory_options(memory))
    except OSError:
        return  # the job goes on with those of the machine


def places() -> tuple[int, str]:
    """Tell one /dev/shm, and the segments that can be seen, from others."""
    device = os.stat(FOLDER).st_dev if os.path.isdir(FOLDER) else 0
    try:
        return device, os.readlink("/proc/self/ns/ipc")
    except OSError:
        return device, ""  # a kernel without namespaces for them


class SharedMemory:
    """The shared memory of the job in which this process is. `of_machine` are the `places` outside its walls."""

    def __init__(self, of_machine: tuple[int, str]) -> None:
        folder, segments = places()
        self._is_own = folder != of_machine[0] and segments != of_machine[1]
        file = os.memfd_create("coterie", os.MFD_CLOEXEC)
        self._nameless = os.fstat(file).st_dev  # the device of all that is not in /dev/shm
        os.close(file)
        self._devices = {self._nameless, folder}
        self._noticed = None if self._is_own else NoticedMemory()

    def notice(self, processes: list[int]) -> None:
        """Finds out what is the job's; to be called now and then, and before its processes are ended."""
        if self._noticed is not None:
            self._noticed.notice(processes)

    def kept(self, processes: list[int]) -> dict[tuple[int, int], int]:
        """Bytes of files without a name that the processes have open, and of what was noticed, by device and inode."""
        devices = {self._nameless} if self._is_own else self._devices
        noticed = {} if self._noticed is None else self._noticed.sizes(self._nameless)
        return noticed | {
            (status.st_dev, status.st_ino): status.st_blocks * _BLOCK_BYTES
            for status in open_files(processes)
            if status.st_nlink == 0 and status.st_dev in devices
        }

    def stored(self) -> int:
        """Bytes of the job's own /dev/shm and segments, whoever uses them."""
        if not self._is_own:
            return 0
        state = os.statvfs(FOLDER)
        return (state.f_blocks - state.f_bfree) * state.f_frsize + sum(segment_sizes().values())

    def mapped(self, pid: int, kept: dict[tuple[int, int], int]) -> int:
        """A process's share of what it has mapped, without what is `kept` or `stored`."""
        total, counts = 0, False
        try:
            with open(f"/proc/{pid}/smaps", "rb") as file:
                for line in file:
                    words = line.split(None, 5)
                    if not words[0].endswith(b":"):  # a new mapping: addresses, rights, offset, device, inode, path
                        counts = self._is_shared(words) and (_device(words[3]), int(words[4])) not in kept
                    elif counts and words[0] == b"Pss:":
                        total += int(words[1]) * 1024
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            return total
        return total

    def _is_shared(self, mapping: list[bytes]) -> bool:
        if self._is_own:
            return _device(mapping[3]) == self._nameless and not mapping[-1].startswith(b"/SYSV")
        return _device(mapping[3]) in self._devices

    def leave(self) -> None:
        """Removes what the job leaves to the machine."""
        if self._noticed is not None:
            self._noticed.remove()

    def clear(self) -> None:
        """Removes what is `stored`, or was noticed and is in no use; never what others have in the machine's."""
        if self._noticed is not None:
            self._noticed.remove()
            return
        for folder, _, names in os.walk(FOLDER):
            for name in names:
                try:
                    os.unlink(os.path.join(folder, name))
                except OSError:
                    continue  # it is gone, or another user's
        for id_ in segment_sizes():
            remove_segment(id_)


def _device(text: bytes) -> int:
    major, minor = text.split(b":")
    return os.makedev(int(major, 16), int(minor, 16))


def segment_sizes() -> dict[int, int]:
    """Bytes in memory of all System V segments that can be seen, by their ids."""
    return {id_: row[_RSS] for id_, row in _segments().items()}


class NoticedMemory:
    """The files and System V segments of one job, where it has no /dev/shm of its own.

    Nothing tells later who made a file there. So at each look, what is new counts as the job's if one of its processes
    may write to it then. What a process made and left between two looks goes unnoticed, and so do folders.
    """

    def __init__(self) -> None:
        self._names = _names()
        self._ids = set(_segments())
        self._files: dict[str, tuple[int, int]] = {}
        """Device and inode by path: the name may be another file's later."""
        self._made: set[int] = set()

    def notice(self, processes: list[int]) -> None:
        """Looks at what is new, with the `processes` that the job has."""
        names, segments = _names(), _segments()
        if new := names - self._names:
            held = {path for pid in processes for path in writable_paths(pid)}
            self._files |= {path: _identity(path) for path in held & {f"{FOLDER}/{name}" for name in new}}
        self._made |= {id_ for id_ in segments.keys() - self._ids if segments[id_][_CREATOR] in processes}
        self._names, self._ids = names, set(segments)

    def sizes(self, nameless: int) -> dict[tuple[int, int], int]:
        """Bytes in memory, by device and inode; `nameless` is the device of segments."""
        segments = segment_sizes() if self._made else {}
        sizes = {(nameless, id_): size for id_, size in segments.items() if id_ in self._made}
        for path, identity in self._files.items():
            if identity == _identity(path):
                sizes[identity] = os.stat(path).st_blocks * _BLOCK_BYTES
        return sizes

    def remove(self) -> None:
        """Removes what no process uses, of whatever user."""
        for path, identity in self._files.items():
            _remove_unused(path, identity)
        for id_, row in _segments().items():
            if id_ in self._made and not row[_ATTACHED]:
                remove_segment(id_)


def _names() -> set[str]:
    return set(os.listdir(FOLDER)) if os.path.isdir(FOLDER) else set()


def _segments() -> dict[int, list[int]]:
    """The columns of what the kernel tells of them, by their ids."""
    try:
        with open(_SEGMENTS, "rb") as file:
            rows = [list(map(int, line.split())) for line in file.readlines()[1:]]
    except FileNotFoundError:
        return {}  # a kernel without them
    return {row[1]: row for row in rows}


def _identity(path: str) -> tuple[int, int]:
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return 0, 0
    return status.st_dev, status.st_ino


def _remove_unused(path: str, identity: tuple[int, int]) -> None:
    try:
        file = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC)
    except OSError:
        return  # it is gone, or another user's
    try:
        # The kernel grants this lease only for a file that nobody else has open or mapped: fcntl(2).
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        if identity == _identity(path):
            os.unlink(path)
    except OSError:
        return
    finally:
        os.close(file)
