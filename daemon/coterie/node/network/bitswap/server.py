"""Serves blocks to authorized peers, oldest want first. Other peers are told that no block is available."""

import hashlib
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import structlog
import trio

from coterie.node.network.bitswap.messages import PROTOCOL, Want, encode_responses, write_message
from coterie.node.network.connections.links import Link
from coterie.node.network.messaging.framing import StreamBroken, close_stream, open_stream, reset_stream
from coterie.node.network.node import Node
from coterie.node.ports.blobs import Blocks
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import RAW_PREFIX, extract_digest_untrusted
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

LEDGER_MAX: Final = 1024
"""The maximum number of wants stored per peer, as in Kubo. The peer resends any wants that are dropped."""

EMPTY_BLOCK: Final = RAW_PREFIX + hashlib.sha256().digest()
"""The CID of the empty block, which every peer has."""
CLIENTS_MAX: Final = 64
"""The maximum number of peers served concurrently."""
RESPONSE_BYTES: Final = 256 * 1024
"""A response is sent as soon as it reaches this size."""
RESPONSE_ENTRIES_MAX: Final = 256
LINGER_S: Final = 5.0
"""How long to wait for a peer's next want before closing its stream."""


class Wantlist:
    """The outstanding wants of a peer."""

    def __init__(self) -> None:
        self._wants: dict[bytes, Want] = {}

    def __len__(self) -> int:
        return len(self._wants)

    def update(self, wants: Sequence[Want], replaces: bool) -> int:
        """Apply additions and cancellations. Return the number of wants dropped because the list is full."""
        if replaces:
            self._wants.clear()
        dropped = 0
        for want in wants:
            if want.kind == "cancel":
                self._wants.pop(want.cid, None)
            elif want.cid in self._wants or len(self._wants) < LEDGER_MAX:
                self._wants[want.cid] = want
            else:
                dropped += 1
        return dropped

    def pop_oldest(self) -> Want | None:
        return self._wants.pop(next(iter(self._wants))) if self._wants else None


class NoBlocks:
    """An empty `Blocks` implementation."""

    async def has(self, digest: bytes) -> bool:
        return False

    async def read(self, digest: bytes) -> bytes | None:
        return None


@dataclass(slots=True, eq=False)
class _Client:
    """A peer with outstanding wants."""

    link: Link
    ledger: Wantlist = field(default_factory=Wantlist)
    updated: trio.Event = field(default_factory=trio.Event)
    stream: "INetStream | None" = None


class BlockServer:
    """Serves blocks, using one task and one outbound stream per requesting peer."""

    def __init__(self, node: Node, blocks: Blocks, may_read: Callable[[PeerId], bool]) -> None:
        self._node = node
        self._blocks = blocks
        self._may_read = may_read
        self._clients: dict[PeerId, _Client] = {}
        self._send, self._new_clients = trio.open_memory_channel[_Client](CLIENTS_MAX)

    def add_wants(self, link: Link, wants: Sequence[Want], replaces: bool) -> None:
        """Record a peer's wants, to be served in order."""
        client = self._clients.get(link.peer)
        if client is None:
            if len(self._clients) >= CLIENTS_MAX:
                self._node.counters.dropped["too many want blocks"] += 1
                return
            client = self._clients[link.peer] = _Client(link)
            self._send.send_nowait(client)
        if client.link.connection.is_closed:
            client.link, client.stream = link, None
        if dropped := client.ledger.update(wants, replaces):
            self._node.counters.dropped["too many blocks wanted"] += dropped
        client.updated.set()

    async def run(self) -> None:
        """Serve until cancelled."""
        async with trio.open_nursery() as nursery:
            async for client in self._new_clients:
                nursery.start_soon(self._serve, client)

    async def _serve(self, client: _Client) -> None:
        peer = client.link.peer
        with ExitStack() as stack:
            if self._may_read(peer) and not self._node.is_member(peer):
                stack.enter_context(self._node.neighbors.retain(peer))
            try:
                await self._respond_until_idle(client)
            except StreamBroken as error:
                log.debug("sending blocks failed", peer=peer, reason=str(error))
                await reset_stream(client.stream)
            else:
                if client.stream is not None:
                    await close_stream(client.stream)

    async def _respond_until_idle(self, client: _Client) -> None:
        """Respond to wants until the peer has been idle for `LINGER_S`."""
        try:
            while True:
                with trio.move_on_after(LINGER_S) as timeout:
                    await client.updated.wait()
                if timeout.cancelled_caught:
                    return
                client.updated = trio.Event()
                while client.ledger:
                    if response := await self._build_response(client):
                        await self._write(client, response)
        finally:
            del self._clients[client.link.peer]

    async def _build_response(self, client: _Client) -> bytes:
        """Return the next response, or empty bytes if there is nothing to send."""
        blocks, size = list[tuple[bytes, bytes]](), 0
        present, absent = list[bytes](), list[bytes]()
        while size < RESPONSE_BYTES and len(blocks) + len(present) + len(absent) < RESPONSE_ENTRIES_MAX:
            if (want := client.ledger.pop_oldest()) is None:
                break
            result = await self._look_up(client.link.peer, want)
            if isinstance(result, bytes):
                blocks.append((want.cid, result))
                size += len(result)
            elif result:
                present.append(want.cid)
            elif want.send_dont_have:
                absent.append(want.cid)
        return encode_responses(blocks, present, absent) if blocks or present or absent else b""

    async def _look_up(self, peer: PeerId, want: Want) -> bytes | bool:
        """Return the block's data for a want-block, True for a matching want-have, and False if it is unavailable."""
        if not self._may_read(peer):
            return False
        try:
            digest = extract_digest_untrusted(want.cid)
        except BadMessage:  # Unsupported kind of CID; other peers may have the block.
            return False
        if want.cid == EMPTY_BLOCK:
            return want.kind == "have" or b""
        if want.kind == "have":
            return await self._blocks.has(digest)
        data = await self._blocks.read(digest)
        return False if data is None else data

    async def _write(self, client: _Client, message: bytes) -> None:
        """Write to the current stream, or to a new one if the peer has reconnected."""
        settings = self._node.settings
        while True:
            link = client.link
            try:
                if client.stream is None:
                    client.stream = await open_stream(link.connection, PROTOCOL, settings.stream_open_timeout_s)
                await write_message(client.stream, message, settings.write_timeout_s)
            except StreamBroken:
                if client.link is link:
                    raise
            else:
                return
