"""Collects the addresses at which other peers observe this one, and infers the NAT type from them.

Only connections dialed from the listening port are used. A NAT that maps that port to the same external port for every
destination has endpoint-independent mapping (RFC 4787, section 4.1), reported as `cone`. A NAT that uses a different
port for each destination is `symmetric`, and only that destination can use the port.

`AddressObservers` queries peers through identify. py-libp2p queries each peer only once, even after a timeout.
"""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection
from dataclasses import dataclass
from ipaddress import IPv6Address, ip_address, ip_network
from typing import TYPE_CHECKING, Final

import structlog
import trio
from libp2p.identity.identify.identify import ID as IDENTIFY
from libp2p.identity.identify.pb.identify_pb2 import Identify

from coterie.node.network.addresses import decode_multiaddrs_untrusted, extract_ip, split_multiaddr
from coterie.node.network.connections.links import Link
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.messaging.framing import StreamBroken, close_stream, open_stream, read_message, reset_stream
from coterie.node.network.report import NatType
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

OBSERVATION_AGE_S_MAX: Final = 3600.0
OBSERVATIONS_MAX: Final = 64
OBSERVERS_MIN: Final = 2
"""The number of observers that must agree before an address is advertised.

A single observer could be wrong or malicious.
"""

RESPONSE_S_MAX: Final = 10.0
QUERIES_MAX: Final = 3
"""The maximum number of queries per connection."""
RETRY_S: Final = 5.0
QUEUED_MAX: Final = 64
"""The queue size for new connections. Connections that do not fit are not queried."""


@dataclass(frozen=True, slots=True, order=True)
class Endpoint:
    """The host and port of one end of a TCP connection."""

    host: str
    port: int

    @property
    def multiaddr(self) -> str:
        """The endpoint as a multiaddr."""
        return f"/ip{ip_address(self.host).version}/{self.host}/tcp/{self.port}"


def parse_endpoint_untrusted(address: str) -> Endpoint | None:
    """Parse a plain TCP multiaddr. Return None for DNS names, other transports and relayed addresses."""
    ip, parts = extract_ip(address), split_multiaddr(address)
    if ip is None or len(parts) != 4 or parts[2] != "tcp" or parts[3] == "0":
        return None
    return Endpoint(str(ip), int(parts[3]))


@dataclass(frozen=True, slots=True)
class _Observation:
    observer_network: str
    endpoint: Endpoint
    at: float


class Observations:
    """The latest observation from each peer. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._observations: dict[PeerId, _Observation] = {}

    def record(self, observer: PeerId, observer_host: str, endpoint: Endpoint, now: float) -> None:
        """Record that `observer` sees this peer at `endpoint`."""
        self._observations.pop(observer, None)
        self._observations[observer] = _Observation(_get_observer_network(observer_host), endpoint, now)
        self._observations = {
            peer: entry for peer, entry in self._observations.items() if now - entry.at < OBSERVATION_AGE_S_MAX
        }
        while len(self._observations) > OBSERVATIONS_MAX:
            del self._observations[next(iter(self._observations))]

    def clear(self) -> None:
        """Discard all observations after the local addresses change."""
        self._observations.clear()

    def get_endpoints(self, observers_min: int = OBSERVERS_MIN) -> tuple[Endpoint, ...]:
        """Return the endpoints reported from at least `observers_min` distinct networks, most frequent first."""
        count = Counter({endpoint: len(networks) for endpoint, networks in self._group_by_endpoint().items()})
        return tuple(endpoint for endpoint, networks in count.most_common() if networks >= observers_min)

    def classify_nat(self, local_hosts: Collection[str]) -> NatType:
        """Return the type of the NAT between this peer and its observers. IPv6 rarely has one, so IPv4 comes first."""
        networks = self._group_by_endpoint()
        networks = {endpoint: group for endpoint, group in networks.items() if ":" not in endpoint.host} or networks
        if any(endpoint.host in local_hosts for endpoint in networks):
            return "open"
        if any(len(group) >= OBSERVERS_MIN for group in networks.values()):
            return "cone"
        observers = {network for group in networks.values() for network in group}
        return "symmetric" if len(observers) >= OBSERVERS_MIN and len(networks) >= OBSERVERS_MIN else "unknown"

    def _group_by_endpoint(self) -> dict[Endpoint, set[str]]:
        by_endpoint: dict[Endpoint, set[str]] = defaultdict(set)
        for observation in self._observations.values():
            by_endpoint[observation.endpoint].add(observation.observer_network)
        return by_endpoint


def _get_observer_network(host: str) -> str:
    """Return the key that groups observers: the IPv4 address, or the IPv6 /56, which one party typically controls."""
    address = ip_address(host)
    return str(ip_network((address, 56), strict=False)) if isinstance(address, IPv6Address) else host


class AddressObservers:
    """Queries each new connection selected by `should_query` and passes the result to `on_observed`."""

    def __init__(
        self,
        connections: ConnectionTable,
        should_query: Callable[[Link], bool],
        on_observed: Callable[[Link, Endpoint], None],
    ) -> None:
        self._connections = connections
        self._should_query = should_query
        self._on_observed = on_observed
        self._send, self._links = trio.open_memory_channel[Link](QUEUED_MAX)
        connections.link_watchers.append(self._enqueue)

    async def run(self) -> None:
        """Run until cancelled."""
        async with trio.open_nursery() as nursery:
            async for link in self._links:
                if self._should_query(link):
                    nursery.start_soon(self._query, link)

    def query_all(self) -> None:
        """Query the existing connections again."""
        for session in self._connections:
            for link in filter(self._should_query, session.links):
                self._enqueue(link)

    def _enqueue(self, link: Link) -> None:
        try:
            self._send.send_nowait(link)
        except trio.WouldBlock:
            log.debug("observed address query skipped: too many in progress", peer=link.peer)

    async def _query(self, link: Link) -> None:
        for _ in range(QUERIES_MAX):
            try:
                if endpoint := await _query_observed_address(link):
                    self._on_observed(link, endpoint)
                return
            except (StreamBroken, BadMessage) as error:
                log.debug("observed address query failed", peer=link.peer, reason=str(error))
            with trio.move_on_after(RETRY_S):
                await link.connection.event_closed.wait()
                return


async def _query_observed_address(link: Link) -> Endpoint | None:
    """Return the observed endpoint, or None if it is not dialable. Raise StreamBroken or BadMessage on failure."""
    stream: INetStream | None = None
    try:
        stream = await open_stream(link.connection, IDENTIFY, RESPONSE_S_MAX)
        response = await read_message(stream, Identify, RESPONSE_S_MAX)
        await close_stream(stream)
    except (StreamBroken, BadMessage):
        await reset_stream(stream)
        raise
    addresses = decode_multiaddrs_untrusted((response.observed_addr,), 1)
    return parse_endpoint_untrusted(next(iter(addresses), ""))
