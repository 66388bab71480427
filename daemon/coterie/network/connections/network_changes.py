"""Notices that the machine moves to another network, or was asleep: by its interfaces, its gateway and its clock.

Either way connections may be dead without a sign, others may look for us in vain, and who could not be reached may be
there now. So everything is looked at again, at once. Linux tells of changed interfaces by rtnetlink(7).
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

from coterie.network.connections.keepers import Keepers
from coterie.network.connections.neighbours import Neighbours
from coterie.network.connections.table import Connections
from coterie.network.own_addresses import OwnAddresses
from coterie.system.wall_clock import unix_ms

log = structlog.get_logger(__name__)

LINK_GROUP, IPV4_ADDRESS_GROUP, IPV6_ADDRESS_GROUP = 0x1, 0x10, 0x100
MESSAGE_BYTES_MAX: Final = 64 * 1024
SETTLE_S: Final = 0.25
"""Interfaces come up in several steps, and one look at the end is enough."""

Interfaces = frozenset[tuple[str, str]]

_ROUTES: Final = Path("/proc/net/route")
_UP_AND_GATEWAY: Final = 0x1 | 0x2
"""RTF_UP and RTF_GATEWAY of linux/route.h."""
_DISCARD: Final = 9

TICK_S: Final = 10.0
ASLEEP_S_MIN: Final = 5.0
"""The shortest jump that counts as sleep: less is a clock that was set."""


def wall_ahead_s() -> float:
    """The lead of the wall clock over the one that stands still during a suspension. It jumps when the machine wakes
    up, also where the machine is a virtual one that was paused."""
    return unix_ms() / 1000 - time.clock_gettime(time.CLOCK_MONOTONIC)


class NetworkChanges:
    """A part of the adapter: notices such changes, and has everything looked at again."""

    def __init__(
        self,
        addresses: OwnAddresses,
        connections: Connections,
        keepers: Keepers,
        neighbours: Neighbours,
        wall_ahead_s: Callable[[], float] = wall_ahead_s,
    ) -> None:
        self._addresses = addresses
        self._connections = connections
        self._keepers = keepers
        self._neighbours = neighbours
        self._wall_ahead_s = wall_ahead_s

    async def run(self) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._watch_interfaces)
            nursery.start_soon(self._watch_sleep)

    def look_again(self) -> None:
        """Connections must show that they live, members that are away are dialled, and all learn where we are."""
        self._addresses.look_again()
        self._connections.doubt_all()
        self._neighbours.start_afresh()
        self._keepers.start_afresh()

    async def _watch_interfaces(self) -> None:
        try:
            watch = InterfaceWatch()
        except OSError as error:
            log.warning("cannot subscribe to network changes; they will be detected late", reason=str(error))
            return
        with closing(watch):
            while True:
                await watch.changed()
                log.info("local addresses changed")
                self.look_again()

    async def _watch_sleep(self) -> None:
        """Costs a look every `TICK_S`. When the machine wakes up, one is due at once: see `BootClock`."""
        known_s = self._wall_ahead_s()
        while True:
            await trio.sleep(TICK_S)
            asleep_s = self._wall_ahead_s() - known_s
            known_s += asleep_s
            if asleep_s >= ASLEEP_S_MIN:
                log.info("resumed from sleep", asleep_s=round(asleep_s))
                self.look_again()


def interfaces_now() -> Interfaces:
    """The interfaces and their addresses. Without those that are down or lead nowhere, such as what each container
    adds: their changes make no difference to others."""
    states = psutil.net_if_stats()
    return frozenset(
        (name, each.address)
        for name, addresses in psutil.net_if_addrs().items()
        for each in addresses
        if each.family in (socket.AF_INET, socket.AF_INET6)
        and not each.address.startswith(("127.", "::1", "fe80:"))
        and name in states
        and states[name].isup
    )


class InterfaceWatch:
    """Waits for changes; nothing runs in between. Raises OSError where the kernel does not tell."""

    def __init__(self) -> None:
        news = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, socket.NETLINK_ROUTE)
        news.bind((0, LINK_GROUP | IPV4_ADDRESS_GROUP | IPV6_ADDRESS_GROUP))
        self._news = trio.socket.from_stdlib_socket(news)
        self._known = interfaces_now()

    async def changed(self) -> None:
        """Returns once the interfaces are not what they were when this returned last."""
        while True:
            with suppress(OSError):  # ENOBUFS: so much changed that the kernel could not tell all of it
                await self._news.recv(MESSAGE_BYTES_MAX)
            await trio.sleep(SETTLE_S)
            known, self._known = self._known, interfaces_now()
            if known != self._known:
                return

    def close(self) -> None:
        """Ends the news."""
        self._news.close()


@dataclass(frozen=True, slots=True)
class DefaultGateway:
    """The gateway to other networks, and our own address on that side."""

    host: IPv4Address
    own_host: IPv4Address


def default_gateway() -> DefaultGateway | None:
    """The gateway for IPv4; None where there is none, or no telling."""
    try:
        host = gateway_in(_ROUTES.read_text())
        return DefaultGateway(host, _own_host_towards(host)) if host else None
    except OSError:
        return None


async def until_moved(
    here: DefaultGateway | None, find: Callable[[], DefaultGateway | None], addresses: OwnAddresses, interval_s: float
) -> None:
    """Returns when this machine has another gateway, or another address towards it, than `here`.

    Looks when `addresses` change, and every `interval_s`, since a route often comes a little later than its address.
    """
    while find() == here:
        with trio.move_on_after(interval_s):
            await addresses.changed.wait()


def gateway_in(routes: str) -> IPv4Address | None:
    """The gateway of the default route with the least metric, in the format of /proc/net/route."""
    found: list[tuple[int, IPv4Address]] = []
    for line in routes.splitlines()[1:]:
        _, destination, gateway, flags, _, _, metric, mask, *_ = line.split()
        if not int(destination, 16) and not int(mask, 16) and int(flags, 16) & _UP_AND_GATEWAY == _UP_AND_GATEWAY:
            # The kernel prints the four bytes as one number of this machine's byte order.
            found.append((int(metric), IPv4Address(int(gateway, 16).to_bytes(4, sys.byteorder))))
    return min(found)[1] if found else None


def _own_host_towards(host: IPv4Address) -> IPv4Address:
    """Connecting a UDP socket sends nothing: it only chooses the address to send from. Raises OSError."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        probe.connect((str(host), _DISCARD))
        return IPv4Address(probe.getsockname()[0])
