"""Getting to know a peer that was found: `/coterie/acquaintance/1`.

Members know each other by their entries in the clock. Where two find each other that never heard of one another, each
must see that the other knows the coterie before it says anything that would give the coterie away.
"""

import hmac
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import structlog
import trio

from coterie.network.addresses import FoundPeer
from coterie.network.connections.links import Link
from coterie.network.messaging.framing import (
    FrameReader,
    StreamBroken,
    abandon,
    encode_frame,
    finish,
    open_stream,
    write,
)
from coterie.network.node import Node
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.rendezvous import proof_of_knowledge
from coterie_protocols.stimuli import AcquaintanceMade

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

ACQUAINTANCE_PROTOCOL: Final = "/coterie/acquaintance/1"
PROOF_BYTES: Final = 32
ANSWER_TIMEOUT_S: Final = 5.0
GREETING_S_MAX: Final = 1.0


class Acquaintances:
    """Dials who was found, and tells the core of those that know the coterie."""

    def __init__(self, node: Node) -> None:
        self._node = node
        node.answer(ACQUAINTANCE_PROTOCOL, self._answer, "wrong proof")

    async def meet(self, found: FoundPeer, method: str) -> bool:
        """Is `found` connected, and one of us? Returns within the timeouts of dialling and answering."""
        node = self._node
        if found.peer == node.own:
            return False
        told = node.targets.among(found.peer, found.addresses)
        if node.connections.contact(found.peer) is None and not await node.dialler.dial(found.peer, told, method):
            return False
        if await self._knows_us(found.peer):
            return True
        for alias in node.aliases.now.spoken:
            if await self._introduce(found.peer, alias):
                return True
        return node.is_member(found.peer)

    async def _knows_us(self, peer: PeerId) -> bool:
        """Members that know each other need no introduction: the other has greeted us, or is about to."""
        contact = self._node.connections.contact(peer)
        if contact is None or not self._node.is_member(peer):
            return False
        with trio.move_on_after(GREETING_S_MAX):
            await contact.heard.wait()
        return contact.heard.is_set()

    async def _introduce(self, peer: PeerId, alias: str) -> bool:
        """Shows what we know, and looks at what the other knows."""
        stream: INetStream | None = None
        try:
            if (contact := self._node.connections.contact(peer)) is None:
                raise StreamBroken("the connection is gone")
            stream = await open_stream(contact.best_links()[0].connection, ACQUAINTANCE_PROTOCOL, ANSWER_TIMEOUT_S)
            await write(stream, encode_frame(proof_of_knowledge(alias, self._node.own, peer)), ANSWER_TIMEOUT_S)
            await self._check(stream, peer, (alias,))
            await finish(stream)
        except (StreamBroken, BadMessage) as error:
            log.debug("membership handshake failed", peer=peer, reason=str(error))
            await abandon(stream)
            return False
        await self._tell(peer)
        return True

    async def _answer(self, link: Link, stream: "INetStream") -> None:
        """Says nothing to a peer that has not shown first what it knows."""
        alias = await self._check(stream, link.peer, self._node.aliases.now.spoken)
        await write(stream, encode_frame(proof_of_knowledge(alias, self._node.own, link.peer)), ANSWER_TIMEOUT_S)
        await finish(stream)
        await self._tell(link.peer)

    async def _tell(self, peer: PeerId) -> None:
        """After the core was told that the peer is connected; a connection that ends before that is not worth it."""
        if contact := self._node.connections.contact(peer):
            with trio.move_on_after(ANSWER_TIMEOUT_S):
                await contact.announced.wait()
            if contact.announced.is_set() and not contact.gone.is_set():
                await self._node.deliver(AcquaintanceMade(peer))

    async def _check(self, stream: "INetStream", peer: PeerId, aliases: Iterable[str]) -> str:
        """The alias that the peer proves to know. Raises BadMessage and StreamBroken."""
        with trio.move_on_after(ANSWER_TIMEOUT_S):
            told = await FrameReader(stream, PROOF_BYTES, ANSWER_TIMEOUT_S).frame()
            if told is None:
                raise StreamBroken("nothing was said")
            for alias in aliases:
                if hmac.compare_digest(told, proof_of_knowledge(alias, peer, self._node.own)):
                    return alias
            raise BadMessage("wrong proof")
        raise StreamBroken("no answer")
