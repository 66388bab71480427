"""The supervisor's side of a network of a job's own; `gateway.py` is the other, and stays outside the job's walls."""

import _socket as socket  # see supervisor.py
import array
import errno
import marshal
import os
import sys

from coterie.sandbox.processes.system_calls import DESCRIPTOR_MAX

NAME_SERVER = "10.0.2.3"
"""slirp4netns passes questions that go there on to the machine's own name server, also to one on its loopback."""
_MESSAGE_BYTES_MAX = 4096
_FIRST_OF_OURS = 3
_LOW_PORTS = "/proc/sys/net/ipv4/ip_unprivileged_port_start"


class NetworkGateway:
    """Make it before the walls stand, with what they show and hide. `program` is slirp4netns."""

    def __init__(self, program: str, shown: list[str], hidden: list[str]) -> None:
        self._program = program
        self._channel, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        if os.fork() == 0:
            _become_gateway(theirs.detach(), program, shown, hidden)
        theirs.close()

    def connect(self) -> None:
        """Gives this process, which has an empty network namespace, a way out. Raises OSError."""
        with open(_LOW_PORTS, "w") as file:
            file.write("0")  # steps may listen where they like, and services have any port
        places = [os.open(f"/proc/self/ns/{kind}", os.O_RDONLY | os.O_CLOEXEC) for kind in ("user", "net")]
        self._send(b"connect", places)
        for place in places:
            os.close(place)
        refusal = self._channel.recv(_MESSAGE_BYTES_MAX)
        if refusal != b"connected":
            raise OSError(errno.ENETUNREACH, refusal.decode("utf-8", "replace"), self._program)

    def open_port(self, port: int, at: int) -> None:
        """Gives the job this port of the machine's 127.0.0.1, as its own port `at`. Raises OSError."""
        listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        try:
            listener.bind(("127.0.0.1", at))
            listener.listen()
            self._send(marshal.dumps(port), [listener.fileno()])
        finally:
            listener.close()

    def _send(self, message: bytes, descriptors: list[int]) -> None:
        self._channel.sendmsg([message], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))])


def name_servers(text: str) -> str:
    """The job's /etc/resolv.conf, from that of the machine, whose loopback the job does not reach."""
    lines = [line for line in text.splitlines() if not line.startswith(("nameserver 127.", "nameserver ::1"))]
    return "\n".join([f"nameserver {NAME_SERVER}", *lines, ""])


def _become_gateway(channel: int, program: str, shown: list[str], hidden: list[str]) -> None:
    """The work of the fork, until the supervisor has ended."""
    try:
        os.closerange(_FIRST_OF_OURS, channel)
        os.closerange(channel + 1, DESCRIPTOR_MAX)
        from coterie.sandbox.processes.gateway import serve  # its imports would cost every job a fork of them

        serve(channel, program, shown, hidden)
    except BaseException as error:  # noqa: BLE001 - a fork must not go on as its parent
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        os._exit(0)
