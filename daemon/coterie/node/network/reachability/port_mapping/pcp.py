"""A PCP (Port Control Protocol, RFC 6887) client for TCP ports over IPv4."""

import hmac
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from random import Random
from struct import Struct
from typing import Final

from coterie.node.network.reachability.port_mapping.gateways import (
    RESPONSE_BYTES_MAX,
    MappingRejected,
    PortMapping,
    iter_retry_timeouts,
    open_gateway_socket,
)
from coterie.node.network.report import MappingProtocol
from coterie_protocols.errors import BadMessage

INITIAL_TIMEOUT_S: Final = 3.0
"""The initial retransmission timeout (section 8.1.1)."""
_VERSION: Final = 2
_NONCE_BYTES: Final = 12
_ANNOUNCE: Final = 0
_MAP: Final = 1
_RESPONSE_BIT: Final = 0x80
_TCP: Final = 6
_REQUEST: Final = Struct("!BBHI16s")
"""Version, opcode, reserved, lifetime, client address (section 7.1)."""
_RESPONSE: Final = Struct("!BBxBII12x")
"""Version, opcode, result, lifetime, epoch (section 7.2)."""
_MAPPING: Final = Struct("!12sB3xHH16s")
"""Nonce, protocol, internal port, external port, external address (section 11.1)."""
_REASONS: Final = {
    1: "uses a different version of PCP",
    2: "denied the request",
    3: "rejected the request as malformed",
    4: "does not support port mapping",
    7: "reports a network failure",
    8: "is out of resources",
    10: "allows no more mappings for this machine",
    11: "cannot provide the requested port",
    12: "detected another NAT between itself and this machine",
}
"""The result codes of section 7.4 that apply to mappings."""


@dataclass(frozen=True, slots=True)
class MapRequest:
    """A request to map `port` of `local_host`. `nonce` identifies the mapping across renewals.

    `suggested_port` is the preferred external port. A `lifetime_s` of 0 deletes the mapping.
    """

    local_host: IPv4Address
    nonce: bytes
    port: int
    suggested_port: int
    lifetime_s: int


def encode_map(request: MapRequest) -> bytes:
    """Encode a MAP request (section 11.1)."""
    header = _REQUEST.pack(_VERSION, _MAP, 0, request.lifetime_s, _to_mapped_ipv6(request.local_host))
    unspecified = _to_mapped_ipv6(IPv4Address(0))
    return header + _MAPPING.pack(request.nonce, _TCP, request.port, request.suggested_port, unspecified)


def decode_map_response_untrusted(data: bytes, request: MapRequest) -> PortMapping | MappingRejected:
    """Decode the response to `request`. Raise BadMessage for any other datagram."""
    if len(data) >= 2 and data[0] != _VERSION and data[1] & _RESPONSE_BIT:
        return MappingRejected("does not support PCP")  # NAT-PMP gateways respond with version 0 (appendix A).
    result, lifetime_s, epoch_s = _decode_header_untrusted(data, _MAP)
    if len(data) < _RESPONSE.size + _MAPPING.size:
        raise BadMessage("the PCP response contains no mapping")
    nonce, transport, port, external_port, external = _MAPPING.unpack_from(data, _RESPONSE.size)
    if (nonce, transport, port) != (request.nonce, _TCP, request.port):
        raise BadMessage("the PCP response does not match the request")
    if result:
        return MappingRejected(_REASONS.get(result, f"returned PCP error {result}"))
    host = IPv6Address(external).ipv4_mapped
    if host is None:
        raise BadMessage("the PCP mapping has an IPv6 external address")
    return PortMapping(port, host, external_port, lifetime_s, epoch_s)


def decode_announcement_untrusted(data: bytes) -> int:
    """Return the epoch that a gateway announces after a restart (section 14.1). Raise BadMessage if invalid."""
    return _decode_header_untrusted(data, _ANNOUNCE)[2]


def _decode_header_untrusted(data: bytes, opcode: int) -> tuple[int, int, int]:
    """Return the result code, the lifetime and the epoch."""
    if not _RESPONSE.size <= len(data) <= RESPONSE_BYTES_MAX:
        raise BadMessage("the PCP response has the wrong size")
    version, kind, result, lifetime_s, epoch_s = _RESPONSE.unpack_from(data)
    if (version, kind) != (_VERSION, _RESPONSE_BIT | opcode):
        raise BadMessage("unexpected PCP version or opcode")
    return result, lifetime_s, epoch_s


def _to_mapped_ipv6(address: IPv4Address) -> bytes:
    """Encode `address` as ::ffff:a.b.c.d, the form that PCP uses for IPv4 (section 5)."""
    return bytes(10) + b"\xff\xff" + address.packed


@dataclass(slots=True)
class PcpMapper:
    """A PCP client for `gateway` that waits up to `timeout_s` for each response.

    `secret` must be stable across restarts, because renewing or deleting a mapping requires its nonce.
    """

    gateway: IPv4Address
    timeout_s: float
    rng: Random
    secret: bytes

    @property
    def protocol(self) -> MappingProtocol:
        return "PCP"

    async def add_mapping(self, port: int, suggested_port: int, lifetime_s: int) -> PortMapping:
        """See `Mapper`."""
        async with open_gateway_socket(self.gateway) as channel:
            request = MapRequest(channel.local_host, self.derive_nonce(port), port, suggested_port, lifetime_s)
            waits_s = iter_retry_timeouts(INITIAL_TIMEOUT_S, self.timeout_s, self.rng)
            return await channel.request(
                encode_map(request), lambda data: decode_map_response_untrusted(data, request), waits_s
            )

    def derive_nonce(self, port: int) -> bytes:
        """Return the nonce that identifies the mapping of `port` on this gateway."""
        return hmac.digest(self.secret, f"PCP {self.gateway} {port}".encode(), "sha256")[:_NONCE_BYTES]

    async def remove_mapping(self, mapping: PortMapping) -> None:
        """See `Mapper`."""
        await self.add_mapping(mapping.port, 0, 0)
