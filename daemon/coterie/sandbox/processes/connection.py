"""Starts and stops supervisors and fork servers, and exchanges messages with them over a socket.

`supervisor.py` and `foreman.py` define the messages.
"""

import array
import marshal
import os
import signal
import socket
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import anyio

from coterie.sandbox.processes.event_loop import move_on_after, wait_readable
from coterie.sandbox.processes.process_table import TRACKING_VARIABLE
from coterie.sandbox.processes.supervisor import ENGINE, MESSAGE_BYTES_MAX
from coterie.sandbox.processes.tracking import JOB_MARK, SUPERVISOR_VARIABLE, kill_tracked
from coterie_protocols.errors import UserError

CLOSE_S_MAX: Final = 8.0
_SOURCES: Final = str(Path(__file__).parents[3])
_PROGRAM: Final = (
    "import sys; sys.path.insert(0, sys.argv[1]); from coterie.sandbox.processes.{module} import main; main()"
)
"""Imported rather than run as a file: what is imported has been compiled before."""
Answer = tuple[Any, ...]


class SupervisorSocket:
    """Our end of the socket to a supervising process; any number of tasks may send.

    What it starts carries `name` in its environment, by which it is found if all else fails.
    """

    def __init__(self, name: str, end: socket.socket) -> None:
        end.setblocking(False)
        self.name = name
        self.end = end
        self._waiting: anyio.Lock | None = None

    async def ask(self, *request: Any, descriptors: Sequence[int] = ()) -> bool:
        """Sends a request once there is room; False where nobody is there any more."""
        return await self._send(marshal.dumps(request), descriptors)

    async def spawn(
        self, id_: int, parts: str, descriptors: Sequence[int], argv: Sequence[str], env: Mapping[str, str], cwd: Path
    ) -> None:
        """Asks a supervisor to start a command, whatever its size. `parts` says what the descriptors are for."""
        spec = (tuple(argv), {**env, TRACKING_VARIABLE: f"{self.name}-{id_}"}, str(cwd))
        message = marshal.dumps(("spawn", id_, parts, *spec))
        if len(message) <= MESSAGE_BYTES_MAX:
            await self._send(message, descriptors)
            return
        file = memory_file(marshal.dumps((id_, *spec)))
        try:
            await self.ask("spec", parts, descriptors=(*descriptors, file))
        finally:
            os.close(file)

    async def _send(self, message: bytes, descriptors: Sequence[int]) -> bool:
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
        while True:
            try:
                self.end.sendmsg([message], rights)
            except BlockingIOError:
                self._waiting = self._waiting or anyio.Lock()
                async with self._waiting:  # one task at a time may wait for a socket
                    await anyio.wait_writable(self.end)
            except (BrokenPipeError, ConnectionResetError):
                return False
            else:
                return True

    def take(self) -> Answer | None:
        """The next answer; None after the last one. Raises BlockingIOError where none has come yet."""
        while True:
            try:
                data = self.end.recv(MESSAGE_BYTES_MAX)
            except ConnectionResetError:
                continue  # told once, before its last words: it ended with a request unread
            answer: Answer | None = marshal.loads(data) if data else None
            return answer


def memory_file(data: bytes) -> int:
    """A descriptor from which `data` can be read."""
    descriptor = os.memfd_create("coterie", os.MFD_CLOEXEC)
    with open(descriptor, "wb", closefd=False) as file:
        file.write(data)
    os.lseek(descriptor, 0, os.SEEK_SET)
    return descriptor


def start_interpreter(module: str, name: str, niceness: int = 0) -> tuple[int, SupervisorSocket]:
    """Starts `main` of a module of this package: a bare interpreter with one socket. Returns the pid and our end.

    It and all that it will start are nicer than this process by `niceness`. Raises UserError.
    """
    if not hasattr(os, "pidfd_open") or not hasattr(os, "memfd_create"):
        raise UserError(
            f"{sys.executable} cannot supervise commands: it was built without os.pidfd_open or os.memfd_create",
            "conda's Pythons are built so: install Coterie with the Python of your distribution, or of pyenv",
        )
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    mark = [JOB_MARK] if module == "foreman" else []
    with theirs:
        pid = os.posix_spawn(
            sys.executable,
            [sys.executable, "-I", "-S", "-c", _PROGRAM.format(module=module), _SOURCES, *mark],
            {SUPERVISOR_VARIABLE: name},
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, "/dev/null", os.O_RDONLY, 0),
                (os.POSIX_SPAWN_OPEN, 1, "/dev/null", os.O_WRONLY, 0),
                (os.POSIX_SPAWN_DUP2, theirs.fileno(), ENGINE),
            ],
            setsid=True,
        )
    if niceness:
        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + niceness)  # the kernel stops at 19
    return pid, SupervisorSocket(name, ours)


async def see_out(pid: int, control: SupervisorSocket) -> None:
    """Hangs up on a supervising process and waits for its end: it kills what is left first."""
    control.end.close()
    descriptor = os.pidfd_open(pid)
    try:
        with move_on_after(CLOSE_S_MAX, shield=True) as timeout:
            await wait_readable(descriptor)
        if timeout.cancelled_caught:
            os.kill(pid, signal.SIGKILL)
    finally:
        os.close(descriptor)
    if ended_badly(pid, 0):
        kill_tracked(control.name)


def ended_badly(pid: int, options: int = os.WNOHANG) -> bool:
    """Was it killed, so that what it supervised may live on? False while it runs."""
    try:
        _, status = os.waitpid(pid, options)
    except ChildProcessError:
        return False  # the host ignores SIGCHLD, so the kernel collected it
    return status != 0
