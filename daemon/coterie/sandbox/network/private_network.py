"""The supervisor's side of a job's private network. The other side, `network_helper.py`, runs outside the sandbox."""

import _socket as socket  # see supervisor.py
import array
import errno
import fcntl
import marshal
import os
import struct
import sys
from collections.abc import Callable, Sequence

from coterie.sandbox.network.network_config import (
    ACTIVE_REPLY,
    DIVERSION_ADDRESSES,
    DIVERSION_PORT,
    NAME_SERVER,
    NETLINK_SOCK_DIAG,
    FirewallConfig,
)
from coterie.sandbox.processes.system_calls import close_descriptors

_MESSAGE_BYTES_MAX = 4096
_FIRST_NONSTANDARD_FD = 3
_IPV6_SYSCTLS = "/proc/sys/net/ipv6"
_IPV6_DELAYS = ("accept_dad", "router_solicitation_delay")
"""These would leave a job without IPv6 for its first seconds, to detect conflicts on a link with no other host."""
_BRIDGE_ADDRESS = "172.17.0.1"
"""The address of Docker's bridge, at which containers on GitHub reach the job."""
_SIOCSIFADDR, _SIOCSIFNETMASK = 0x8916, 0x891C


class PrivateNetwork:
    """A job's private network, connected through the network helper. `program` is the path of slirp4netns.

    Create it before entering the sandbox, with the job's `shown` and `hidden` paths. With `divert_program`, the path of
    nft, the job can reach the servers on the machine's loopback interface.
    """

    def __init__(
        self,
        program: str,
        shown: Sequence[str],
        hidden: Sequence[str],
        firewall: FirewallConfig | None = None,
        divert_program: str | None = None,
    ) -> None:
        self._program = program
        self._diverts = divert_program is not None
        # In a Docker container, this address is how the machine itself reaches its host, and often its proxy or forge.
        self._has_bridge_address = firewall is None and not _is_gateway(_BRIDGE_ADDRESS)
        self._add_routes: Callable[[], None] | None = None
        if firewall is None and not self._diverts:
            # Lazy, because few jobs need it, but before the sandbox hides any module.
            from coterie.sandbox.network.loopback_routes import add_loopback_routes

            self._add_routes = add_loopback_routes
        self._channel, helper_socket = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.helper_pid = os.fork()
        if self.helper_pid == 0:
            _run_network_helper(helper_socket.detach(), program, shown, hidden, firewall, divert_program)
        helper_socket.close()

    def connect(self) -> None:
        """Ask the helper to connect this process's empty network namespace to the outside."""
        if os.path.exists(_IPV6_SYSCTLS):
            for name in _IPV6_DELAYS:
                with open(f"{_IPV6_SYSCTLS}/conf/default/{name}", "w") as file:
                    file.write("0")
        if self._has_bridge_address:
            _add_local_address(_BRIDGE_ADDRESS)
        namespaces = [os.open(f"/proc/self/ns/{kind}", os.O_RDONLY | os.O_CLOEXEC) for kind in ("user", "net")]
        descriptors = [*namespaces, *(_open_diversion_sockets() if self._diverts else ())]
        self._send(b"connect", descriptors)
        for descriptor in descriptors:
            os.close(descriptor)

    def activate(self) -> None:
        """Ask the helper to bring the rules up to date, because a job is about to start."""
        self._send(b"activate", [])

    def wait_until_active(self) -> None:
        """Wait for the helper to complete `connect` and `activate`. Raise OSError if it has failed."""
        reply = self._channel.recv(_MESSAGE_BYTES_MAX)
        if reply != ACTIVE_REPLY:
            reason = reply.decode("utf-8", "replace") or "the network helper has exited"
            raise OSError(errno.ENETUNREACH, reason, self._program)
        if self._add_routes:
            self._add_routes()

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
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
        self._channel.sendmsg([message], rights)


def _is_gateway(address: str) -> bool:
    """Return whether a route of this process's network leads through an IPv4 address."""
    gateway = b"%08X" % int.from_bytes(socket.inet_aton(address), sys.byteorder)
    with open("/proc/self/net/route", "rb") as routes:
        return any(route.split()[2] == gateway for route in routes)


def _add_local_address(address: str) -> None:
    """Add one IPv4 address to the loopback interface. See netdevice(7)."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    for request, value in ((_SIOCSIFADDR, address), (_SIOCSIFNETMASK, "255.255.255.255")):
        fcntl.ioctl(sock, request, struct.pack("16sH2x4s16x", b"lo:1", socket.AF_INET, socket.inet_aton(value)))
    sock.close()


def _open_diversion_sockets() -> list[int]:
    """Return a socket that lists this network's listeners, and one for the diverted connections of each family."""
    sockets = [socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG)]
    for family, address in DIVERSION_ADDRESSES.items():
        if family == socket.AF_INET or os.path.exists(_IPV6_SYSCTLS):
            sockets.append(listener := socket.socket(family, socket.SOCK_STREAM))
            listener.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
            # A diverted connection has the port that its client asked for, where the job may listen later.
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((address, DIVERSION_PORT))
            listener.listen(socket.SOMAXCONN)
    return [sock.detach() for sock in sockets]


def build_resolv_conf(text: str) -> str:
    """Derive the job's /etc/resolv.conf from the host's, replacing loopback resolvers, which the job cannot reach."""
    lines = [line for line in text.splitlines() if not line.startswith(("nameserver 127.", "nameserver ::1"))]
    return "\n".join([f"nameserver {NAME_SERVER}", *lines, ""])


def _run_network_helper(
    channel: int,
    program: str,
    shown: Sequence[str],
    hidden: Sequence[str],
    firewall: FirewallConfig | None,
    divert_program: str | None,
) -> None:
    """Run the network helper in the forked child until the supervisor exits. Never returns."""
    try:
        close_descriptors(_FIRST_NONSTANDARD_FD, channel - 1)
        close_descriptors(channel + 1)
        from coterie.sandbox.network.network_helper import serve  # lazy: only private networks need it

        serve(channel, program, list(shown), list(hidden), firewall, divert_program)
    except BaseException as error:  # noqa: BLE001 - a forked child must not return into its parent's code
        sys.excepthook(type(error), error, error.__traceback__)
    finally:
        os._exit(0)
