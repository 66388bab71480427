"""Maintains a port mapping on the current gateway while the network is running.

A gateway that loses its mappings multicasts an announcement, which `listen_for_restarts` receives.
"""

import socket as stdlib_socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Final

import structlog
import trio

from coterie.node.network.addresses import split_multiaddr
from coterie.node.network.connections.network_changes import (
    DefaultGateway,
    find_default_gateway,
    wait_for_gateway_change,
)
from coterie.node.network.node import Node
from coterie.node.network.own_addresses import OwnAddresses
from coterie.node.network.reachability.port_mapping.gateways import (
    RENEWAL_INTERVAL_S_MIN,
    RESPONSE_BYTES_MAX,
    Mapper,
    MappingRejected,
    PortMapping,
    PortMappingError,
    get_renewal_delay_s,
)
from coterie.node.network.reachability.port_mapping.nat_pmp import NatPmpMapper, decode_address_response_untrusted
from coterie.node.network.reachability.port_mapping.pcp import PcpMapper, decode_announcement_untrusted
from coterie.node.network.report import MappingProtocol, MappingReport
from coterie.node.network.settings import NetworkSettings
from coterie.system.installation import format_install_command
from coterie_protocols.errors import BadMessage

log = structlog.get_logger(__name__)

ALL_HOSTS: Final = "224.0.0.1"
CLIENT_PORT: Final = 5350
"""RFC 6886, section 3.2.1, and RFC 6887, section 14.1."""


def create_mappers(
    gateway: DefaultGateway, settings: NetworkSettings, rng: Random, secret: bytes
) -> tuple[Mapper, ...]:
    """Return the mappers in the order in which to try them. `secret` must be stable across restarts."""
    timeout_s = settings.gateway_timeout_s
    mappers = (PcpMapper(gateway.host, timeout_s, rng, secret), NatPmpMapper(gateway.host, timeout_s, rng))
    try:
        from coterie.node.network.reachability.port_mapping.upnp import UpnpMapper
    except ModuleNotFoundError as error:
        log.info("UPnP is unavailable", error=str(error), hint=format_install_command("miniupnpc"))
        return mappers
    return (*mappers, UpnpMapper(gateway.local_host, 2 * timeout_s, rng))  # Needs discovery plus four requests.


@dataclass(frozen=True, slots=True)
class ActiveMapping:
    """A port mapping that was requested at `since`, and expires at `ends_at` unless renewed (trio's clock)."""

    protocol: MappingProtocol
    mapping: PortMapping
    since: float
    ends_at: float

    def is_valid_in_epoch(self, epoch_s: int, now: float) -> bool:
        """Return whether the mapping was requested after the start of a mapping table that is `epoch_s` old.

        The comparison of two epochs in RFC 6887, section 8.5, would miss a restart within 2 s of the previous start.
        """
        return self.mapping.epoch_s is None or now - self.since < epoch_s


class PortMappingService:
    """The network component for port mapping.

    It uses the first protocol that works. If that protocol later fails, it tries the remaining protocols and then
    starts over.
    """

    def __init__(
        self,
        settings: NetworkSettings,
        addresses: OwnAddresses,
        bound: Callable[[], Sequence[str]],
        rng: Random,
        mappers: Callable[[DefaultGateway], Sequence[Mapper]],
        find_gateway: Callable[[], DefaultGateway | None] = find_default_gateway,
    ) -> None:
        """`bound` returns the listen addresses."""
        self._settings = settings
        self._addresses = addresses
        self._bound = bound
        self._rng = rng
        self._find_gateway = find_gateway
        self._mappers = mappers
        self._gateway: DefaultGateway | None = None
        self._active: ActiveMapping | None = None
        self._failure_reason = ""
        self._restarted = trio.Event()

    def report(self) -> MappingReport:
        """Report the external port, or the reason why there is none."""
        gateway = str(self._gateway.host) if self._gateway else None
        if self._active is None:
            return MappingReport(gateway, None, None, None, self._failure_reason)
        external = f"{self._active.mapping.host}:{self._active.mapping.external_port}"
        return MappingReport(gateway, self._active.protocol, external, round(self._get_remaining_s(), 3), "")

    async def run(self) -> None:
        """Maintain the mapping until cancelled, starting over whenever the gateway changes."""
        while True:
            self._gateway = gateway = self._find_gateway()
            self._failure_reason = ""
            async with trio.open_nursery() as nursery:
                if gateway:
                    nursery.start_soon(self._maintain_mapping, gateway)
                await wait_for_gateway_change(
                    gateway, self._find_gateway, self._addresses, self._settings.gateway_interval_s
                )
                nursery.cancel_scope.cancel()

    async def _maintain_mapping(self, gateway: DefaultGateway) -> None:
        """Maintain a mapping on `gateway` until cancelled. Return immediately if there is no port to map."""
        port = find_forwardable_port(self._bound(), gateway)
        if isinstance(port, str):
            self._failure_reason = port
            return
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listen_for_restarts, gateway, self._on_epoch)
            while True:
                mappers = self._mappers(gateway)
                self._failure_reason = "; ".join(
                    [f"{mapper.protocol} {await self._map_with(mapper, port)}" for mapper in mappers]
                )
                log.info("port mapping failed", gateway=str(gateway.host), reason=self._failure_reason)
                await self._wait_for_restart(self._settings.gateway_retry_s)

    async def _map_with(self, mapper: Mapper, port: int) -> str:
        """Create and renew a mapping with `mapper` until that fails, then return the reason."""
        external_port = port
        try:
            while True:
                requested_at = trio.current_time()
                try:
                    mapping = validate_mapping(
                        await mapper.add_mapping(port, external_port, self._settings.mapping_lifetime_s)
                    )
                except PortMappingError as error:
                    if self._get_remaining_s() <= RENEWAL_INTERVAL_S_MIN:
                        return str(error)
                else:
                    self._on_mapped(mapper.protocol, mapping, requested_at)
                    external_port = mapping.external_port
                await self._wait_for_restart(get_renewal_delay_s(self._get_remaining_s(), self._rng))
        finally:
            await self._remove_mapping(mapper)

    def _on_mapped(self, protocol: MappingProtocol, mapping: PortMapping, requested_at: float) -> None:
        previous = self._active
        lifetime_s = min(mapping.lifetime_s, self._settings.mapping_lifetime_s)
        self._active = ActiveMapping(protocol, mapping, requested_at, trio.current_time() + lifetime_s)
        external = f"/ip4/{mapping.host}/tcp/{mapping.external_port}"
        self._addresses.put("mapped", (external,), f"by {protocol}")
        if previous is None or previous.mapping.external_port != mapping.external_port:
            log.info("port mapped", address=external, protocol=protocol)

    def _get_remaining_s(self) -> float:
        return self._active.ends_at - trio.current_time() if self._active else 0.0

    async def _remove_mapping(self, mapper: Mapper) -> None:
        """Remove the current mapping, if any, within `mapping_removal_s`."""
        previous, self._active = self._active, None
        self._addresses.put("mapped", ())
        if previous is not None:
            with trio.move_on_after(self._settings.mapping_removal_s, shield=True), suppress(PortMappingError):
                await mapper.remove_mapping(previous.mapping)

    def _on_epoch(self, epoch_s: int) -> None:
        """Handle an epoch announcement from the gateway."""
        if self._active is None or not self._active.is_valid_in_epoch(epoch_s, trio.current_time()):
            self._restarted.set()

    async def _wait_for_restart(self, wait_s: float) -> None:
        """Wait up to `wait_s` for the gateway to restart, unless it has done so since the previous wait."""
        with trio.move_on_after(wait_s):
            await self._restarted.wait()
        self._restarted = trio.Event()


def validate_mapping(mapping: PortMapping) -> PortMapping:
    """Return `mapping` if it is dialable, or raise PortMappingError. An offline router may report 0.0.0.0."""
    if mapping.host.is_unspecified or mapping.host.is_multicast or mapping.host.is_loopback:
        raise PortMappingError("failed: the router has no external address")
    if not (mapping.external_port and mapping.lifetime_s):
        raise PortMappingError("failed: the router reported success but mapped no port")
    return mapping


def find_forwardable_port(bound: Sequence[str], gateway: DefaultGateway) -> int | str:
    """Return the first TCP port reachable from the gateway, or the reason why no port is mapped."""
    if gateway.local_host.is_global:
        return "port mapping is not needed: this machine has a public address"
    for protocol, host, transport, port, *suffix in map(split_multiaddr, bound):
        if (protocol, transport) == ("ip4", "tcp") and host in ("0.0.0.0", str(gateway.local_host)) and not suffix:
            return int(port)
    return "this machine does not listen on the interface that leads to the router"


def create_port_mapping_service(node: Node) -> PortMappingService:
    service = PortMappingService(
        node.settings,
        node.addresses,
        lambda: list(map(str, node.host.get_transport_addrs())),
        node.rng,
        lambda gateway: create_mappers(gateway, node.settings, node.rng, node.secret),
    )
    node.reporters.mapping = service.report
    return service


async def listen_for_restarts(gateway: DefaultGateway, on_epoch: Callable[[int], None]) -> None:
    """Call `on_epoch` with each epoch that `gateway` announces through PCP or NAT-PMP, until cancelled.

    Return if another program has bound the port exclusively. A restart is then detected at the next renewal.
    """
    with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as socket:
        socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_REUSEADDR, 1)
        socket.setsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_REUSEPORT, 1)
        group = stdlib_socket.inet_aton(ALL_HOSTS) + gateway.local_host.packed
        try:
            socket.setsockopt(trio.socket.IPPROTO_IP, trio.socket.IP_ADD_MEMBERSHIP, group)
            await socket.bind((ALL_HOSTS, CLIENT_PORT))
        except OSError as error:
            log.debug("cannot listen for gateway announcements", reason=str(error))
            return
        while True:
            data, sender = await socket.recvfrom(RESPONSE_BYTES_MAX + 1)
            if sender[0] == str(gateway.host) and (epoch_s := _decode_epoch_untrusted(data)) is not None:
                on_epoch(epoch_s)


def _decode_epoch_untrusted(data: bytes) -> int | None:
    """Return the epoch of a PCP or NAT-PMP announcement, or None if `data` is neither."""
    try:
        return decode_announcement_untrusted(data)
    except BadMessage:
        pass
    try:
        external = decode_address_response_untrusted(data)
    except BadMessage:
        return None
    return None if isinstance(external, MappingRejected) else external.epoch_s
