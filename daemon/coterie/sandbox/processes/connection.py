"""Starts and stops supervisors and fork servers, and exchanges messages with them over a socket.

`supervisor.py` and `fork_server.py` define the messages.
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
from coterie.sandbox.processes.process_calls import open_memfd, open_pidfd, spawn_session
from coterie.sandbox.processes.process_table import TRACKING_VARIABLE
from coterie.sandbox.processes.supervisor import ENGINE_FD, MESSAGE_BYTES_MAX
from coterie.sandbox.processes.tracking import JOB_MARK, SUPERVISOR_VARIABLE, kill_tracked
from coterie.system.apparmor import add_launcher

CLOSE_S_MAX: Final = 8.0
_SOURCE_ROOT: Final = str(Path(__file__).parents[3])
_BOOTSTRAP_CODE: Final = (
    "import sys; sys.path.insert(0, sys.argv[1]); from coterie.sandbox.processes.{module} import main; main()"
)
"""The bootstrap code. It imports the module instead of running it as a script, so that cached bytecode is used."""
SupervisorReply = tuple[Any, ...]


class SupervisorSocket:
    """The client end of the socket to a supervisor or fork server. Any number of tasks may send concurrently.

    Every process started through this socket has `name` in its environment, which is used to find the process as a last
    resort.
    """

    def __init__(self, name: str, sock: socket.socket) -> None:
        sock.setblocking(False)
        self.name = name
        self.sock = sock
        self._write_lock: anyio.Lock | None = None

    async def send_request(self, *request: Any, descriptors: Sequence[int] = ()) -> bool:
        """Send a request, waiting for buffer space if necessary. Return False if the other end is closed."""
        return await self._send(marshal.dumps(request), descriptors)

    async def spawn(
        self, id_: int, roles: str, descriptors: Sequence[int], argv: Sequence[str], env: Mapping[str, str], cwd: Path
    ) -> None:
        """Request a command, using a memfd if the request is too large for one message.

        `roles` has one letter per descriptor.
        """
        spec = (tuple(argv), {**env, TRACKING_VARIABLE: f"{self.name}-{id_}"}, str(cwd))
        message = marshal.dumps(("spawn", id_, roles, *spec))
        if len(message) <= MESSAGE_BYTES_MAX:
            await self._send(message, descriptors)
            return
        file = create_memfd(marshal.dumps((id_, *spec)))
        try:
            await self.send_request("spec", roles, descriptors=(*descriptors, file))
        finally:
            os.close(file)

    async def _send(self, message: bytes, descriptors: Sequence[int]) -> bool:
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
        while True:
            try:
                self.sock.sendmsg([message], rights)
            except BlockingIOError:
                self._write_lock = self._write_lock or anyio.Lock()
                async with self._write_lock:  # only one task at a time can wait on a socket
                    await anyio.wait_writable(self.sock)
            except (BrokenPipeError, ConnectionResetError):
                return False
            else:
                return True

    def receive_reply(self) -> SupervisorReply | None:
        """Return the next reply, or None at EOF. Raise BlockingIOError if no reply has arrived yet."""
        while True:
            try:
                data = self.sock.recv(MESSAGE_BYTES_MAX)
            except ConnectionResetError:
                continue  # raised once, before the final replies, if the other end exited with an unread request
            reply: SupervisorReply | None = marshal.loads(data) if data else None
            return reply


def create_memfd(data: bytes) -> int:
    """Return a memfd that contains `data`, positioned at the start."""
    descriptor = open_memfd()
    with open(descriptor, "wb", closefd=False) as file:
        file.write(data)
    os.lseek(descriptor, 0, os.SEEK_SET)
    return descriptor


def start_interpreter(module: str, name: str, niceness: int = 0) -> tuple[int, SupervisorSocket]:
    """Run `main` from a module of this package in a bare interpreter. Return its PID and a socket connected to it.

    `niceness` is the nice(2) increment for the interpreter and its descendants.
    """
    local_socket, remote_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    mark = [JOB_MARK] if module == "fork_server" else []
    command = [sys.executable, "-I", "-S", "-c", _BOOTSTRAP_CODE.format(module=module), _SOURCE_ROOT, *mark]
    with remote_socket:
        pid = spawn_session(
            add_launcher(*command) if mark else command,
            {SUPERVISOR_VARIABLE: name},
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, "/dev/null", os.O_RDONLY, 0),
                (os.POSIX_SPAWN_OPEN, 1, "/dev/null", os.O_WRONLY, 0),
                (os.POSIX_SPAWN_DUP2, remote_socket.fileno(), ENGINE_FD),
            ],
        )
    if niceness:
        os.setpriority(os.PRIO_PROCESS, pid, os.getpriority(os.PRIO_PROCESS, 0) + niceness)  # the kernel caps it at 19
    return pid, SupervisorSocket(name, local_socket)


async def stop_interpreter(pid: int, control: SupervisorSocket) -> None:
    """Disconnect from a supervisor or fork server, and wait for it to kill its remaining processes and exit."""
    control.sock.close()
    descriptor = open_pidfd(pid)
    try:
        with move_on_after(CLOSE_S_MAX, shield=True) as timeout:
            await wait_readable(descriptor)
        if timeout.cancelled_caught:
            os.kill(pid, signal.SIGKILL)
    finally:
        os.close(descriptor)
    if has_exited_abnormally(pid, 0):
        kill_tracked(control.name)


def has_exited_abnormally(pid: int, options: int = os.WNOHANG) -> bool:
    """Reap the process and return whether it failed, in which case its descendants may have survived.

    Return False if it is still running.
    """
    try:
        _, status = os.waitpid(pid, options)
    except ChildProcessError:
        return False  # the host program ignores SIGCHLD, so the kernel reaped it
    return status != 0
