"""A direct connection through two gateways that let nobody in: `/libp2p/dcutr`, "hole punching".

https://github.com/libp2p/specs/blob/master/relay/DCUtR.md

Both sides dial each other at the same moment, from the ports on which they listen. Each gateway takes what comes in for
the answer to what went out. Who was called through the relay begins, and measures how long a message takes.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final

import structlog
import trio
from libp2p.peer.id import ID
from libp2p.relay.circuit_v2.pb.dcutr_pb2 import HolePunch

from coterie.network.addresses import CIRCUIT, Multiaddr, texts_untrusted
from coterie.network.connections.dialling import innermost
from coterie.network.connections.links import Link, Way
from coterie.network.messaging.framing import StreamBroken, abandon, finish, open_stream, read_message, write_message
from coterie.network.node import Node
from coterie.network.reachability.own_reachability import Reachability
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

DCUTR_PROTOCOL: Final = "/libp2p/dcutr"
ADDRESSES_MAX: Final = 8
ANSWER_S_MAX: Final = 10.0
PUNCH_S_MAX: Final = 6.0
"""A first packet that came too early is lost; the system sends the next after one second, and after three."""
RETRY_S: Final = 0.25


class Punching:
    """Speaks both sides of the protocol. Strangers could have us knock anywhere, so members alone are answered."""

    def __init__(self, node: Node, reachability: Reachability) -> None:
        self._node = node
        self._reachability = reachability
        node.answer(DCUTR_PROTOCOL, self._answer, "broken hole punching message")

    async def begin(self, link: Link) -> None:
        """Makes an attempt over a relayed connection; the links of the contact show whether it worked."""
        stream: INetStream | None = None
        try:
            stream = await open_stream(link.connection, DCUTR_PROTOCOL, ANSWER_S_MAX)
            asked_at = trio.current_time()
            await write_message(stream, self._connect(), ANSWER_S_MAX)
            addresses = self._told(await read_message(stream, HolePunch, ANSWER_S_MAX), link.peer)
            one_way_s = (trio.current_time() - asked_at) / 2
            await write_message(stream, HolePunch(type=HolePunch.SYNC), ANSWER_S_MAX)
            await finish(stream)
        except (StreamBroken, BadMessage) as error:
            log.debug("hole punching failed", peer=link.peer, reason=str(error))
            await abandon(stream)
            return
        await trio.sleep(one_way_s)
        # the two calls become one connection, in which the other side speaks first
        await self._dial_all(link.peer, addresses, self._node.swarm.dial_addr_as_responder)

    async def _answer(self, link: Link, stream: "INetStream") -> None:
        addresses = self._told(await read_message(stream, HolePunch, ANSWER_S_MAX), link.peer)
        if link.way is Way.DIRECT or not self._node.is_member(link.peer):
            await abandon(stream)
            return
        await write_message(stream, self._connect(), ANSWER_S_MAX)
        if (await read_message(stream, HolePunch, ANSWER_S_MAX)).type != HolePunch.SYNC:
            raise BadMessage("no word when to begin")
        await finish(stream)
        await self._dial_all(link.peer, addresses, self._node.swarm.dial_addr)

    def _connect(self) -> HolePunch:
        own = [Multiaddr(text).to_bytes() for text in self._reachability.candidates()[:ADDRESSES_MAX]]
        return HolePunch(type=HolePunch.CONNECT, ObsAddrs=own)

    def _told(self, message: HolePunch, peer: PeerId) -> list[Multiaddr]:
        """The addresses that the peer tells. Raises BadMessage."""
        if message.type != HolePunch.CONNECT:
            raise BadMessage("no addresses")
        told = self._node.targets.among(peer, texts_untrusted(message.ObsAddrs, ADDRESSES_MAX))
        return [address for address in told if CIRCUIT not in str(address)]

    async def _dial_all(self, peer: PeerId, addresses: Sequence[Multiaddr], dial: Callable[..., Any]) -> None:
        """Dials all at once; the first connection ends the others' attempts."""
        with trio.move_on_after(PUNCH_S_MAX):
            async with trio.open_nursery() as nursery:
                for address in addresses:
                    nursery.start_soon(self._dial, ID.from_base58(peer), address, dial, nursery.cancel_scope)

    async def _dial(self, peer: ID, address: Multiaddr, dial: Callable[..., Any], done: trio.CancelScope) -> None:
        """Again and again: a gateway that is not ready yet may refuse."""
        source = self._reachability.dial_from.source(address)
        while True:
            try:
                await dial(address, peer, source)
            except Exception as error:  # noqa: BLE001 - the library raises a dozen unrelated types, and all mean the same
                log.debug("hole punching dial failed", peer=peer, address=str(address), reason=repr(innermost(error)))
                await trio.sleep(RETRY_S)
            else:
                done.cancel()
                return
