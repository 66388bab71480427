"""Reads processes and their parents from proc(5) for a supervisor; it has the standard library alone."""

import os
import stat
from collections.abc import Iterator

UNKNOWN = 0  # the owner of processes that cannot be told to belong to one
READ_BYTES = 4096
TRACKING_VARIABLE = "COTERIE_TRACKING_ID"


def send(pid: int, number: int) -> None:
    """Sends a signal to a process, or to the group of a negative one, that may have ended or not be ours."""
    try:
        os.kill(pid, number)
    except (ProcessLookupError, PermissionError):
        return


def children_file() -> int | None:
    try:
        return os.open(f"/proc/self/task/{os.getpid()}/children", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return None  # a kernel built without CONFIG_PROC_CHILDREN


def children_of_ours(file: int | None) -> list[int]:
    """Our own children, living and dead."""
    own = os.getpid()
    if file is None:
        return [pid for pid, (parent, _) in living().items() if parent == own]
    os.lseek(file, 0, os.SEEK_SET)
    text = b""
    while chunk := os.read(file, READ_BYTES):
        text += chunk
    return [int(name) for name in text.split()]


def living() -> dict[int, tuple[int, int]]:
    """Parent and session of every process, without the dead that nobody has collected."""
    states = {int(name): state_of(int(name)) for name in os.listdir("/proc") if name.isdigit()}
    return {pid: state for pid, state in states.items() if state is not None}


def state_of(pid: int) -> tuple[int, int] | None:
    """Parent and session of a process; None for the dead."""
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
            # pid (comm) state ppid pgrp session …; comm may hold blanks and brackets. proc(5)
            fields = file.read(1024).rpartition(b")")[2].split(None, 5)
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return None
    return None if fields[0] in (b"Z", b"X") else (int(fields[1]), int(fields[3]))


def owner_of(pid: int, parents: dict[int, int], owners: dict[int, int]) -> int | None:
    """The command of the nearest ancestor that is known to belong to one; None for what does not descend from us."""
    own = os.getpid()
    found = None if pid == own else UNKNOWN
    for _ in range(len(parents)):
        if pid == own:
            return found
        if not found and pid in owners:
            found = owners[pid]
        if pid not in parents:
            return None
        pid = parents[pid]
    return None


def descendants() -> list[int]:
    """The living processes that descend from this one."""
    parents = {pid: state[0] for pid, state in living().items()}
    return [pid for pid in parents if owner_of(pid, parents, {}) is not None]


def memory_of(pid: int, exact: bool) -> int:
    """Bytes that a process has for itself in memory; `exact` leaves out its share of what others have too.

    Otherwise shared memory that it has mapped counts too.
    """
    name, counted = ("smaps_rollup", (b"Pss_Anon:",)) if exact else ("status", (b"RssAnon:", b"RssShmem:"))
    try:
        with open(f"/proc/{pid}/{name}", "rb") as file:
            return sum(int(line.split()[1]) * 1024 for line in file if line.startswith(counted))
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return 0


def open_files(processes: list[int]) -> Iterator[os.stat_result]:
    """The open files of the processes, once for each descriptor."""
    for pid in processes:
        try:
            opened = os.listdir(f"/proc/{pid}/fd")
        except OSError:
            continue  # it has ended, or is another user by now
        for number in opened:
            try:
                yield os.stat(f"/proc/{pid}/fd/{number}")
            except OSError:
                continue


def writable_paths(pid: int) -> Iterator[str]:
    """The paths of what a process may write to, since it has it open or shares its memory."""
    try:
        for number in os.listdir(f"/proc/{pid}/fd"):
            link = f"/proc/{pid}/fd/{number}"
            if os.lstat(link).st_mode & stat.S_IWUSR:  # how it was opened: proc(5)
                yield os.readlink(link)
        with open(f"/proc/{pid}/maps", errors="surrogateescape") as file:
            for line in file:
                words = line.rstrip("\n").split(None, 5)  # addresses, rights, offset, device, inode, path
                if len(words) > 5 and words[1].startswith("rw"):
                    yield words[5]
    except OSError:
        return  # it has ended, or is another user by now


def group_lives(group: int) -> bool:
    """Is a process left of that group?"""
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def tracked_command(pid: int) -> int:
    """The command that is named by a process's environment."""
    start = TRACKING_VARIABLE.encode() + b"="
    try:
        with open(f"/proc/{pid}/environ", "rb") as file:
            found = [entry for entry in file.read().split(b"\0") if entry.startswith(start)]
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return UNKNOWN
    number = found[0].rpartition(b"-")[2] if found else b""
    return int(number) if number.isdigit() else UNKNOWN
