"""Dials from the listening port, and redials peers when too few have observed that port.

A NAT maps each local port separately. Dialing from the listening port makes observed addresses valid for inbound
connections, and makes punched holes lead to the listener. A peer that was dialed from another port, for example after a
failed attempt, cannot report how the listening port is mapped.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, cast

import structlog
import trio
from libp2p.peer.id import ID
from libp2p.rcmgr import Direction

from coterie.node.network.addresses import Multiaddr, get_local_networks, is_on_local_network, split_multiaddr
from coterie.node.network.connections.links import Link
from coterie.node.network.reachability.observed import Endpoint
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.host.basic_host import BasicHost
    from libp2p.network.swarm import Swarm

log = structlog.get_logger(__name__)

SourceAddress = tuple[str, int]

INTERVAL_S: Final = 15.0
DIAL_S_MAX: Final = 10.0
DIALS_MAX: Final = 3
"""The maximum number of redials per peer, since traffic from the listening port may be blocked."""


class PortReuseDialer:
    """A replacement for the swarm's dial function that reuses the listening port."""

    def __init__(self, host: "BasicHost", swarm: "Swarm") -> None:
        self._host = host
        self._swarm = swarm

    async def __call__(self, address: Multiaddr, peer: "ID") -> object:
        """Dial from the listening port. Fall back to an ephemeral port, because the port pair may already be in use.

        If two peers dial each other simultaneously from their listening ports, they get a single connection on which
        both act as initiator. The handshake on that connection fails, but the fallback dial still works.
        """
        if source := self.get_source(address):
            try:
                return await self._swarm.dial_addr(address, peer, source)
            except Exception:  # noqa: BLE001, S110 - the fallback reports any persistent error
                pass
        return await self._swarm.dial_addr(address, peer)

    def get_source(self, address: Multiaddr) -> SourceAddress | None:
        """Return the source address for dialing `address`.

        Return None if `address` is on a local network or no listener has the same address family.
        """
        kind, host, transport, *suffix = split_multiaddr(str(address))
        if (
            not kind.startswith("ip")
            or transport != "tcp"
            or len(suffix) > 1
            or is_on_local_network(host, get_local_networks())
        ):
            return None
        for listen_address in self._host.get_transport_addrs():
            local_kind, local_host, local_transport, port, *local_suffix = split_multiaddr(str(listen_address))
            if (
                (local_kind, local_transport) == (kind, "tcp")
                and not local_suffix
                and not local_host.startswith("127.")
            ):
                return local_host, int(port)
        return None


class AddressProber:
    """Redials one external peer at a time from the listening port until the NAT type is known."""

    def __init__(
        self, swarm: "Swarm", dialer: PortReuseDialer, links: Callable[[], Iterable[Link]], is_known: Callable[[], bool]
    ) -> None:
        self._swarm = swarm
        self._dialer = dialer
        self._links = links
        self._is_known = is_known
        self._dials = Counter[PeerId]()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await trio.sleep(INTERVAL_S)
            outbound = [link for link in self._links() if link.connection.direction is Direction.OUTBOUND]
            link = min(outbound, key=lambda link: self._dials[link.peer], default=None)
            if self._is_known():
                self._dials.clear()
            elif link is not None and self._dials[link.peer] < DIALS_MAX:
                self._dials[link.peer] += 1
                await self._redial(link)

    async def _redial(self, link: Link) -> None:
        remote: tuple[str, int] | None = cast(Any, link.connection.muxed_conn).get_remote_address()
        address = Multiaddr(Endpoint(*remote).multiaddr) if remote else None
        if address is None or (source := self._dialer.get_source(address)) is None:
            return
        try:
            with trio.move_on_after(DIAL_S_MAX):
                await self._swarm.dial_addr(address, ID.from_base58(link.peer), source)
        except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
            log.debug("cannot dial from the listening port", peer=link.peer, reason=repr(error))
