"""Lets a job with a private network reach the servers on the machine's loopback interface.

The kernel decides for each connection. If the job listens on the address, the job gets the connection. Otherwise, if
the machine listens on the port, a rule diverts the connection to the network helper. All others are refused, so that a
step can still wait for a port to open. See docs.kernel.org/networking/tproxy.html.
"""

import os
import socket
import struct
import threading
import time
from collections.abc import Mapping

from coterie.sandbox.network.job_rules import JobRules
from coterie.sandbox.network.netlink import dump
from coterie.sandbox.network.network_config import DIVERSION_ADDRESSES, DIVERSION_PORT, NETLINK_SOCK_DIAG

POLL_INTERVAL_S = 0.25
"""How long a new server on the machine can remain unreachable. The kernel does not announce listeners."""
_SOCK_DIAG_BY_FAMILY = 20
_LISTENING = 1 << 10
_REQUEST = struct.Struct("=BBxxI48x")  # family, protocol and states; see sock_diag(7)
_PORT = struct.Struct("!4xH")
_NFT_FAMILIES: Mapping[int, tuple[str, str, str]] = {
    socket.AF_INET: ("ip", "127.0.0.0/8", "{}"),
    socket.AF_INET6: ("ip6", "::1", "[{}]"),
}
"""For each address family: its name, its loopback addresses, and the format of an address that precedes a port."""


class MachinePorts:
    """The machine's ports as one job sees them. `job_kernel` is a sock_diag socket in the job's network."""

    def __init__(self, rules: JobRules, job_kernel: socket.socket, families: list[int]) -> None:
        self._rules = rules
        self._families = families
        self._job_kernel = job_kernel
        self._machine_kernel = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG)
        self._lock = threading.Lock()
        self._ports: set[int] | None = None

    def update(self) -> None:
        """Replace the rules atomically if the ports to divert have changed. Raise OSError on failure."""
        with self._lock:
            ports = self._list_ports(self._machine_kernel) - self._list_ports(self._job_kernel)
            if ports != self._ports:
                self._rules.apply(build_rules(ports, self._families))
                self._ports = ports

    def follow_changes(self) -> None:
        """Keep the rules current. On failure, exit, which disconnects the job."""
        try:
            while True:
                time.sleep(POLL_INTERVAL_S)
                self.update()
        finally:
            os._exit(1)

    def is_used_by_job(self, port: int) -> bool:
        """Return whether the job listens on a port, at any address.

        `localhost` has two addresses. A client that tries the one that the job's server lacks must not reach the
        machine's server instead.
        """
        with self._lock:
            return port in self._list_ports(self._job_kernel)

    def _list_ports(self, kernel: socket.socket) -> set[int]:
        requests = (_REQUEST.pack(family, socket.IPPROTO_TCP, _LISTENING) for family in self._families)
        replies = (reply for request in requests for reply in dump(kernel, _SOCK_DIAG_BY_FAMILY, request))
        return {_PORT.unpack_from(reply)[0] for reply in replies}


def build_rules(ports: set[int], families: list[int]) -> str:
    """Return the nft commands that divert new connections to `ports` unless the job has a listener for them."""
    syn = f'iifname "lo" tcp flags & (syn | ack) == syn tcp dport {{ {", ".join(map(str, sorted(ports) or [0]))} }}'
    rules = [f"{syn} socket transparent 0 accept"]
    for family in families:
        name, loopback, address_format = _NFT_FAMILIES[family]
        target = f"{address_format.format(DIVERSION_ADDRESSES[family])}:{DIVERSION_PORT}"
        rules.append(f"{syn} {name} daddr {loopback} tproxy {name} to {target}")
    commands = (
        "add table inet coterie",
        "add chain inet coterie divert { type filter hook prerouting priority mangle; }",
        "flush table inet coterie",
        *(f"add rule inet coterie divert {rule}" for rule in rules),
    )
    return "; ".join(commands)
