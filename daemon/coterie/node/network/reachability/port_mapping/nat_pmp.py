"""A NAT-PMP (NAT Port Mapping Protocol, RFC 6886) client for TCP ports."""

from dataclasses import dataclass
from ipaddress import IPv4Address
from random import Random
from struct import Struct
from typing import Final

from coterie.node.network.reachability.port_mapping.gateways import (
    MappingRejected,
    PortMapping,
    iter_retry_timeouts,
    open_gateway_socket,
)
from coterie.node.network.report import MappingProtocol
from coterie_protocols.errors import BadMessage

INITIAL_TIMEOUT_S: Final = 0.25
"""The initial retransmission timeout (section 3.1)."""
_VERSION: Final = 0
_ADDRESS: Final = 0
_MAP_TCP: Final = 2
_RESPONSE_BIT: Final = 0x80
_REQUEST: Final = Struct("!BBHHHI")
"""Version, opcode, reserved, internal port, suggested external port, lifetime (section 3.3)."""
_RESPONSE: Final = Struct("!BBHI")
"""The response header: version, opcode, result, epoch."""
_MAPPING: Final = Struct("!HHI")
"""Internal port, external port, lifetime."""
_REASONS: Final = {
    1: "does not support NAT-PMP",
    2: "denied the request",
    3: "has no external address yet",
    4: "is out of resources",
    5: "does not support port mapping",
}
"""The result codes of section 3.5."""

ADDRESS_REQUEST: Final = bytes((_VERSION, _ADDRESS))
"""The external address request (section 3.2)."""


@dataclass(frozen=True, slots=True)
class ExternalAddress:
    """The gateway's external address."""

    host: IPv4Address
    epoch_s: int


def encode_map(port: int, suggested_port: int, lifetime_s: int) -> bytes:
    """Encode a mapping request for `port`. A `lifetime_s` of 0 deletes the mapping."""
    return _REQUEST.pack(_VERSION, _MAP_TCP, 0, port, suggested_port, lifetime_s)


def decode_map_response_untrusted(data: bytes, port: int, host: IPv4Address) -> PortMapping | MappingRejected:
    """Decode the response for `port` from a gateway with the external address `host`. Raise BadMessage if invalid."""
    result, epoch_s = _decode_header_untrusted(data, _MAP_TCP)
    if result:
        return _build_rejection(result)
    if len(data) != _RESPONSE.size + _MAPPING.size:
        raise BadMessage("the NAT-PMP mapping response has the wrong size")
    internal_port, external_port, lifetime_s = _MAPPING.unpack_from(data, _RESPONSE.size)
    if internal_port != port:
        raise BadMessage("the NAT-PMP response does not match the request")
    return PortMapping(port, host, external_port, lifetime_s, epoch_s)


def decode_address_response_untrusted(data: bytes) -> ExternalAddress | MappingRejected:
    """Decode the response to `ADDRESS_REQUEST`, which gateways also multicast after a restart (section 3.2.1)."""
    result, epoch_s = _decode_header_untrusted(data, _ADDRESS)
    if result:
        return _build_rejection(result)
    if len(data) != _RESPONSE.size + 4:
        raise BadMessage("the NAT-PMP address response has the wrong size")
    return ExternalAddress(IPv4Address(data[_RESPONSE.size :]), epoch_s)


def _decode_header_untrusted(data: bytes, opcode: int) -> tuple[int, int]:
    """Return the result code and the epoch."""
    if len(data) < _RESPONSE.size:
        raise BadMessage("the NAT-PMP response is too short")
    version, kind, result, epoch_s = _RESPONSE.unpack_from(data)
    if (version, kind) != (_VERSION, _RESPONSE_BIT | opcode):
        raise BadMessage("unexpected NAT-PMP version or opcode")
    return result, epoch_s


def _build_rejection(result: int) -> MappingRejected:
    return MappingRejected(_REASONS.get(result, f"returned NAT-PMP error {result}"))


@dataclass(slots=True)
class NatPmpMapper:
    """A NAT-PMP client for `gateway` that waits up to `timeout_s` for each response."""

    gateway: IPv4Address
    timeout_s: float
    rng: Random

    @property
    def protocol(self) -> MappingProtocol:
        return "NAT-PMP"

    async def add_mapping(self, port: int, suggested_port: int, lifetime_s: int) -> PortMapping:
        """See `Mapper`."""
        async with open_gateway_socket(self.gateway) as channel:
            waits_s = iter_retry_timeouts(INITIAL_TIMEOUT_S, self.timeout_s, self.rng)
            external = await channel.request(ADDRESS_REQUEST, decode_address_response_untrusted, waits_s)
        return await self._map(port, suggested_port, lifetime_s, external.host)

    async def remove_mapping(self, mapping: PortMapping) -> None:
        """See `Mapper`."""
        await self._map(mapping.port, 0, 0, mapping.host)

    async def _map(self, port: int, suggested_port: int, lifetime_s: int, host: IPv4Address) -> PortMapping:
        async with open_gateway_socket(self.gateway) as channel:
            waits_s = iter_retry_timeouts(INITIAL_TIMEOUT_S, self.timeout_s, self.rng)
            return await channel.request(
                encode_map(port, suggested_port, lifetime_s),
                lambda data: decode_map_response_untrusted(data, port, host),
                waits_s,
            )
