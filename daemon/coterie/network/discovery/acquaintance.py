"""The membership handshake with a discovered peer: `/coterie/acquaintance/1`.

Members recognize each other by their entries in the Merkle clock. Two peers that have no record of each other must each
verify that the other knows the coterie before revealing anything about it.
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
    """Dials discovered peers and notifies the core of those that prove knowledge of the coterie."""

    def __init__(self, node: Node) -> None:
        self._node = node
        node.answer(ACQUAINTANCE_PROTOCOL, self._answer, "wrong proof")

    async def meet(self, info: FoundPeer, method: str) -> bool:
        """Return whether the peer is connected and knows the coterie, within the dial and response timeouts."""
        node = self._node
        if info.peer == node.own:
            return False
        addresses = node.targets.among(info.peer, info.addresses)
        if node.connections.contact(info.peer) is None and not await node.dialler.dial(info.peer, addresses, method):
            return False
        if await self._knows_us(info.peer):
            return True
        for alias in node.aliases.now.spoken:
            if await self._introduce(info.peer, alias):
                return True
        return node.is_member(info.peer)

    async def _knows_us(self, peer: PeerId) -> bool:
        """Wait briefly for a known member's greeting, which makes the handshake unnecessary."""
        session = self._node.connections.contact(peer)
        if session is None or not self._node.is_member(peer):
            return False
        with trio.move_on_after(GREETING_S_MAX):
            await session.heard.wait()
        return session.heard.is_set()

    async def _introduce(self, peer: PeerId, alias: str) -> bool:
        """Send our proof of knowledge and verify the peer's."""
        stream: INetStream | None = None
        try:
            if (session := self._node.connections.contact(peer)) is None:
                raise StreamBroken("the connection is closed")
            stream = await open_stream(session.best_links()[0].connection, ACQUAINTANCE_PROTOCOL, ANSWER_TIMEOUT_S)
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
        """Verify the peer's proof before sending ours."""
        alias = await self._check(stream, link.peer, self._node.aliases.now.spoken)
        await write(stream, encode_frame(proof_of_knowledge(alias, self._node.own, link.peer)), ANSWER_TIMEOUT_S)
        await finish(stream)
        await self._tell(link.peer)

    async def _tell(self, peer: PeerId) -> None:
        """Report the handshake after `PeerConnected` has been delivered, unless the peer disconnects first."""
        if session := self._node.connections.contact(peer):
            with trio.move_on_after(ANSWER_TIMEOUT_S):
                await session.announced.wait()
            if session.announced.is_set() and not session.gone.is_set():
                await self._node.deliver(AcquaintanceMade(peer))

    async def _check(self, stream: "INetStream", peer: PeerId, aliases: Iterable[str]) -> str:
        """Return the alias that the peer proves it knows. Raise BadMessage or StreamBroken on failure."""
        with trio.move_on_after(ANSWER_TIMEOUT_S):
            proof = await FrameReader(stream, PROOF_BYTES, ANSWER_TIMEOUT_S).frame()
            if proof is None:
                raise StreamBroken("no proof received")
            for alias in aliases:
                if hmac.compare_digest(proof, proof_of_knowledge(alias, peer, self._node.own)):
                    return alias
            raise BadMessage("invalid proof")
        raise StreamBroken("no response")
