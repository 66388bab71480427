"""The Bitswap component of the network adapter."""

from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager
from typing import TYPE_CHECKING, Final

import trio

from coterie.node.network.bitswap.downloads import Downloads
from coterie.node.network.bitswap.messages import (
    MESSAGE_BYTES_MAX,
    PROTOCOL,
    BitswapMessage,
    BlockReader,
    Want,
    decode_message_untrusted,
)
from coterie.node.network.bitswap.server import EMPTY_BLOCK, BlockServer
from coterie.node.network.connections.links import Link
from coterie.node.network.messaging.framing import close_stream, reset_stream
from coterie.node.network.node import Node
from coterie.node.network.settings import ANYONE
from coterie.node.ports.blobs import Blocks
from coterie.node.ports.network import Download
from coterie_protocols.encoding import Cid
from coterie_protocols.encoding import encode_link as link_of
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

UNTRUSTED_MESSAGE_BYTES_MAX: Final = 256 * 1024
"""The message size limit for untrusted peers. Longer messages are skipped.

A peer is trusted if it may read blobs or if blocks were requested from it.
"""
STREAMS_MAX: Final = 8
"""The maximum number of inbound streams per peer. The Go implementation uses one for wants and one for blocks."""

MESSAGE_PAUSE_S: Final = 0.01
WANT_PAUSE_S: Final = 0.0002
"""The delays for untrusted peers, per message and per want. Each is about 20 times the cost of responding."""


class Bitswap:
    """Serves and downloads blocks. A protocol violation resets the stream; repeated ones close the connection."""

    def __init__(self, node: Node, blocks: Blocks) -> None:
        self._node = node
        self._readers = node.settings.blob_readers
        self._downloads = Downloads(node)
        self._server = BlockServer(node, blocks, self._may_read)
        self._streams = Counter[PeerId]()
        self._throttle_lock = trio.Lock()
        node.register_handler(PROTOCOL, self._handle_stream, "broken bitswap message")
        node.connections.link_watchers.append(self._advertise_to_reader)

    async def run(self) -> None:
        """Run until cancelled. Peers in `blob_readers` may stay connected while idle."""
        with ExitStack() as stack:
            for peer in self._readers - {ANYONE}:
                stack.enter_context(self._node.neighbors.retain(PeerId(peer)))
            await self._server.run()

    def _advertise_to_reader(self, link: Link) -> None:
        """Send an unsolicited HAVE to a peer listed in `blob_readers`.

        Kubo sends wants only to peers that are nearby, are in its configuration, or are known to have had a block.
        """
        if link.peer in self._readers:
            self._server.add_wants(link, (Want(EMPTY_BLOCK, "have"),), replaces=False)

    @asynccontextmanager
    async def download(self, cid: Cid, source: str) -> AsyncGenerator[Download]:
        """Download a file from a peer. See `coterie.node.ports.network.FileDownloader`."""
        async with self._downloads.open_file(link_of(cid), await self._downloads.connect(source)) as download:
            yield download

    def _may_read(self, peer: PeerId) -> bool:
        return self._node.may_read_all(peer) or ANYONE in self._readers or peer in self._readers

    async def _handle_stream(self, link: Link, stream: "INetStream") -> None:
        """Read an inbound stream until it ends."""
        if self._streams[link.peer] >= STREAMS_MAX:
            self._node.counters.dropped["too many bitswap streams"] += 1
            await reset_stream(stream)
            return
        self._streams[link.peer] += 1
        try:
            await self._read_messages(link, stream)
            await close_stream(stream)
        finally:
            self._streams -= Counter([link.peer])
            await reset_stream(stream)

    async def _read_messages(self, link: Link, stream: "INetStream") -> None:
        timeout_s = self._node.settings.write_timeout_s
        reader = BlockReader(
            stream,
            lambda: self._get_message_limit(link.peer),
            timeout_s,
            lambda: self._downloads.record_progress(link.peer),
        )
        while (data := await reader.read_frame()) is not None:
            message = decode_message_untrusted(data)
            if message.blocks or message.present or message.absent:
                self._downloads.receive(link.peer, message)
            if message.wants or message.replaces:
                self._server.add_wants(link, message.wants, message.replaces)
            await self._throttle(link.peer, message)

    async def _throttle(self, peer: PeerId, message: BitswapMessage) -> None:
        """Delay untrusted peers one at a time, which bounds their combined CPU usage."""
        if self._is_trusted(peer):
            await trio.lowlevel.checkpoint()
            return
        async with self._throttle_lock:
            await trio.sleep(MESSAGE_PAUSE_S + len(message.wants) * WANT_PAUSE_S)

    def _get_message_limit(self, peer: PeerId) -> int:
        return MESSAGE_BYTES_MAX if self._is_trusted(peer) else UNTRUSTED_MESSAGE_BYTES_MAX

    def _is_trusted(self, peer: PeerId) -> bool:
        return self._may_read(peer) or self._downloads.expects_blocks(peer)
