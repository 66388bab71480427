"""Opens a port on a container's loopback interface, without running anything in the container.

A socket stays in the network namespace in which it was created. A helper process therefore enters the container's
namespace, creates a socket and passes it back. This needs root, or a rootless engine that runs as the same user.
"""

import socket
import sys
from typing import Final

import trio

HELPER_S_MAX: Final = 30.0
_HELPER: Final = """
import ctypes, fcntl, os, socket, sys
NS_GET_USERNS = 0xB701
setns = ctypes.CDLL(None, use_errno=True).setns
network = os.open(f"/proc/{sys.argv[1]}/ns/net", os.O_RDONLY)
if setns(network, 0) and (setns(fcntl.ioctl(network, NS_GET_USERNS), 0) or setns(network, 0)):
    sys.exit(os.strerror(ctypes.get_errno()))
created = socket.socket()
socket.send_fds(socket.socket(fileno=0), [b"."], [created.fileno()])
"""


async def listen_in_container(container_id: str, pid: int, port: int) -> trio.SocketListener:
    """Listen on 127.0.0.1 in the container whose first process is `pid`. Raise OSError on failure."""
    # The PID belongs to an unrelated process if the engine runs on another machine or in another PID namespace.
    if container_id.encode() not in await trio.Path(f"/proc/{pid}/mountinfo").read_bytes():
        raise OSError("the container does not run on this machine")
    ours, theirs = socket.socketpair()
    with ours, theirs, trio.move_on_after(HELPER_S_MAX):
        command = [sys.executable, "-I", "-S", "-c", _HELPER, str(pid)]
        helper = await trio.run_process(command, stdin=theirs.fileno(), capture_stderr=True, check=False)
        if helper.returncode:
            raise OSError(helper.stderr.decode(errors="replace").strip().rpartition("\n")[2])
        _, [descriptor], _, _ = socket.recv_fds(ours, 1, 1)
        with socket.socket(fileno=descriptor) as created:
            created.bind(("127.0.0.1", port))
            created.listen()
            return trio.SocketListener(trio.socket.from_stdlib_socket(created.dup()))  # the copy is not inheritable
    raise TimeoutError(f"timed out after {HELPER_S_MAX:g} s")
