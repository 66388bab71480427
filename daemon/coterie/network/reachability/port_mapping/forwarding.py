"""Keeps one port forwarded to us while the network stands, wherever this machine moves.

A gateway that has lost its mappings says so to everybody around, at once and unasked: `hear_restarts` listens.
"""

import socket as stdlib_socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

import structlog
import trio

from coterie.network.addresses import parts_of
from coterie.network.connections.network_changes import DefaultGateway, default_gateway, until_moved
from coterie.network.node import Node
from coterie.network.own_addresses import OwnAddresses
from coterie.network.reachability.port_mapping.gateways import (
    ANSWER_BYTES_MAX,
    RENEWAL_INTERVAL_S_MIN,
    Epoch,
    Forwarded,
    Mapper,
    MappingRefused,
    NotForwarded,
    renewal_in_s,
)
from coterie.network.reachability.port_mapping.nat_pmp import NatPmpMapper, decode_address_answer_untrusted
from coterie.network.reachability.port_mapping.pcp import PcpMapper, decode_announcement_untrusted
from coterie.network.reachability.port_mapping.upnp import UpnpMapper
from coterie.network.report import MappingProtocol, MappingReport
from coterie.network.settings import NetworkSettings
from coterie_protocols.errors import BadMessage

log = structlog.get_logger(__name__)

ALL_HOSTS: Final = "224.0.0.1"
CLIENT_PORT: Final = 5350
"""RFC 6886, section 3.2.1, and RFC 6887, section 14.1."""


def all_mappers(gateway: DefaultGateway, settings: NetworkSettings, rng: Random, secret: bytes) -> tuple[Mapper, ...]:
    """The protocols, in the order in which they are tried. `secret` is this peer's, and the same after a restart."""
    patience_s = settings.gateway_patience_s
    return (
        PcpMapper(gateway.host, patience_s, rng, secret),
        NatPmpMapper(gateway.host, patience_s, rng),
        UpnpMapper(gateway.own_host, 2 * patience_s, rng),  # it first has to find the gateway, and makes four requests
    )


@dataclass(frozen=True, slots=True)
class OpenPort:
    """A port that is forwarded, until `ends_at` if nothing renews it. Times are of trio's clock."""

    protocol: MappingProtocol
    forwarded: Forwarded
    since: float
    ends_at: float

    def is_known_to(self, epoch_s: int, now: float) -> bool:
        """Does a gateway that tells this epoch still have the mapping?"""
        told_s = self.forwarded.epoch_s
        return told_s is None or Epoch(told_s, self.since).continues_in(Epoch(epoch_s, now))


class PortForwarding:
    """A part of the network. Stays with the first protocol that works, and tries all again when it no longer does."""

    def __init__(
        self,
        settings: NetworkSettings,
        addresses: OwnAddresses,
        bound: Callable[[], Sequence[str]],
        rng: Random,
        mappers: Callable[[DefaultGateway], Sequence[Mapper]],
        find_gateway: Callable[[], DefaultGateway | None] = default_gateway,
    ) -> None:
        """`bound` gives the multiaddrs that are listened on."""
        self._settings = settings
        self._addresses = addresses
        self._bound = bound
        self._rng = rng
        self._find_gateway = find_gateway
        self._mappers = mappers
        self._gateway: DefaultGateway | None = None
        self._open: OpenPort | None = None
        self._refusal = ""
        self._restarted = trio.Event()

    def report(self) -> MappingReport:
        """The port outside, or why there is none."""
        gateway = str(self._gateway.host) if self._gateway else None
        if self._open is None:
            return MappingReport(gateway, None, None, None, self._refusal)
        outside = f"{self._open.forwarded.host}:{self._open.forwarded.outside_port}"
        return MappingReport(gateway, self._open.protocol, outside, round(self._left_s(), 3), "")

    async def run(self) -> None:
        """Forwards, and begins anew wherever this machine comes to."""
        while True:
            self._gateway = gateway = self._find_gateway()
            self._refusal = ""
            async with trio.open_nursery() as nursery:
                if gateway:
                    nursery.start_soon(self._ask, gateway)
                await until_moved(gateway, self._find_gateway, self._addresses, self._settings.gateway_interval_s)
                nursery.cancel_scope.cancel()

    async def _ask(self, gateway: DefaultGateway) -> None:
        """Asks until cancelled; returns at once where there is nothing to ask for."""
        port = forwardable_port(self._bound(), gateway)
        if isinstance(port, str):
            self._refusal = port
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hear_restarts, gateway, self._hear)
            while True:
                mappers = self._mappers(gateway)
                self._refusal = "; ".join([f"{each.protocol} {await self._forward_by(each, port)}" for each in mappers])
                log.info("port mapping failed", gateway=str(gateway.host), reason=self._refusal)
                await self._until_restart(self._settings.gateway_retry_s)

    async def _forward_by(self, mapper: Mapper, port: int) -> str:
        """Keeps the port forwarded by this protocol until the gateway no longer does so; then returns the reason."""
        wanted = port
        try:
            while True:
                try:
                    forwarded = usable(await mapper.forward(port, wanted, self._settings.mapping_lifetime_s))
                except NotForwarded as error:
                    if self._left_s() <= RENEWAL_INTERVAL_S_MIN:
                        return str(error)
                else:
                    self._opened(mapper.protocol, forwarded)
                    wanted = forwarded.outside_port
                await self._until_restart(renewal_in_s(self._left_s(), self._rng))
        finally:
            await self._end(mapper)

    def _opened(self, protocol: MappingProtocol, forwarded: Forwarded) -> None:
        now, before = trio.current_time(), self._open
        lifetime_s = min(forwarded.lifetime_s, self._settings.mapping_lifetime_s)
        self._open = OpenPort(protocol, forwarded, now, now + lifetime_s)
        outside = f"/ip4/{forwarded.host}/tcp/{forwarded.outside_port}"
        self._addresses.put("mapped", (outside,), f"by {protocol}")
        if before is None or before.forwarded.outside_port != forwarded.outside_port:
            log.info("port mapped", address=outside, protocol=protocol)

    def _left_s(self) -> float:
        return self._open.ends_at - trio.current_time() if self._open else 0.0

    async def _end(self, mapper: Mapper) -> None:
        """Takes back what stands, if anything does, and if that can be done in a moment."""
        before, self._open = self._open, None
        self._addresses.put("mapped", ())
        if before is not None:
            with trio.move_on_after(self._settings.mapping_removal_s, shield=True), suppress(NotForwarded):
                await mapper.end(before.forwarded)

    def _hear(self, epoch_s: int) -> None:
        """The gateway announces itself."""
        if self._open is None or not self._open.is_known_to(epoch_s, trio.current_time()):
            self._restarted.set()

    async def _until_restart(self, wait_s: float) -> None:
        """Waits until the gateway restarts, for `wait_s` at most."""
        self._restarted = trio.Event()
        with trio.move_on_after(wait_s):
            await self._restarted.wait()


def usable(forwarded: Forwarded) -> Forwarded:
    """Returns it if others can dial it. Raises NotForwarded: a router whose line is down may call itself 0.0.0.0."""
    if forwarded.host.is_unspecified or forwarded.host.is_multicast or forwarded.host.is_loopback:
        raise NotForwarded("is of no use: the router has no address outside")
    if not (forwarded.outside_port and forwarded.lifetime_s):
        raise NotForwarded("is of no use: the router opens no port, and says that it does")
    return forwarded


def forwardable_port(bound: Sequence[str], gateway: DefaultGateway) -> int | str:
    """The first TCP port that can be reached from the gateway; a text if there is none, or no need."""
    if gateway.own_host.is_global:
        return "this machine needs no forwarded port: it has a public address"
    for protocol, host, transport, port, *more in map(parts_of, bound):
        if (protocol, transport) == ("ip4", "tcp") and host in ("0.0.0.0", str(gateway.own_host)) and not more:
            return int(port)
    return "this peer does not listen on the side of the router"


def port_forwarding(node: Node) -> PortForwarding:
    """The part, of this node."""
    part = PortForwarding(
        node.settings,
        node.addresses,
        lambda: list(map(str, node.host.get_transport_addrs())),
        node.rng,
        lambda gateway: all_mappers(gateway, node.settings, node.rng, node.secret),
    )
    node.reporters.mapping = part.report
    return part


async def hear_restarts(gateway: DefaultGateway, heard: Callable[[int], None]) -> None:
    """Calls `heard` with each epoch that `gateway` announces by PCP or NAT-PMP, until cancelled.

    Where another program has the port for itself, returns: then a restart is noticed at the next renewal.
    """
    with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as socket:
        socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_REUSEADDR, 1)
        socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_REUSEPORT, 1)
        group = stdlib_socket.inet_aton(ALL_HOSTS) + gateway.own_host.packed
        try:
            socket.setsockopt(trio.socket.IPPROTO_IP, trio.socket.IP_ADD_MEMBERSHIP, group)
            await socket.bind((ALL_HOSTS, CLIENT_PORT))
        except OSError as error:
            log.debug("cannot listen for gateway announcements", reason=str(error))
            return
        while True:
            data, sender = await socket.recvfrom(ANSWER_BYTES_MAX + 1)
            if sender[0] == str(gateway.host) and (epoch_s := _epoch_untrusted(data)) is not None:
                heard(epoch_s)


def _epoch_untrusted(data: bytes) -> int | None:
    """Reads the epoch of an announcement by either protocol; None for what is none."""
    try:
        return decode_announcement_untrusted(data)
    except BadMessage:
        pass
    try:
        outside = decode_address_answer_untrusted(data)
    except BadMessage:
        return None
    return None if isinstance(outside, MappingRefused) else outside.epoch_s
