"""Dials from the port on which we listen, and once more where too few have seen us come from there.

A gateway gives each port of ours a port of its own. So what others tell us about the connections that we begin holds
for those that we hope to receive, too, and a hole that we punch leads to where we listen. Whoever was called from
another port, as after a dial that failed, can't tell what the gateway makes of ours.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, cast

import structlog
import trio
from libp2p.peer.id import ID
from libp2p.rcmgr import Direction

from coterie.network.addresses import Multiaddr, is_near, own_networks, parts_of
from coterie.network.connections.links import Link
from coterie.network.reachability.observed import Endpoint
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.host.basic_host import BasicHost
    from libp2p.network.swarm import Swarm

log = structlog.get_logger(__name__)

Source = tuple[str, int]

INTERVAL_S: Final = 15.0
CALL_S_MAX: Final = 10.0
CALLS_MAX: Final = 3
"""The calls to one peer: it may be that nothing can pass from that port."""


class FromListenPort:
    """Replaces the swarm's own way to dial."""

    def __init__(self, host: "BasicHost", swarm: "Swarm") -> None:
        self._host = host
        self._swarm = swarm

    async def __call__(self, address: Multiaddr, peer: "ID") -> object:
        """Dials from the port on which we listen, or else from any: the two ports may be connected already.

        Two peers that dial each other at once from those ports get one connection, on which both want to speak first.
        That fails, and the second try is safe from it.
        """
        if source := self.source(address):
            try:
                return await self._swarm.dial_addr(address, peer, source)
            except Exception:  # noqa: BLE001, S110 - whatever it was, the second try tells
                pass
        return await self._swarm.dial_addr(address, peer)

    def source(self, address: Multiaddr) -> Source | None:
        """The source for dialling `address`; None if no gateway is between, or we listen on nothing of its kind."""
        kind, host, transport, *rest = parts_of(str(address))
        if not kind.startswith("ip") or transport != "tcp" or len(rest) > 1 or is_near(host, own_networks()):
            return None
        for listened in self._host.get_transport_addrs():
            own_kind, own_host, own_transport, port, *more = parts_of(str(listened))
            if (own_kind, own_transport) == (kind, "tcp") and not more and not own_host.startswith("127."):
                return own_host, int(port)
        return None


class CallingAgain:
    """Adds one connection at a time, until enough is known. `links` are all those to the outside."""

    def __init__(
        self, swarm: "Swarm", source: FromListenPort, links: Callable[[], Iterable[Link]], is_known: Callable[[], bool]
    ) -> None:
        self._swarm = swarm
        self._source = source
        self._links = links
        self._is_known = is_known
        self._calls = Counter[PeerId]()

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await trio.sleep(INTERVAL_S)
            called = [link for link in self._links() if link.connection.direction is Direction.OUTBOUND]
            link = min(called, key=lambda link: self._calls[link.peer], default=None)
            if self._is_known():
                self._calls.clear()
            elif link is not None and self._calls[link.peer] < CALLS_MAX:
                self._calls[link.peer] += 1
                await self._call(link)

    async def _call(self, link: Link) -> None:
        remote: tuple[str, int] | None = cast(Any, link.connection.muxed_conn).get_remote_address()
        address = Multiaddr(Endpoint(*remote).multiaddr) if remote else None
        if address is None or (source := self._source.source(address)) is None:
            return
        try:
            with trio.move_on_after(CALL_S_MAX):
                await self._swarm.dial_addr(address, ID.from_base58(link.peer), source)
        except Exception as error:  # noqa: BLE001 - the library raises a dozen unrelated types, and all mean the same
            log.debug("cannot dial from the listening port", peer=link.peer, reason=repr(error))
