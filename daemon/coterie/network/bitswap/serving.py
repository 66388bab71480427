"""Gives blocks to those who may have them, the oldest wish first. For all others we are a peer that has none."""

import hashlib
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

import structlog
import trio

from coterie.network.bitswap.messages import PROTOCOL, Want, encode_answers, write_message
from coterie.network.connections.links import Link
from coterie.network.messaging.framing import StreamBroken, abandon, finish, open_stream
from coterie.network.node import Node
from coterie.ports.blobs import Blocks
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import RAW_PREFIX, digest_untrusted
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

log = structlog.get_logger(__name__)

LEDGER_MAX: Final = 1024
"""The wants of a peer that are remembered, as many as Kubo does. What is beyond is asked for again."""

EMPTY_BLOCK: Final = RAW_PREFIX + hashlib.sha256().digest()
"""The empty block, which every peer has."""
CLIENTS_MAX: Final = 64
"""Peers that want something at the same time."""
ANSWER_BYTES: Final = 256 * 1024
"""A message is sent once it has as much."""
ANSWERS_MAX: Final = 256
LINGER_S: Final = 5.0
"""The wait for a peer's next wish before its stream is closed."""


class OpenWishes:
    """The open wishes of a peer."""

    def __init__(self) -> None:
        self._wants: dict[bytes, Want] = {}

    def __len__(self) -> int:
        return len(self._wants)

    def heed(self, wants: Sequence[Want], replaces: bool) -> int:
        """Adds and cancels; returns how many found no room."""
        if replaces:
            self._wants.clear()
        forgotten = 0
        for want in wants:
            if want.kind == "cancel":
                self._wants.pop(want.cid, None)
            elif want.cid in self._wants or len(self._wants) < LEDGER_MAX:
                self._wants[want.cid] = want
            else:
                forgotten += 1
        return forgotten

    def next(self) -> Want | None:
        """Takes the oldest wish out."""
        return self._wants.pop(next(iter(self._wants))) if self._wants else None


class NoBlocks:
    """The `Blocks` of a peer that has none."""

    async def has(self, digest: bytes) -> bool:
        """False for every block."""
        return False

    async def read(self, digest: bytes) -> bytes | None:
        """None for every block."""
        return None


@dataclass(slots=True, eq=False)
class _Client:
    """A peer that wants something."""

    link: Link
    ledger: OpenWishes = field(default_factory=OpenWishes)
    news: trio.Event = field(default_factory=trio.Event)
    stream: "INetStream | None" = None


class BlockServing:
    """Serves blocks: each peer that wants some has a task and a stream of our own."""

    def __init__(self, node: Node, blocks: Blocks, may_read: Callable[[PeerId], bool]) -> None:
        self._node = node
        self._blocks = blocks
        self._may_read = may_read
        self._clients: dict[PeerId, _Client] = {}
        self._send, self._new = trio.open_memory_channel[_Client](CLIENTS_MAX)

    def heed(self, link: Link, wants: Sequence[Want], replaces: bool) -> None:
        """Takes note of what a peer wants; it is answered in its turn."""
        client = self._clients.get(link.peer)
        if client is None:
            if len(self._clients) >= CLIENTS_MAX:
                self._node.tally.dropped["too many want blocks"] += 1
                return
            client = self._clients[link.peer] = _Client(link)
            self._send.send_nowait(client)
        if client.link.connection.is_closed:
            client.link, client.stream = link, None
        if forgotten := client.ledger.heed(wants, replaces):
            self._node.tally.dropped["too many blocks wanted"] += forgotten
        client.news.set()

    async def run(self) -> None:
        """Serves until cancelled."""
        async with trio.open_nursery() as nursery:
            async for client in self._new:
                nursery.start_soon(self._serve, client)

    async def _serve(self, client: _Client) -> None:
        peer = client.link.peer
        with ExitStack() as stay:
            if self._may_read(peer) and not self._node.is_member(peer):
                stay.enter_context(self._node.neighbours.kept(peer, "reads blobs"))
            try:
                await self._answer_all(client)
            except StreamBroken as error:
                log.debug("sending blocks failed", peer=peer, reason=str(error))
                await abandon(client.stream)
            else:
                if client.stream is not None:
                    await finish(client.stream)

    async def _answer_all(self, client: _Client) -> None:
        """Answers until the peer has wanted nothing for a while."""
        try:
            while True:
                with trio.move_on_after(LINGER_S) as patience:
                    await client.news.wait()
                if patience.cancelled_caught:
                    return
                client.news = trio.Event()
                while client.ledger:
                    if answer := await self._answer(client):
                        await self._write(client, answer)
        finally:
            del self._clients[client.link.peer]

    async def _answer(self, client: _Client) -> bytes:
        """The next message; empty if there is nothing to say."""
        blocks, size = list[tuple[bytes, bytes]](), 0
        present, absent = list[bytes](), list[bytes]()
        while size < ANSWER_BYTES and len(blocks) + len(present) + len(absent) < ANSWERS_MAX:
            if (want := client.ledger.next()) is None:
                break
            found = await self._find(client.link.peer, want)
            if isinstance(found, bytes):
                blocks.append((want.cid, found))
                size += len(found)
            elif found:
                present.append(want.cid)
            elif want.or_told:
                absent.append(want.cid)
        return encode_answers(blocks, present, absent) if blocks or present or absent else b""

    async def _find(self, peer: PeerId, want: Want) -> bytes | bool:
        """The block, or whether it is here if that is the question."""
        if not self._may_read(peer):
            return False
        try:
            digest = digest_untrusted(want.cid)
        except BadMessage:  # a block of another kind, which others may have
            return False
        if want.cid == EMPTY_BLOCK:
            return want.kind == "have" or b""
        if want.kind == "have":
            return await self._blocks.has(digest)
        data = await self._blocks.read(digest)
        return False if data is None else data

    async def _write(self, client: _Client, message: bytes) -> None:
        """Writes on the stream that stands, or on a new one if the peer has come back on another connection."""
        settings = self._node.settings
        while True:
            tried = client.link
            try:
                if client.stream is None:
                    client.stream = await open_stream(tried.connection, PROTOCOL, settings.stream_open_timeout_s)
                await write_message(client.stream, message, settings.write_timeout_s)
            except StreamBroken:
                if client.link is tried:
                    raise
            else:
                return
