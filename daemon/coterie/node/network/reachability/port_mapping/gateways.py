"""The interface, transport and retry timing shared by the port mapping protocols."""

from collections.abc import AsyncGenerator, Callable, Generator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from ipaddress import IPv4Address
from random import Random
from typing import Final, Protocol, TypeVar

import structlog
import trio

from coterie.node.network.report import MappingProtocol
from coterie_protocols.backoff import increase_backoff
from coterie_protocols.errors import BadMessage

log = structlog.get_logger(__name__)

UDP_PORT: Final = 5351
"""The gateway's port for both PCP and NAT-PMP (RFC 6887, section 19.4)."""
RESPONSE_BYTES_MAX: Final = 1100
"""The maximum size of a PCP response (RFC 6887, section 7). NAT-PMP responses are shorter."""

ResponseT = TypeVar("ResponseT")

RENEWAL_INTERVAL_S_MIN: Final = 4.0
"""RFC 6887, section 11.2.1."""


@dataclass(frozen=True, slots=True)
class PortMapping:
    """A mapping from `host`:`external_port` to the local TCP `port`, valid for `lifetime_s` after the response.

    `epoch_s` is the age of the gateway's mapping table, or None if the protocol does not report it.
    """

    port: int
    host: IPv4Address
    external_port: int
    lifetime_s: int
    epoch_s: int | None = None


@dataclass(frozen=True, slots=True)
class MappingRejected:
    """An error response from the gateway. `reason` completes a sentence that starts with "the router"."""

    reason: str


class PortMappingError(Exception):
    """Port mapping failed. The message completes a sentence that starts with the protocol name."""


class Mapper(Protocol):
    """A client for one port mapping protocol."""

    @property
    def protocol(self) -> MappingProtocol:
        """The protocol name."""
        ...

    async def add_mapping(self, port: int, suggested_port: int, lifetime_s: int) -> PortMapping:
        """Create or renew a mapping for the TCP `port`. Raise PortMappingError on failure.

        The gateway may assign an external port other than `suggested_port`.
        """
        ...

    async def remove_mapping(self, mapping: PortMapping) -> None:
        """Delete the mapping. Raise PortMappingError if the gateway does not confirm."""
        ...


@dataclass(frozen=True, slots=True)
class GatewaySocket:
    """A UDP socket connected to the gateway. `local_host` is its source address."""

    local_host: IPv4Address
    _socket: trio.socket.SocketType

    async def request(
        self, request: bytes, decode_untrusted: Callable[[bytes], ResponseT | MappingRejected], waits_s: Iterable[float]
    ) -> ResponseT:
        """Send `request`, retransmitting after each of `waits_s`, and return the first valid response.

        Raise PortMappingError on rejection or timeout.
        """
        for wait_s in waits_s:
            await self._socket.send(request)
            with trio.move_on_after(wait_s):
                response = await self._receive(decode_untrusted)
                if isinstance(response, MappingRejected):
                    raise PortMappingError(f"failed: the router {response.reason}")
                return response
        raise PortMappingError("timed out")

    async def _receive(
        self, decode_untrusted: Callable[[bytes], ResponseT | MappingRejected]
    ) -> ResponseT | MappingRejected:
        while True:
            data = await self._socket.recv(RESPONSE_BYTES_MAX + 1)
            try:
                return decode_untrusted(data)
            except BadMessage as error:
                log.debug("invalid message from the gateway", reason=str(error))


@asynccontextmanager
async def open_gateway_socket(gateway: IPv4Address) -> AsyncGenerator[GatewaySocket]:
    """Open a socket to `gateway`. Socket errors within the context are raised as PortMappingError."""
    with trio.socket.socket(trio.socket.AF_INET, trio.socket.SOCK_DGRAM) as socket:
        try:
            await socket.connect((str(gateway), UDP_PORT))
            yield GatewaySocket(IPv4Address(socket.getsockname()[0]), socket)
        except ConnectionRefusedError:
            raise PortMappingError("is not supported by the router") from None
        except OSError as error:
            raise PortMappingError(f"request could not be sent: {error.strerror}") from error


def iter_retry_timeouts(first_s: float, timeout_s: float, rng: Random) -> Generator[float]:
    """Yield the timeout for each retransmission, doubling each time, for a total of `timeout_s`.

    See RFC 6886, section 3.1, and RFC 6887, section 8.1.1. The 10% jitter that PCP requires is harmless for NAT-PMP.
    """
    wait_s = first_s
    while timeout_s > 0:
        jittered_s = min(wait_s * rng.uniform(0.9, 1.1), timeout_s)
        yield jittered_s
        timeout_s -= jittered_s
        wait_s = increase_backoff(wait_s, first_s)


def get_renewal_delay_s(remaining_s: float, rng: Random) -> float:
    """Return the delay before renewing a mapping: between 1/2 and 5/8 of its remaining lifetime.

    Calling this again after each failure gives the series of RFC 6887, section 11.2.1: 1/2, 3/4, 7/8 and so on.
    """
    return max(RENEWAL_INTERVAL_S_MIN, remaining_s * rng.uniform(1 / 2, 5 / 8))
