"""Reads the process table from proc(5) for supervisors. This module may only import the standard library."""

import io
import os
import select
import stat
from collections.abc import Iterator

UNKNOWN = 0  # the owner ID of processes that cannot be attributed to a command
READ_BYTES = 4096
TRACKING_VARIABLE = "COTERIE_TRACKING_ID"
_proc_dir: list[int] = []
"""The descriptor from `pin_proc`, if any."""


def pin_proc() -> None:
    """Keep reading the file system that is mounted on /proc now.

    A job with a writable root directory can rename or remove that mount point from a mount namespace of its own.
    """
    _proc_dir[:] = [os.open("/proc", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)]


def _locate(name: str) -> tuple[str, int | None]:
    """Return the path and the `dir_fd` of an entry of /proc."""
    return (name, _proc_dir[0]) if _proc_dir else (f"/proc/{name}", None)


def open_proc_file(name: str) -> io.BufferedReader:
    """Open a file that is named relative to /proc."""
    path, parent = _locate(name)
    return io.BufferedReader(io.FileIO(os.open(path, os.O_RDONLY | os.O_CLOEXEC, dir_fd=parent)), READ_BYTES)


def _list_proc_dir(name: str) -> list[str]:
    path, parent = _locate(name)
    directory = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC, dir_fd=parent)
    try:
        return os.listdir(directory)
    finally:
        os.close(directory)


def try_signal(pid: int, number: int) -> None:
    """Signal a process, or a process group if `pid` is negative. Ignore a missing process or a permission error."""
    try:
        os.kill(pid, number)
    except (ProcessLookupError, PermissionError):
        return


def open_children_file() -> int | None:
    try:
        return os.open(f"/proc/self/task/{os.getpid()}/children", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None  # a kernel built without CONFIG_PROC_CHILDREN


def list_children(file: int | None) -> list[int]:
    """Return the PIDs of this process's children, including zombies."""
    current_pid = os.getpid()
    if file is None:
        return [pid for pid, (parent, _) in list_live_processes().items() if parent == current_pid]
    os.lseek(file, 0, os.SEEK_SET)
    text = b""
    while chunk := os.read(file, READ_BYTES):
        text += chunk
    return [int(name) for name in text.split()]


def list_live_processes() -> dict[int, tuple[int, int]]:
    """Return the parent PID and session ID of every process except zombies."""
    states = {int(name): read_process_state(int(name)) for name in _list_proc_dir(".") if name.isdigit()}
    return {pid: state for pid, state in states.items() if state is not None}


def list_session(leader: int) -> dict[int, int]:
    """Return the parent PID of each live process in a session."""
    return {pid: parent for pid, (parent, session) in list_live_processes().items() if session == leader}


def read_process_state(pid: int) -> tuple[int, int] | None:
    """Return a process's parent PID and session ID, or None if it is dead."""
    try:
        with open_proc_file(f"{pid}/stat") as file:
            # Format (proc(5)): pid (comm) state ppid pgrp session …, where comm may contain spaces and parentheses.
            fields = file.read1(1024).rpartition(b")")[2].split(None, 18)
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return None
    # The state is that of the main thread, which other threads can outlive.
    is_dead = fields[0] in (b"Z", b"X") and int(fields[17]) <= 1
    return None if is_dead else (int(fields[1]), int(fields[3]))


def is_stopped(pid: int) -> bool:
    """Return whether no thread of a process can run. One that is still in a system call is not stopped yet."""
    try:
        for thread in _list_proc_dir(f"{pid}/task"):
            with open_proc_file(f"{pid}/task/{thread}/stat") as file:
                state = file.read1(1024).rpartition(b")")[2].split(None, 1)[0]
            if state not in (b"T", b"t", b"Z", b"X"):
                return False
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return False
    return True


def has_handler(pid: int, number: int) -> bool:
    """Return whether a process catches a signal."""
    try:
        with open_proc_file(f"{pid}/status") as file:
            masks = [int(line.split()[1], 16) for line in file if line.startswith(b"SigCgt:")]
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return False
    return any(mask >> (number - 1) & 1 for mask in masks)


def find_pipe(pid: int, descriptor: int) -> str | None:
    """Return the name of the anonymous pipe that a process has under this number, if it is one."""
    path, parent = _locate(f"{pid}/fd/{descriptor}")
    try:
        target = os.readlink(path, dir_fd=parent)
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return None
    return target if target.startswith("pipe:") else None


def is_output_full(pid: int) -> bool:
    """Return whether the pipe that a process has as its standard output can take no more."""
    path, parent = _locate(f"{pid}/fd/1")
    try:
        pipe = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=parent)
    except OSError:
        return False  # the process has exited or changed its user
    try:
        poll = select.poll()
        poll.register(pipe, select.POLLOUT)
        return not poll.poll(0)
    finally:
        os.close(pipe)


def find_owner(pid: int, parents: dict[int, int], owners: dict[int, int]) -> int | None:
    """Return the owner of the nearest ancestor in `owners`, or UNKNOWN. Return None if `pid` is not a descendant."""
    current_pid = os.getpid()
    owner = None if pid == current_pid else UNKNOWN
    for _ in range(len(parents)):
        if pid == current_pid:
            return owner
        if not owner and pid in owners:
            owner = owners[pid]
        if pid not in parents:
            return None
        pid = parents[pid]
    return None


def list_descendants() -> list[int]:
    """Return the PIDs of this process's live descendants."""
    parents = {pid: state[0] for pid, state in list_live_processes().items()}
    return [pid for pid in parents if find_owner(pid, parents, {}) is not None]


def measure_process_memory(pid: int, exact: bool) -> int:
    """Return a process's memory use in bytes.

    With `exact`, return its proportional share of anonymous memory (PSS), or all of it if the process cannot be traced.
    Otherwise, return its resident anonymous memory plus the shared memory that it has mapped.
    """
    if used := _measure_thread_memory(str(pid), exact):
        return used
    try:
        threads = _list_proc_dir(f"{pid}/task")  # a main thread that has exited shows no memory
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return 0
    return next(filter(None, (_measure_thread_memory(f"{pid}/task/{thread}", exact) for thread in threads)), 0)


def _measure_thread_memory(directory: str, exact: bool) -> int:
    if not exact:
        return _sum_sizes(f"{directory}/status", b"RssAnon:", b"RssShmem:")
    # A process that denies tracing or has changed its user reveals only its status.
    return _sum_sizes(f"{directory}/smaps_rollup", b"Pss_Anon:") or _sum_sizes(f"{directory}/status", b"RssAnon:")


def _sum_sizes(name: str, *field_names: bytes) -> int:
    try:
        with open_proc_file(name) as file:
            return sum(int(line.split()[1]) * 1024 for line in file if line.startswith(field_names))
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return 0


def stat_open_files(processes: list[int]) -> Iterator[os.stat_result]:
    """Yield the status of each file that `processes` have open, once per descriptor."""
    for pid in processes:
        try:
            descriptors = _list_proc_dir(f"{pid}/fd")
        except OSError:
            continue  # the process has exited or changed its user
        for number in descriptors:
            path, parent = _locate(f"{pid}/fd/{number}")
            try:
                yield os.stat(path, dir_fd=parent)
            except OSError:
                continue


def list_writable_paths(pid: int) -> Iterator[str]:
    """Yield the paths that a process has opened or mapped for writing."""
    try:
        for number in os.listdir(f"/proc/{pid}/fd"):
            link = f"/proc/{pid}/fd/{number}"
            if os.lstat(link).st_mode & stat.S_IWUSR:  # the symlink's mode reflects the open mode; see proc(5)
                yield os.readlink(link)
        with open(f"/proc/{pid}/maps", errors="surrogateescape") as file:
            for line in file:
                fields = line.rstrip("\n").split(None, 5)  # address, perms, offset, device, inode, path
                if len(fields) > 5 and fields[1].startswith("rw"):
                    yield fields[5]
    except OSError:
        return  # the process has exited or changed its user


def is_group_alive(group: int) -> bool:
    """Return whether a process group still has members."""
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def read_tracked_command(pid: int) -> int:
    """Return the command ID from a process's tracking variable, or UNKNOWN."""
    prefix = TRACKING_VARIABLE.encode() + b"="
    try:
        with open_proc_file(f"{pid}/environ") as file:
            entries = [entry for entry in file.read().split(b"\0") if entry.startswith(prefix)]
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return UNKNOWN
    number = entries[0].rpartition(b"-")[2] if entries else b""
    return int(number) if number.isdigit() else UNKNOWN
