"""Asks services outside for the address from which our connections come; no single one of them is believed."""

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

from coterie.network.addresses import is_global
from coterie.network.connections.network_changes import DefaultGateway, default_gateway, until_moved
from coterie.network.host.identify import AGENT
from coterie.network.node import Node
from coterie.network.own_addresses import OwnAddresses
from coterie.network.report import PublicIpReport
from coterie.network.settings import NetworkSettings
from coterie_protocols.errors import BadMessage

AGREEING_MIN: Final = 2
ANSWER_BYTES_MAX: Final = 64
"""The longest IPv6 address has 39 characters; some services end the line."""
RECEIVED_BYTES_MAX: Final = 4096
HTTPS_PORT: Final = 443

IpAddress = IPv4Address | IPv6Address
log = structlog.get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Family:
    """IPv4 or IPv6. Connections from the address `anywhere` are of that kind, wherever they go."""

    version: int
    anywhere: str


IPV4: Final = Family(4, "0.0.0.0")
IPV6: Final = Family(6, "::")


def decode_address_untrusted(body: bytes, family: Family) -> IpAddress:
    """The one global address that the body of an answer is. Raises BadMessage."""
    if len(body) > ANSWER_BYTES_MAX:
        raise BadMessage("too long for an address")
    try:
        address = ip_address(body.decode("ascii").strip())
    except ValueError:
        raise BadMessage("no address") from None
    if address.version != family.version or not is_global(address) or address.is_multicast:
        raise BadMessage(f"{address} is no public IPv{family.version} address")
    return address


@dataclass(slots=True)
class AddressVotes:
    """The answers of `services` about our address."""

    services: int
    votes: Counter[IpAddress] = field(default_factory=Counter[IpAddress])

    def winner(self) -> IpAddress | None:
        """The address that most answers name; they must be two, if there are as many to ask."""
        for address, count in self.votes.most_common(1):
            if count >= min(AGREEING_MIN, self.services) and 2 * count > self.votes.total():
                return address
        return None

    def doubt(self) -> str:
        """The reason why there is no winner."""
        if not self.votes:
            return "no service answered"
        told = ", ".join(map(str, self.votes))
        return f"the services disagree: {told}" if len(self.votes) > 1 else f"one service alone answered: {told}"


class NoAnswer(Exception):
    """A service did not tell an address; the text says why."""


@dataclass(frozen=True, slots=True)
class IpServiceClient:
    """Asks services by https for our address. `trust` holds the authorities that vouch for them."""

    trust: ssl.SSLContext
    timeout_s: float

    async def ask(self, service: str, family: Family) -> IpAddress:
        """Asks `service` for our address in `family`. Raises NoAnswer."""
        try:
            with trio.fail_after(self.timeout_s):
                return decode_address_untrusted(await self._body(urlsplit(service), family), family)
        except trio.TooSlowError:
            raise NoAnswer("takes too long") from None
        except (OSError, trio.BrokenResourceError, h11.RemoteProtocolError, BadMessage) as error:
            raise NoAnswer(str(error.__cause__ or error)) from error  # trio puts what TLS objects to into the cause

    async def _body(self, url: SplitResult, family: Family) -> bytes:
        """Fetches a plain answer: no proxy and no redirection may speak in the service's place. Raises any error."""
        host = url.hostname or ""
        tcp = await trio.open_tcp_stream(host, url.port or HTTPS_PORT, local_address=family.anywhere)
        async with trio.SSLStream(tcp, self.trust, server_hostname=host, https_compatible=True) as stream:
            connection = h11.Connection(h11.CLIENT)
            headers = [("Host", url.netloc), ("User-Agent", AGENT), ("Connection", "close")]
            question = h11.Request(method="GET", target=url.path or "/", headers=headers)
            await stream.send_all((connection.send(question) or b"") + (connection.send(h11.EndOfMessage()) or b""))
            return await _answer_untrusted(connection, stream)


async def _answer_untrusted(connection: h11.Connection, stream: trio.abc.ReceiveStream) -> bytes:
    """Reads an answer, and no more than one piece beyond its longest length."""
    body = b""
    while len(body) <= ANSWER_BYTES_MAX:
        match connection.next_event():
            case h11.NEED_DATA:
                connection.receive_data(bytes(await stream.receive_some(RECEIVED_BYTES_MAX)))
            case h11.Response(status_code=status) if status != HTTPStatus.OK:
                raise BadMessage(f"answers with HTTP status {status}")
            case h11.Data(data=data):
                body += data
            case h11.EndOfMessage():
                break
            case _:
                pass
    return body


Ask = Callable[[str, Family], Awaitable[IpAddress]]


async def vote(services: Sequence[str], family: Family, ask: Ask, rng: Random) -> AddressVotes:
    """Asks one service after the other, in random order, until there is a winner."""
    votes = AddressVotes(len(services))
    for service in rng.sample(services, len(services)):
        try:
            votes.votes[await ask(service, family)] += 1
        except NoAnswer as error:
            log.debug("public IP lookup failed", service=str(service), ip_version=family.version, reason=str(error))
        if votes.winner():
            break
    return votes


class PublicIp:
    """A part of the network. Asks once an hour, and when this machine has moved to another network."""

    def __init__(
        self,
        settings: NetworkSettings,
        addresses: OwnAddresses,
        ask: Ask,
        rng: Random,
        find_gateway: Callable[[], DefaultGateway | None] = default_gateway,
    ) -> None:
        self._settings = settings
        self._addresses = addresses
        self._ask = ask
        self._rng = rng
        self._find_gateway = find_gateway
        self._votes: dict[Family, AddressVotes] = {}
        self._asked_at: float | None = None

    def report(self) -> PublicIpReport:
        """Our addresses, or why they are not known."""
        if self._asked_at is None:
            return PublicIpReport(None, None, None, "the services have not answered yet")
        ipv4, ipv6 = (self._votes[family].winner() if family in self._votes else None for family in (IPV4, IPV6))
        reason = "" if ipv4 or ipv6 else self._votes[IPV4].doubt()
        age_s = round(trio.current_time() - self._asked_at, 3)
        return PublicIpReport(str(ipv4) if ipv4 else None, str(ipv6) if ipv6 else None, age_s, reason)

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            here = self._find_gateway()
            for family in (IPV4, IPV6):
                self._votes[family] = await vote(self._settings.ip_services, family, self._ask, self._rng)
                self._asked_at = trio.current_time()
            known = any(votes.winner() for votes in self._votes.values())
            with trio.move_on_after(self._settings.ip_cache_s if known else self._settings.ip_retry_s):
                await until_moved(here, self._find_gateway, self._addresses, self._settings.gateway_interval_s)


def public_ip(node: Node) -> PublicIp:
    """The part, of this node."""
    trust = httpx.create_ssl_context()  # the authorities of certifi, or of SSL_CERT_FILE
    client = IpServiceClient(trust, node.settings.ip_timeout_s)
    part = PublicIp(node.settings, node.addresses, client.ask, node.rng)
    node.reporters.public_ip = part.report
    return part
