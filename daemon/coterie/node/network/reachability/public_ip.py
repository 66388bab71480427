"""Determines the public IP address by querying external services, without trusting any single one."""

import ssl
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from http import HTTPStatus
from ipaddress import IPv4Address, IPv6Address, ip_address
from random import Random
from typing import Final
from urllib.parse import SplitResult, urlsplit

import h11
import httpx
import structlog
import trio

from coterie.node.network.addresses import is_global
from coterie.node.network.connections.network_changes import (
    DefaultGateway,
    find_default_gateway,
    wait_for_gateway_change,
)
from coterie.node.network.host.identify import AGENT
from coterie.node.network.node import Node
from coterie.node.network.own_addresses import OwnAddresses
from coterie.node.network.report import PublicIpReport
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.errors import BadMessage

AGREEING_MIN: Final = 2
RESPONSE_BYTES_MAX: Final = 64
"""The response size limit. An IPv6 address has up to 39 characters, and some services append a newline."""
RECEIVED_BYTES_MAX: Final = 4096
HTTP_PORT: Final = 80
HTTPS_PORT: Final = 443

IpAddress = IPv4Address | IPv6Address
log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class AddressFamily:
    """IPv4 or IPv6. Binding to `wildcard` restricts a connection to this family."""

    version: int
    wildcard: str


IPV4: Final = AddressFamily(4, "0.0.0.0")
IPV6: Final = AddressFamily(6, "::")


def decode_address_untrusted(body: bytes, family: AddressFamily) -> IpAddress:
    """Parse a response body that consists of one global address. Raise BadMessage otherwise."""
    if len(body) > RESPONSE_BYTES_MAX:
        raise BadMessage("the response is too long for an IP address")
    try:
        address = ip_address(body.decode("ascii").strip())
    except ValueError:
        raise BadMessage("the response is not an IP address") from None
    if address.version != family.version or not is_global(address) or address.is_multicast:
        raise BadMessage(f"{address} is not a public IPv{family.version} address")
    return address


@dataclass(slots=True)
class AddressVotes:
    """The addresses reported by the lookup services. `services` is the number of configured services."""

    services: int
    votes: Counter[IpAddress] = field(default_factory=Counter[IpAddress])
    errors: dict[str, str] = field(default_factory=dict[str, str])
    """The reason for each service that returned no address."""

    def get_winner(self) -> IpAddress | None:
        """Return the majority address. It needs at least two votes, unless only one service is configured."""
        for address, count in self.votes.most_common(1):
            if count >= min(AGREEING_MIN, self.services) and 2 * count > self.votes.total():
                return address
        return None

    def explain_no_winner(self) -> str:
        if not self.votes:
            return "no service responded"
        addresses = ", ".join(map(str, self.votes))
        return (
            f"the services disagree: {addresses}" if len(self.votes) > 1 else f"only one service responded: {addresses}"
        )


class IpLookupError(Exception):
    """A service did not return an address."""


@dataclass(frozen=True, slots=True)
class IpServiceClient:
    """Queries web services for the public IP address. `ssl_context` holds the trusted certificate authorities."""

    ssl_context: ssl.SSLContext
    timeout_s: float

    async def lookup(self, service: str, family: AddressFamily) -> IpAddress:
        """Query `service` for the public address in `family`. Raise IpLookupError on failure."""
        try:
            with trio.fail_after(self.timeout_s):
                return decode_address_untrusted(await self._fetch_body(urlsplit(service), family), family)
        except trio.TooSlowError:
            raise IpLookupError("timed out") from None
        except (OSError, trio.BrokenResourceError, h11.RemoteProtocolError, BadMessage) as error:
            raise IpLookupError(str(error.__cause__ or error)) from error  # trio puts the TLS error in the cause.

    async def _fetch_body(self, url: SplitResult, family: AddressFamily) -> bytes:
        """Fetch the response body directly, without proxies or redirects. Errors propagate."""
        host = url.hostname or ""
        is_plain = url.scheme == "http"  # The daemon's settings accept only HTTPS.
        port = url.port or (HTTP_PORT if is_plain else HTTPS_PORT)
        stream: trio.abc.Stream = await trio.open_tcp_stream(host, port, local_address=family.wildcard)
        if not is_plain:
            stream = trio.SSLStream(stream, self.ssl_context, server_hostname=host, https_compatible=True)
        async with stream:
            connection = h11.Connection(h11.CLIENT)
            headers = [("Host", url.netloc), ("User-Agent", AGENT), ("Connection", "close")]
            target = (url.path or "/") + (url.query and f"?{url.query}")
            request = h11.Request(method="GET", target=target, headers=headers)
            await stream.send_all((connection.send(request) or b"") + (connection.send(h11.EndOfMessage()) or b""))
            return await _read_body_untrusted(connection, stream)


async def _read_body_untrusted(connection: h11.Connection, stream: trio.abc.ReceiveStream) -> bytes:
    """Read the response body, stopping after the first chunk that exceeds the size limit."""
    body = b""
    while len(body) <= RESPONSE_BYTES_MAX:
        match connection.next_event():
            case h11.NEED_DATA:
                connection.receive_data(bytes(await stream.receive_some(RECEIVED_BYTES_MAX)))
            case h11.Response(status_code=status) if status != HTTPStatus.OK:
                raise BadMessage(f"HTTP status {status}")
            case h11.Data(data=data):
                body += data
            case h11.EndOfMessage():
                break
            case _:
                pass
    return body


IpLookup = Callable[[str, AddressFamily], Awaitable[IpAddress]]


async def collect_votes(services: Sequence[str], family: AddressFamily, lookup: IpLookup, rng: Random) -> AddressVotes:
    """Query the services one at a time, in random order, until there is a winner."""
    votes = AddressVotes(len(services))
    for service in rng.sample(services, len(services)):
        try:
            votes.votes[await lookup(service, family)] += 1
        except IpLookupError as error:
            votes.errors[str(service)] = str(error)
        if votes.get_winner():
            break
    return votes


class PublicIpMonitor:
    """The network component that looks up the public IP address hourly and after a gateway change."""

    def __init__(
        self,
        settings: NetworkSettings,
        addresses: OwnAddresses,
        lookup: IpLookup,
        rng: Random,
        find_gateway: Callable[[], DefaultGateway | None] = find_default_gateway,
    ) -> None:
        self._settings = settings
        self._addresses = addresses
        self._lookup = lookup
        self._rng = rng
        self._find_gateway = find_gateway
        self._votes: dict[AddressFamily, AddressVotes] = {}
        self._queried_at: float | None = None

    def report(self) -> PublicIpReport:
        """Report the public addresses, or the reason why they are unknown."""
        if self._queried_at is None:
            return PublicIpReport(None, None, None, "the services have not responded yet")
        ipv4, ipv6 = (self._votes[family].get_winner() if family in self._votes else None for family in (IPV4, IPV6))
        reason = "" if ipv4 or ipv6 else self._votes[IPV4].explain_no_winner()
        age_s = round(trio.current_time() - self._queried_at, 3)
        return PublicIpReport(str(ipv4) if ipv4 else None, str(ipv6) if ipv6 else None, age_s, reason)

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            gateway = self._find_gateway()
            for family in (IPV4, IPV6):
                self._votes[family] = await collect_votes(self._settings.ip_services, family, self._lookup, self._rng)
                self._queried_at = trio.current_time()
                for service, reason in self._votes[family].errors.items():
                    log.debug("public IP lookup failed", service=service, ip_version=family.version, reason=reason)
            is_known = any(votes.get_winner() for votes in self._votes.values())
            with trio.move_on_after(self._settings.ip_cache_s if is_known else self._settings.ip_retry_s):
                await wait_for_gateway_change(
                    gateway, self._find_gateway, self._addresses, self._settings.gateway_interval_s
                )


def create_ip_service_client(timeout_s: float) -> IpServiceClient:
    """Return a client that trusts certifi's certificate authorities, or those in SSL_CERT_FILE."""
    return IpServiceClient(httpx.create_ssl_context(), timeout_s)


def create_public_ip_monitor(node: Node) -> PublicIpMonitor:
    client = create_ip_service_client(node.settings.ip_timeout_s)
    monitor = PublicIpMonitor(node.settings, node.addresses, client.lookup, node.rng)
    node.reporters.public_ip = monitor.report
    return monitor
