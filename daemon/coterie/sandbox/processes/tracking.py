"""Knows the processes of jobs and engines again, by what is in their environment or command line.

Where the process tree no longer tells, this finds what commands left behind: the second line of defence, for engines
whose supervisor was killed too. A process that hides its environment from proc(5) and lost its supervisor is not found.
"""

import hashlib
import os
import signal
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Final, Literal

import anyio

from coterie.sandbox.processes.process_table import TRACKING_VARIABLE, state_of

SUPERVISOR_VARIABLE: Final = "COTERIE_SUPERVISOR_ID"
JOB_MARK: Final = "import sys; sys.path.insert(0, sys.argv[1]); from coterie.supervision.foreman import main; main()"
"""An argument of each foreman, by which daemons of every release know the processes of jobs.

It is the program of the foremen of release 0.2.0, and never changes.
"""

SUPERVISORS_S_MAX: Final = 8.0
_ROUNDS_MAX: Final = 100
_numbers: Final = count(1)


def tracking_prefix(work_dir: Path | None) -> str:
    """The first part of the tracking ids of all engines with that folder; without a folder one of its own."""
    name = os.fsencode(work_dir.resolve()) if work_dir is not None else os.urandom(16)
    return hashlib.sha256(name).hexdigest()[:16]


def new_spawner_id(prefix: str) -> str:
    """A name for a supervisor that no other has: it tells the engine's process, by pid and time of start."""
    return f"{prefix}-{os.getpid()}.{_start_of(os.getpid())}.{next(_numbers)}"


def kill_tracked(spawner: str) -> int:
    """Kills every process that a spawner started, until none is found; returns how many there were."""
    killed: set[int] = set()
    for _ in range(_ROUNDS_MAX):
        found = {pid for pid, value in _processes_with(TRACKING_VARIABLE, spawner) if _spawner_of(value) == spawner}
        if not found:
            break
        for pid in found:
            _kill(pid)
        killed |= found
    return len(killed)


async def kill_orphans(prefix: str) -> int:
    """Ends what engines that died left behind; returns how many processes were killed.

    Their supervisors get SUPERVISORS_S_MAX seconds to do it first. Engines that live are left alone.
    """
    with anyio.move_on_after(SUPERVISORS_S_MAX):
        for pid, value in list(_processes_with(SUPERVISOR_VARIABLE, prefix)):
            if not engine_lives(value):
                await _ended(pid)
    for pid, value in _processes_with(SUPERVISOR_VARIABLE, prefix):
        if not engine_lives(value):
            _kill(pid)
    left = {_spawner_of(value) for _, value in _processes_with(TRACKING_VARIABLE, prefix) if not engine_lives(value)}
    return sum(kill_tracked(spawner) for spawner in left)


async def _ended(pid: int) -> None:
    try:
        descriptor = os.pidfd_open(pid)
    except ProcessLookupError:
        return
    try:
        await anyio.wait_readable(descriptor)
    finally:
        os.close(descriptor)


def _spawner_of(tracking_id: str) -> str:
    """`prefix-pid.start.number-command`, without the command."""
    return "-".join(tracking_id.split("-")[:2])


def engine_lives(tracking_id: str) -> bool:
    """Does the process still run that gave out this id?"""
    process = tracking_id.split("-")[1].split(".") if "-" in tracking_id else []
    return len(process) == 3 and process[0].isdigit() and process[1] == _start_of(int(process[0]))


def _start_of(pid: int) -> str:
    """The start of a process, in ticks since boot; empty for none. proc(5)"""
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


def _processes_with(variable: str, prefix: str) -> Iterator[tuple[int, str]]:
    name = f"{variable}=".encode()
    start = name + prefix.encode()
    own = os.getpid()
    for entry in os.listdir("/proc"):
        if not entry.isdigit() or int(entry) == own:
            continue
        try:
            with open(f"/proc/{entry}/environ", "rb") as file:
                environment = file.read()
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
        if start not in environment:
            continue
        for line in environment.split(b"\0"):
            if line.startswith(start):
                yield int(entry), line[len(name) :].decode("utf-8", "replace")


Origin = Literal["job", "unknown", "elsewhere"]

_FOREMAN: Final = JOB_MARK.encode()
"""Supervisors are forks of it, and show the same command line."""
_ANCESTORS_MAX: Final = 10_000
_LOOKS_MAX: Final = 10


def origin_of(pid: int) -> Origin:
    """Tells whether a job's step started a process: `unknown` if /proc hides the processes of its user (hidepid).

    A job may be kept from reading a socket's folder and still connect to the socket: Landlock cannot deny that.
    What has ended counts as a job's: whom it left its work to cannot be told. 0 is a process in another container,
    hence none of a job here.
    """
    for _ in range(_LOOKS_MAX):
        origin = _look(pid)
        if origin is not None:
            return origin
    return "job"


def _look(client: int) -> Origin | None:
    """None where an ancestor has ended: by now, its child has another parent.

    Or an ancestor denies to be traced, as supervisors do, and /proc hides it for that; then it does so at every look.
    """
    pid = client
    for _ in range(_ANCESTORS_MAX):
        if pid == 0:
            return "elsewhere"
        state = state_of(pid)
        if state is None:
            if _is_of_others(pid):
                return "unknown" if pid == client else "elsewhere"  # supervisors have the user of their steps
            return "job" if pid == client else None
        if _FOREMAN in _command_line(pid):
            return "job"
        pid = state[0]
    return "job"


def _is_of_others(pid: int) -> bool:
    """Tells whether a process lives that belongs to another user."""
    try:
        os.kill(pid, 0)
    except PermissionError:
        return True
    except ProcessLookupError:
        return False
    return False


def _command_line(pid: int) -> list[bytes]:
    try:
        with open(f"/proc/{pid}/cmdline", "rb") as file:
            return file.read().split(b"\0")
    except OSError:
        return []
