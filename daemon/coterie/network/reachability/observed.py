"""Collects the addresses from which others see our connections come, and judges the gateway between us by them.

All sightings are of connections that we began from the port on which we listen. A gateway that shows that port to
everybody as one and the same port of its own has "endpoint-independent mapping" (RFC 4787, section 4.1), here `cone`;
one that shows everybody another port is `symmetric`, and nobody but the one who was shown it can use it.

`AddressObservers` asks by identify. The library asks each peer once, and never again where no answer came in time.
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

from coterie.network.addresses import ip_of, parts_of, texts_untrusted
from coterie.network.connections.links import Link
from coterie.network.connections.table import Connections
from coterie.network.messaging.framing import StreamBroken, abandon, finish, open_stream, read_message
from coterie.network.report import NatType
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

SIGHTING_S_MAX: Final = 3600.0
SIGHTINGS_MAX: Final = 64
OBSERVERS_MIN: Final = 2
"""The number of observers that must agree before we pass it on: one could be wrong, or mean ill."""

ANSWER_S_MAX: Final = 10.0
QUESTIONS_MAX: Final = 3
"""The questions on one connection."""
RETRY_S: Final = 5.0
WAITING_MAX: Final = 64
"""New connections that may wait; one that does not fit is not asked, since so many others are."""


@dataclass(frozen=True, slots=True, order=True)
class Endpoint:
    """An end of a TCP connection."""

    host: str
    port: int

    @property
    def multiaddr(self) -> str:
        """The multiaddr at which others dial it."""
        return f"/ip{ip_address(self.host).version}/{self.host}/tcp/{self.port}"


def endpoint_untrusted(address: str) -> Endpoint | None:
    """The endpoint that a multiaddr spells; None for a name, another transport, or a relay."""
    ip, parts = ip_of(address), parts_of(address)
    if ip is None or len(parts) != 4 or parts[2] != "tcp" or parts[3] == "0":
        return None
    return Endpoint(str(ip), int(parts[3]))


@dataclass(frozen=True, slots=True)
class _Sighting:
    observer_network: str
    endpoint: Endpoint
    at: float


class Observations:
    """The last reports of observers. Times are seconds of any steady clock."""

    def __init__(self) -> None:
        self._sightings: dict[PeerId, _Sighting] = {}

    def note(self, observer: PeerId, observer_host: str, endpoint: Endpoint, now: float) -> None:
        """`observer` sees us at `endpoint`."""
        self._sightings.pop(observer, None)
        self._sightings[observer] = _Sighting(_network(observer_host), endpoint, now)
        self._sightings = {peer: it for peer, it in self._sightings.items() if now - it.at < SIGHTING_S_MAX}
        while len(self._sightings) > SIGHTINGS_MAX:
            del self._sightings[next(iter(self._sightings))]

    def forget(self) -> None:
        """Our own addresses have changed: what was seen is of the past."""
        self._sightings.clear()

    def endpoints(self, observers_min: int = OBSERVERS_MIN) -> tuple[Endpoint, ...]:
        """The places where so many observers in different networks see us; the most frequent first."""
        count = Counter({endpoint: len(networks) for endpoint, networks in self._networks().items()})
        return tuple(endpoint for endpoint, networks in count.most_common() if networks >= observers_min)

    def nat(self, own_hosts: Collection[str]) -> NatType:
        """The kind of gateway between us and those who see us."""
        networks = self._networks()
        if any(endpoint.host in own_hosts for endpoint in networks):
            return "open"
        if self.endpoints():
            return "cone"
        observers = {network for each in networks.values() for network in each}
        return "symmetric" if len(observers) >= OBSERVERS_MIN and len(networks) >= OBSERVERS_MIN else "unknown"

    def _networks(self) -> dict[Endpoint, set[str]]:
        seen: dict[Endpoint, set[str]] = defaultdict(set)
        for sighting in self._sightings.values():
            seen[sighting.endpoint].add(sighting.observer_network)
        return seen


def _network(host: str) -> str:
    """Observers behind one address count as one; of IPv6 whoever has one address has 2**64 of them and more."""
    address = ip_address(host)
    return str(ip_network((address, 56), strict=False)) if isinstance(address, IPv6Address) else host


class AddressObservers:
    """Asks each new connection that `is_asked` chooses, and tells `note` the answer."""

    def __init__(
        self, connections: Connections, is_asked: Callable[[Link], bool], note: Callable[[Link, Endpoint], None]
    ) -> None:
        self._is_asked = is_asked
        self._note = note
        self._send, self._links = trio.open_memory_channel[Link](WAITING_MAX)
        connections.link_watchers.append(self._take)

    async def run(self) -> None:
        """Runs until cancelled."""
        async with trio.open_nursery() as nursery:
            async for link in self._links:
                if self._is_asked(link):
                    nursery.start_soon(self._ask, link)

    def _take(self, link: Link) -> None:
        try:
            self._send.send_nowait(link)
        except trio.WouldBlock:
            log.debug("observed address query skipped: too many in progress", peer=link.peer)

    async def _ask(self, link: Link) -> None:
        for _ in range(QUESTIONS_MAX):
            try:
                if endpoint := await _seen_by(link):
                    self._note(link, endpoint)
                return
            except (StreamBroken, BadMessage) as error:
                log.debug("observed address query failed", peer=link.peer, reason=str(error))
            with trio.move_on_after(RETRY_S):
                await link.connection.event_closed.wait()
                return


async def _seen_by(link: Link) -> Endpoint | None:
    """None if the answer names nothing that could be dialled. Raises StreamBroken, BadMessage."""
    stream: INetStream | None = None
    try:
        stream = await open_stream(link.connection, IDENTIFY, ANSWER_S_MAX)
        answer = await read_message(stream, Identify, ANSWER_S_MAX)
        await finish(stream)
    except (StreamBroken, BadMessage):
        await abandon(stream)
        raise
    texts = texts_untrusted((answer.observed_addr,), 1)
    return endpoint_untrusted(next(iter(texts), ""))
