"""Identifies the processes of jobs and engines by their environment or command line.

This module finds leftover processes when the process tree can no longer be used, because both an engine and its
supervisor were killed. A process cannot be found if it has lost its supervisor and hides its environment from proc(5).
"""

import hashlib
import os
import signal
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Final, Literal

import anyio

from coterie.sandbox.processes.process_calls import open_pidfd
from coterie.sandbox.processes.process_table import TRACKING_VARIABLE, read_process_state

SUPERVISOR_VARIABLE: Final = "COTERIE_SUPERVISOR_ID"
JOB_MARK: Final = "import sys; sys.path.insert(0, sys.argv[1]); from coterie.supervision.foreman import main; main()"
"""A command-line argument of every fork server. Daemons of all releases use it to recognize job processes.

The value is the fork server's bootstrap code in release 0.2.0, and must never change.
"""

SUPERVISORS_S_MAX: Final = 8.0
_ROUNDS_MAX: Final = 100
_spawner_numbers: Final = count(1)


def make_tracking_prefix(work_dir: Path | None) -> str:
    """Return the tracking ID prefix shared by all engines that use `work_dir`, or a random prefix if it is None."""
    name = os.fsencode(work_dir.resolve()) if work_dir is not None else os.urandom(16)
    return hashlib.sha256(name).hexdigest()[:16]


def new_spawner_id(prefix: str) -> str:
    """Return a unique supervisor ID, which includes the engine's PID and start time."""
    return f"{prefix}-{os.getpid()}.{_read_start_time(os.getpid())}.{next(_spawner_numbers)}"


def kill_tracked(spawner: str) -> int:
    """Kill all processes that a spawner started, and return their number."""
    killed: set[int] = set()
    for _ in range(_ROUNDS_MAX):
        pids = {
            pid for pid, value in _find_by_variable(TRACKING_VARIABLE, spawner) if _get_spawner_id(value) == spawner
        }
        if not pids:
            break
        for pid in pids:
            _kill(pid)
        killed |= pids
    return len(killed)


async def kill_orphans(prefix: str) -> int:
    """Kill the processes left behind by dead engines, and return their number.

    The supervisors of those engines get SUPERVISORS_S_MAX seconds to clean up first. Running engines are not affected.
    """
    with anyio.move_on_after(SUPERVISORS_S_MAX):
        for pid, value in list(_find_by_variable(SUPERVISOR_VARIABLE, prefix)):
            if not is_engine_alive(value):
                await _wait_for_exit(pid)
    for pid, value in _find_by_variable(SUPERVISOR_VARIABLE, prefix):
        if not is_engine_alive(value):
            _kill(pid)
    dead_spawners = {
        _get_spawner_id(value)
        for _, value in _find_by_variable(TRACKING_VARIABLE, prefix)
        if not is_engine_alive(value)
    }
    return sum(kill_tracked(spawner) for spawner in dead_spawners)


async def _wait_for_exit(pid: int) -> None:
    try:
        descriptor = open_pidfd(pid)
    except ProcessLookupError:
        return
    try:
        await anyio.wait_readable(descriptor)
    finally:
        os.close(descriptor)


def _get_spawner_id(tracking_id: str) -> str:
    """Remove the command part from `prefix-pid.start.number-command`."""
    return "-".join(tracking_id.split("-")[:2])


def is_engine_alive(tracking_id: str) -> bool:
    """Return whether the process that issued `tracking_id` is still running."""
    process = tracking_id.split("-")[1].split(".") if "-" in tracking_id else []
    return len(process) == 3 and process[0].isdigit() and process[1] == _read_start_time(int(process[0]))


def _read_start_time(pid: int) -> str:
    """Return a process's start time in clock ticks since boot, or an empty string if it is dead. See proc(5)."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
    except (FileNotFoundError, ProcessLookupError, PermissionError):
        return ""
    return "" if fields[0] in (b"Z", b"X") else fields[19].decode()


def _kill(pid: int) -> None:
    try:
        os.kill(pid, signal.SIGKILL)
    except (ProcessLookupError, PermissionError):
        return


def _find_by_variable(variable: str, prefix: str) -> Iterator[tuple[int, str]]:
    name = f"{variable}=".encode()
    entry_prefix = name + prefix.encode()
    current_pid = os.getpid()
    for entry in os.listdir("/proc"):
        if not entry.isdigit() or int(entry) == current_pid:
            continue
        try:
            with open(f"/proc/{entry}/environ", "rb") as file:
                environment = file.read()
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
        if entry_prefix not in environment:
            continue
        for line in environment.split(b"\0"):
            if line.startswith(entry_prefix):
                yield int(entry), line[len(name) :].decode("utf-8", "replace")


Origin = Literal["job", "unknown", "elsewhere"]

_JOB_MARK_BYTES: Final = JOB_MARK.encode()
"""Supervisors are forked from the fork server, so their command line contains the mark too."""
_ANCESTORS_MAX: Final = 10_000
_ATTEMPTS_MAX: Final = 10


def find_process_origin(pid: int) -> Origin:
    """Return whether a job step started a process. The result is `unknown` if /proc hides it (hidepid).

    This check is needed because Landlock cannot stop a job from connecting to a socket, even in a directory that the
    job cannot read. A process that has exited is attributed to a job, because it may have passed its connection to any
    other process. PID 0 means a process in another container, which cannot belong to a local job.
    """
    for _ in range(_ATTEMPTS_MAX):
        origin = _inspect_ancestors(pid)
        if origin is not None:
            return origin
    return "job"


def _inspect_ancestors(client: int) -> Origin | None:
    """Return the origin of `client`, or None if an ancestor cannot be read.

    There are two possible causes. If the ancestor has exited, its child has been reparented, so a retry can succeed. If
    the ancestor denies tracing, as supervisors do, /proc hides it on every attempt.
    """
    pid = client
    for _ in range(_ANCESTORS_MAX):
        if pid == 0:
            return "elsewhere"
        state = read_process_state(pid)
        if state is None:
            if _belongs_to_other_user(pid):
                return "unknown" if pid == client else "elsewhere"  # supervisors run as the same user as their steps
            return "job" if pid == client else None
        if _JOB_MARK_BYTES in _read_command_line(pid):
            return "job"
        pid = state[0]
    return "job"


def _belongs_to_other_user(pid: int) -> bool:
    """Return whether a process exists and belongs to another user."""
    try:
        os.kill(pid, 0)
    except PermissionError:
        return True
    except ProcessLookupError:
        return False
    return False


def _read_command_line(pid: int) -> list[bytes]:
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return file.read().split(b"\0")
    except OSError:
        return []
