"""Hole punching (`/libp2p/dcutr`): a direct connection between two peers that are both behind NATs.

https://github.com/libp2p/specs/blob/master/relay/DCUtR.md

Both peers dial each other simultaneously from their listening ports, so each NAT treats the inbound packets as replies.
The peer that accepted the relayed connection initiates the exchange and measures the round-trip time.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio
from libp2p.peer.id import ID
from libp2p.relay.circuit_v2.pb.dcutr_pb2 import HolePunch

from coterie.node.network.addresses import CIRCUIT, Multiaddr, decode_multiaddrs_untrusted
from coterie.node.network.connections.dialer import find_root_cause
from coterie.node.network.connections.links import Link, Route
from coterie.node.network.messaging.framing import (
    StreamBroken,
    close_stream,
    open_stream,
    read_message,
    reset_stream,
    write_message,
)
from coterie.node.network.node import Node
from coterie.node.network.reachability.monitor import ReachabilityMonitor
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

DCUTR_PROTOCOL: Final = "/libp2p/dcutr"
ADDRESSES_MAX: Final = 8
RESPONSE_S_MAX: Final = 10.0
PUNCH_S_MAX: Final = 6.0
"""The dial timeout. A SYN that arrives too early is dropped, and the kernel retransmits it after 1 s and 3 s."""
RETRY_S: Final = 0.25


class HolePuncher:
    """Implements both sides of DCUtR. Only members are served, because a peer can name arbitrary addresses to dial."""

    def __init__(self, node: Node, reachability: ReachabilityMonitor) -> None:
        self._node = node
        self._reachability = reachability
        node.register_handler(DCUTR_PROTOCOL, self._handle_stream, "broken hole punching message")

    async def initiate(self, link: Link) -> None:
        """Attempt a hole punch over a relayed connection. On success, the peer's session gains a direct link."""
        stream: INetStream | None = None
        try:
            stream = await open_stream(link.connection, DCUTR_PROTOCOL, RESPONSE_S_MAX)
            sent_at = trio.current_time()
            await write_message(stream, self._build_connect_message(), RESPONSE_S_MAX)
            addresses = self._parse_addresses(await read_message(stream, HolePunch, RESPONSE_S_MAX), link.peer)
            one_way_s = (trio.current_time() - sent_at) / 2
            await write_message(stream, HolePunch(type=HolePunch.SYNC), RESPONSE_S_MAX)
            await close_stream(stream)
        except (StreamBroken, BadMessage) as error:
            log.debug("hole punching failed", peer=link.peer, reason=str(error))
            await reset_stream(stream)
            return
        await trio.sleep(one_way_s)
        # The two dials merge into one connection, on which the other peer is the initiator.
        await self._dial_all(link.peer, addresses, self._node.swarm.dial_addr_as_responder)

    async def _handle_stream(self, link: Link, stream: "INetStream") -> None:
        addresses = self._parse_addresses(await read_message(stream, HolePunch, RESPONSE_S_MAX), link.peer)
        if link.route is Route.DIRECT or not self._node.is_member(link.peer):
            await reset_stream(stream)
            return
        await write_message(stream, self._build_connect_message(), RESPONSE_S_MAX)
        if (await read_message(stream, HolePunch, RESPONSE_S_MAX)).type != HolePunch.SYNC:
            raise BadMessage("expected a SYNC message")
        await close_stream(stream)
        await self._dial_all(link.peer, addresses, self._node.swarm.dial_addr)

    def _build_connect_message(self) -> HolePunch:
        addresses = [Multiaddr(text).to_bytes() for text in self._reachability.get_candidates()[:ADDRESSES_MAX]]
        return HolePunch(type=HolePunch.CONNECT, ObsAddrs=addresses)

    def _parse_addresses(self, message: HolePunch, peer: PeerId) -> list[Multiaddr]:
        """Return the dialable addresses in a CONNECT message. Raise BadMessage for any other type."""
        if message.type != HolePunch.CONNECT:
            raise BadMessage("expected a CONNECT message")
        dialable = self._node.targets.filter_addresses(
            peer, decode_multiaddrs_untrusted(message.ObsAddrs, ADDRESSES_MAX)
        )
        return [address for address in dialable if CIRCUIT not in str(address)]

    async def _dial_all(self, peer: PeerId, addresses: Sequence[Multiaddr], dial: Callable[..., Any]) -> None:
        """Dial all addresses concurrently. The first connection cancels the other attempts."""
        with trio.move_on_after(PUNCH_S_MAX):
            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(self._dial, ID.from_base58(peer), address, dial, nursery.cancel_scope)

    async def _dial(self, peer: ID, address: Multiaddr, dial: Callable[..., Any], done: trio.CancelScope) -> None:
        """Dial until cancelled, because a NAT that has no mapping yet may refuse the connection."""
        source = self._reachability.port_reuse_dialer.get_source(address)
        while True:
            try:
                await dial(address, peer, source)
            except Exception as error:  # noqa: BLE001 - py-libp2p raises many unrelated types
                log.debug(
                    "hole punching dial failed", peer=peer, address=str(address), reason=repr(find_root_cause(error))
                )
                await trio.sleep(RETRY_S)
            else:
                done.cancel()
                return
