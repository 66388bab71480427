"""Detects network changes and resume from sleep by watching the interfaces, the default gateway and the clock.

After either event, connections may be silently dead, advertised addresses may be stale and unreachable peers may have
become reachable, so all of them are rechecked immediately. Linux reports interface changes through rtnetlink(7).
"""

import socket
import sys
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import dataclass
from ipaddress import IPv4Address
from pathlib import Path
from typing import Final

import psutil
import structlog
import trio

from coterie.node.network.connections.neighbors import Neighbors
from coterie.node.network.connections.reconnect import Reconnector
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.own_addresses import OwnAddresses
from coterie.system.wall_clock import unix_ms

log = structlog.get_logger(__name__)

LINK_GROUP, IPV4_ADDRESS_GROUP, IPV6_ADDRESS_GROUP = 0x1, 0x10, 0x100
MESSAGE_BYTES_MAX: Final = 64 * 1024
SETTLE_S: Final = 0.25
"""The debounce delay, because interfaces come up in several steps."""

Interfaces = frozenset[tuple[str, str]]

_ROUTES: Final = Path("/proc/net/route")
_UP_AND_GATEWAY: Final = 0x1 | 0x2
"""RTF_UP and RTF_GATEWAY of linux/route.h."""
_DISCARD_PORT: Final = 9

TICK_S: Final = 10.0
ASLEEP_S_MIN: Final = 5.0
"""The smallest clock jump treated as sleep. Smaller jumps are clock adjustments."""


def get_clock_offset_s() -> float:
    """Return the offset of the wall clock from CLOCK_MONOTONIC, which stops during suspend.

    The offset jumps when the machine wakes up or a paused virtual machine resumes.
    """
    return unix_ms() / 1000 - time.clock_gettime(time.CLOCK_MONOTONIC)


class NetworkChangeMonitor:
    """The network component that refreshes addresses and connections after a network change or resume from sleep."""

    def __init__(
        self,
        addresses: OwnAddresses,
        connections: ConnectionTable,
        reconnector: Reconnector,
        neighbors: Neighbors,
        clock_offset_s: Callable[[], float] = get_clock_offset_s,
    ) -> None:
        self._addresses = addresses
        self._connections = connections
        self._reconnector = reconnector
        self._neighbors = neighbors
        self._clock_offset_s = clock_offset_s

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_interfaces)
            nursery.start_soon(self._watch_sleep)

    def refresh(self) -> None:
        """Re-advertise addresses, probe all connections and redial disconnected members."""
        self._addresses.notify_changed()
        self._connections.probe_all()
        self._neighbors.reset()
        self._reconnector.reset()

    async def _watch_interfaces(self) -> None:
        try:
            watch = InterfaceWatch()
        except OSError as error:
            log.warning("cannot subscribe to network changes; they will be detected late", reason=str(error))
            return
        with closing(watch):
            while True:
                await watch.wait_for_change()
                log.info("local addresses changed")
                self.refresh()

    async def _watch_sleep(self) -> None:
        """Check the clock offset every `TICK_S`.

        The daemon's clock (`BootClock`) counts time spent asleep, so an overdue check runs as soon as the machine wakes
        up.
        """
        offset_s = self._clock_offset_s()
        while True:
            await trio.sleep(TICK_S)
            asleep_s = self._clock_offset_s() - offset_s
            offset_s += asleep_s
            if asleep_s >= ASLEEP_S_MIN:
                log.info("resumed from sleep", asleep_s=round(asleep_s))
                self.refresh()


def get_interfaces() -> Interfaces:
    """Return the (interface, address) pairs that are up.

    Loopback and link-local addresses, such as those added for each container, are ignored because they do not affect
    other peers.
    """
    states = psutil.net_if_stats()
    return frozenset(
        (name, entry.address)
        for name, addresses in psutil.net_if_addrs().items()
        for entry in addresses
        if entry.family in (socket.AF_INET, socket.AF_INET6)
        and not entry.address.startswith(("127.", "::1", "fe80:"))
        and name in states
        and states[name].isup
    )


class InterfaceWatch:
    """Waits for interface changes without polling. Raises OSError if rtnetlink is unavailable."""

    def __init__(self) -> None:
        netlink = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE)
        netlink.bind((0, LINK_GROUP | IPV4_ADDRESS_GROUP | IPV6_ADDRESS_GROUP))
        self._netlink = trio.socket.from_stdlib_socket(netlink)
        self._interfaces = get_interfaces()

    async def wait_for_change(self) -> None:
        """Wait until the interfaces have changed since the previous call, or since construction for the first call."""
        while True:
            with suppress(OSError):  # ENOBUFS: the kernel dropped notifications.
                await self._netlink.recv(MESSAGE_BYTES_MAX)
            await trio.sleep(SETTLE_S)
            previous, self._interfaces = self._interfaces, get_interfaces()
            if previous != self._interfaces:
                return

    def close(self) -> None:
        self._netlink.close()


@dataclass(frozen=True, slots=True)
class DefaultGateway:
    """The default gateway and the local address used to reach it."""

    host: IPv4Address
    local_host: IPv4Address


def find_default_gateway() -> DefaultGateway | None:
    """Return the IPv4 default gateway, or None if there is none or it cannot be determined."""
    try:
        host = parse_default_gateway(_ROUTES.read_text())
        return DefaultGateway(host, _get_source_address(host)) if host else None
    except OSError:
        return None


async def wait_for_gateway_change(
    current: DefaultGateway | None,
    find: Callable[[], DefaultGateway | None],
    addresses: OwnAddresses,
    interval_s: float,
) -> None:
    """Wait until the gateway, or the local address used to reach it, differs from `current`.

    Check when `addresses` change and every `interval_s`, because a route often appears shortly after its address.
    """
    while find() == current:
        with trio.move_on_after(interval_s):
            await addresses.changed.wait()


def parse_default_gateway(routes: str) -> IPv4Address | None:
    """Return the gateway of the lowest-metric default route in the contents of /proc/net/route."""
    candidates: list[tuple[int, IPv4Address]] = []
    for line in routes.splitlines()[1:]:
        _, destination, gateway, flags, _, _, metric, mask, *_ = line.split()
        if not int(destination, 16) and not int(mask, 16) and int(flags, 16) & _UP_AND_GATEWAY == _UP_AND_GATEWAY:
            # The kernel prints the address as an integer in host byte order.
            candidates.append((int(metric), IPv4Address(int(gateway, 16).to_bytes(4, sys.byteorder))))
    return min(candidates)[1] if candidates else None


def _get_source_address(host: IPv4Address) -> IPv4Address:
    """Return the local address used to reach `host`, or raise OSError. Connecting a UDP socket sends nothing."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((str(host), _DISCARD_PORT))
        return IPv4Address(probe.getsockname()[0])
