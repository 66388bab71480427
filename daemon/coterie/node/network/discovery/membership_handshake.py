"""The membership handshake with a discovered peer: `/coterie/acquaintance/1`.

Members recognize each other by their entries in the Merkle clock. Two peers that have no record of each other must each
verify that the other knows the coterie before revealing anything about it.
"""

import hmac
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import structlog
import trio

from coterie.node.network.addresses import PeerInfo
from coterie.node.network.connections.links import Link
from coterie.node.network.messaging.framing import (
    FrameReader,
    StreamBroken,
    close_stream,
    encode_frame,
    open_stream,
    reset_stream,
    write,
)
from coterie.node.network.node import Node
from coterie_protocols.errors import BadMessage
from coterie_protocols.identity import PeerId
from coterie_protocols.membership.rendezvous import compute_alias_proof
from coterie_protocols.stimuli import HandshakeCompleted

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

HANDSHAKE_PROTOCOL: Final = "/coterie/acquaintance/1"
PROOF_BYTES: Final = 32
RESPONSE_TIMEOUT_S: Final = 5.0
GREETING_S_MAX: Final = 1.0


class MembershipHandshake:
    """Dials discovered peers and notifies the core of those that prove knowledge of the coterie."""

    def __init__(self, node: Node) -> None:
        self._node = node
        node.register_handler(HANDSHAKE_PROTOCOL, self._handle_stream, "wrong proof")

    async def connect_and_verify(self, info: PeerInfo, method: str) -> bool:
        """Return whether the peer is connected and knows the coterie, within the dial and response timeouts."""
        node = self._node
        if info.peer == node.peer_id:
            return False
        addresses = node.targets.filter_addresses(info.peer, info.addresses)
        if node.connections.get_session(info.peer) is None and not await node.dialer.dial(info.peer, addresses, method):
            return False
        if await self._has_greeted(info.peer):
            return True
        for alias in node.aliases.current.published:
            if await self._initiate(info.peer, alias):
                return True
        return node.is_member(info.peer)

    async def _has_greeted(self, peer: PeerId) -> bool:
        """Wait briefly for a frame from a known member, and return whether one arrived.

        Such a frame makes the handshake unnecessary.
        """
        session = self._node.connections.get_session(peer)
        if session is None or not self._node.is_member(peer):
            return False
        with trio.move_on_after(GREETING_S_MAX):
            await session.frame_received.wait()
        return session.frame_received.is_set()

    async def _initiate(self, peer: PeerId, alias: str) -> bool:
        """Send our proof of knowledge and verify the peer's."""
        stream: INetStream | None = None
        try:
            if (session := self._node.connections.get_session(peer)) is None:
                raise StreamBroken("the connection is closed")
            stream = await open_stream(session.rank_links()[0].connection, HANDSHAKE_PROTOCOL, RESPONSE_TIMEOUT_S)
            await write(stream, encode_frame(compute_alias_proof(alias, self._node.peer_id, peer)), RESPONSE_TIMEOUT_S)
            await self._verify_proof(stream, peer, (alias,))
            await close_stream(stream)
        except (StreamBroken, BadMessage) as error:
            log.debug("membership handshake failed", peer=peer, reason=str(error))
            await reset_stream(stream)
            return False
        await self._notify_core(peer)
        return True

    async def _handle_stream(self, link: Link, stream: "INetStream") -> None:
        """Verify the peer's proof before sending ours."""
        alias = await self._verify_proof(stream, link.peer, self._node.aliases.current.published)
        await write(stream, encode_frame(compute_alias_proof(alias, self._node.peer_id, link.peer)), RESPONSE_TIMEOUT_S)
        await close_stream(stream)
        await self._notify_core(link.peer)

    async def _notify_core(self, peer: PeerId) -> None:
        """Report the handshake after `PeerConnected` has been delivered, unless the peer disconnects first."""
        if session := self._node.connections.get_session(peer):
            with trio.move_on_after(RESPONSE_TIMEOUT_S):
                await session.connect_delivered.wait()
            if session.connect_delivered.is_set() and not session.closed.is_set():
                await self._node.deliver(HandshakeCompleted(peer))

    async def _verify_proof(self, stream: "INetStream", peer: PeerId, aliases: Iterable[str]) -> str:
        """Return the alias that the peer proves it knows. Raise BadMessage or StreamBroken on failure."""
        with trio.move_on_after(RESPONSE_TIMEOUT_S):
            proof = await FrameReader(stream, PROOF_BYTES, RESPONSE_TIMEOUT_S).read_frame()
            if proof is None:
                raise StreamBroken("no proof received")
            for alias in aliases:
                if hmac.compare_digest(proof, compute_alias_proof(alias, peer, self._node.peer_id)):
                    return alias
            raise BadMessage("invalid proof")
        raise StreamBroken("no response")
