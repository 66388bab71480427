"""Dials members through an HTTP proxy. The usual handshake runs inside the tunnel, so the proxy cannot read it.

Direct dials get a head start of `proxy_delay_s`. The proxy's credentials are sent with Basic authentication.
"""

from collections.abc import Callable

import trio
from libp2p.io.trio import TrioTCPStream
from libp2p.network.connection.raw_connection import RawConnection
from libp2p.network.swarm import Swarm
from libp2p.peer.id import ID

from coterie.node.network.addresses import CIRCUIT, Multiaddr, is_public, split_multiaddr
from coterie.node.network.http_proxy import HttpProxy
from coterie.node.network.transport.websocket import open_websocket
from coterie_protocols.identity import PeerId


class _Tunnel(TrioTCPStream):
    def get_remote_address(self) -> None:
        """Return None, because the socket's remote address is that of the proxy."""
        return


class ProxyDialer:
    """Opens connections through the proxy."""

    def __init__(self, proxy: HttpProxy, swarm: Swarm, is_wanted: Callable[[PeerId], bool]) -> None:
        """Only peers for which `is_wanted` is true are dialed: a DHT lookup would flood the proxy with requests."""
        self._proxy = proxy
        self._swarm = swarm
        self._is_wanted = is_wanted

    def can_dial(self, peer: PeerId, address: str) -> bool:
        """Return whether to try the proxy. A private address would name another machine there than it does here."""
        if CIRCUIT in address or not is_public(address) or not self._is_wanted(peer):
            return False
        _, host, _, port, *_ = split_multiaddr(address)
        return self._proxy.applies_to(host, int(port))

    async def dial(self, address: Multiaddr, peer: ID) -> object:
        """Connect to `peer`. ProxyError and py-libp2p's exceptions propagate."""
        _, host, _, port, *protocols = split_multiaddr(str(address))
        stream = await self._proxy.open_tunnel(host, int(port))
        try:
            tunnel = await open_websocket(stream, address, None) if protocols else _Tunnel(stream)  # type: ignore[arg-type]
            return await self._swarm.upgrade_outbound_raw_conn(RawConnection(tunnel, True, addresses=[address]), peer)
        except BaseException:  # Includes cancellation: the swarm does not own the stream yet.
            await trio.aclose_forcefully(stream)
            raise
