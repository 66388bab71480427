"""The supervisor's side of a job's private network. The other side, `network_helper.py`, runs outside the sandbox."""

import _socket as socket  # see supervisor.py
import array
import errno
import marshal
import os
import sys

from coterie.sandbox.processes.network_config import NAME_SERVER, FirewallConfig
from coterie.sandbox.processes.system_calls import close_descriptors

_MESSAGE_BYTES_MAX = 4096
_FIRST_NONSTANDARD_FD = 3
_UNPRIVILEGED_PORT_SYSCTL = "/proc/sys/net/ipv4/ip_unprivileged_port_start"


class PrivateNetwork:
    """A job's private network, connected through the network helper. `program` is the path of slirp4netns.

    Create it before entering the sandbox, with the same `shown` and `hidden` paths.
    """

    def __init__(
        self, program: str, shown: list[str], hidden: list[str], firewall: FirewallConfig | None = None
    ) -> None:
        self._program = program
        self._channel, helper_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        if os.fork() == 0:
            _run_network_helper(helper_socket.detach(), program, shown, hidden, firewall)
        helper_socket.close()

    def connect(self) -> None:
        """Connect this process's empty network namespace to the outside. Raise OSError on failure."""
        with open(_UNPRIVILEGED_PORT_SYSCTL, "w") as file:
            file.write("0")  # let steps and services listen on any port
        namespaces = [os.open(f"/proc/self/ns/{kind}", os.O_RDONLY | os.O_CLOEXEC) for kind in ("user", "net")]
        self._send(b"connect", namespaces)
        for namespace in namespaces:
            os.close(namespace)
        reply = self._channel.recv(_MESSAGE_BYTES_MAX)
        if reply != b"connected":
            raise OSError(errno.ENETUNREACH, reply.decode("utf-8", "replace"), self._program)

    def open_port(self, port: int, job_port: int) -> None:
        """Forward `job_port` in the job's network to `port` on the host's 127.0.0.1. Raise OSError on failure."""
        listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        try:
            listener.bind(("127.0.0.1", job_port))
            listener.listen()
            self._send(marshal.dumps(port), [listener.fileno()])
        finally:
            listener.close()

    def _send(self, message: bytes, descriptors: list[int]) -> None:
        self._channel.sendmsg([message], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))])


def build_resolv_conf(text: str) -> str:
    """Derive the job's /etc/resolv.conf from the host's, replacing loopback resolvers, which the job cannot reach."""
    lines = [line for line in text.splitlines() if not line.startswith(("nameserver 127.", "nameserver ::1"))]
    return "\n".join([f"nameserver {NAME_SERVER}", *lines, ""])


def _run_network_helper(
    channel: int, program: str, shown: list[str], hidden: list[str], firewall: FirewallConfig | None
) -> None:
    """Run the network helper in the forked child until the supervisor exits. Never returns."""
    try:
        close_descriptors(_FIRST_NONSTANDARD_FD, channel - 1)
        close_descriptors(channel + 1)
        from coterie.sandbox.processes.network_helper import serve  # lazy: its imports slow down forks

        serve(channel, program, shown, hidden, firewall)
    except BaseException as error:  # noqa: BLE001 - a forked child must not return into its parent's code
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        os._exit(0)
