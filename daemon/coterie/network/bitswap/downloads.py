"""Fetches files from IPFS nodes, block by block, several blocks ahead."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

import libipld
import trio

from coterie.network.addresses import dialable_untrusted
from coterie.network.bitswap.file_walk import FileWalk, NoFile
from coterie.network.bitswap.messages import PROTOCOL, BitswapMessage, Want, encode_wants, write_message
from coterie.network.messaging.framing import StreamBroken, finish, open_stream
from coterie.network.node import Node
from coterie.ports.network import Download, Unreachable
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.formats.protobuf import DagNode as FileNode
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

METHOD: Final = "blob"
"""The reason for these dials in the history of dials."""
SOURCES_MAX: Final = 64
CALL_OFF_S_MAX: Final = 1.0
ENTRIES_SHOWN: Final = 5


class _Fetch:
    """A file on its way from a peer."""

    def __init__(self, root: bytes, peer: PeerId) -> None:
        self.walk = FileWalk(root)
        self.peer = peer
        self.news = trio.Event()
        self.failure: Exception | None = None

    def take(self, message: BitswapMessage) -> int:
        """Takes what was asked for out of a message; returns how many blocks that were."""
        taken = 0
        try:
            for block in message.blocks:
                taken += self.walk.take(block)
        except (NoFile, BadMessage) as error:
            self.failure = error
        if any(map(self.walk.wants, message.absent)):
            self.failure = Unreachable(f"{self.peer} does not have it")
        self.news.set()
        return taken


class Downloads:
    """The files that are on their way to us."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._fetches: dict[PeerId, list[_Fetch]] = {}
        self._sources = BoundedCache[PeerId, None](SOURCES_MAX)

    def expects_blocks(self, peer: PeerId) -> bool:
        """Did we ask this peer for blocks? Some may still come after we have lost interest."""
        return peer in self._sources

    def take(self, peer: PeerId, message: BitswapMessage) -> None:
        """Hands blocks to whoever waits for them."""
        taken = sum(fetch.take(message) for fetch in self._fetches.get(peer, ()))
        if taken < len(message.blocks):
            self._node.tally.dropped["blocks not wanted"] += len(message.blocks) - taken

    def note_progress(self, peer: PeerId) -> None:
        """Something comes from this peer: whoever waits for a block may go on waiting."""
        for fetch in self._fetches.get(peer, ()):
            fetch.news.set()

    async def connect(self, address: str) -> PeerId:
        """The peer at a multiaddr that ends in /p2p/ and its id, or a connected one by its id alone.

        Raises Unreachable, and UserError for what is neither.
        """
        *where, peer = address.split("/p2p/")
        if self._node.connections.contact(PeerId(peer)):
            return PeerId(peer)
        if not where and "/" not in address:
            raise Unreachable(f"{peer} is not connected")
        dialable = dialable_untrusted(address, PeerId(peer)) if where else None
        if dialable is None:
            raise UserError(f"{address} can't be dialled", "write it like /ip4/192.0.2.7/tcp/4001/p2p/12D3KooW…")
        if not await self._node.dialler.dial(PeerId(peer), [dialable], METHOD):
            raise Unreachable(f"nobody answers at {address}, or it is another peer")
        return PeerId(peer)

    @asynccontextmanager
    async def file(self, root: bytes, peer: PeerId) -> AsyncGenerator[Download]:
        """A file of `peer`, once its first block has come; raises what `Exchange` says."""
        fetch = _Fetch(root, peer)
        self._sources.put(peer, None)
        self._fetches.setdefault(peer, []).append(fetch)
        stream: INetStream | None = None
        try:
            with self._node.neighbours.kept(peer, "gives blobs"):
                stream = await self._open(peer)
                await self._advance(fetch, stream, lambda: fetch.walk.size_bytes is not None)
                assert fetch.walk.size_bytes is not None
                yield Download(fetch.walk.size_bytes, self._chunks(fetch, stream))
        finally:
            self._fetches[peer].remove(fetch)
            if not self._fetches[peer]:
                del self._fetches[peer]
            if stream is not None:
                with trio.CancelScope(shield=True):
                    await self._call_off(fetch, stream)
                    await finish(stream)

    async def _call_off(self, fetch: _Fetch, stream: "INetStream") -> None:
        """Tells the peer what is no longer wanted, or it would send all that was asked for."""
        others = self._fetches.get(fetch.peer, ())
        unwanted = [cid for cid in fetch.walk.missing() if not any(other.walk.wants(cid) for other in others)]
        if unwanted:
            cancels = encode_wants(Want(cid, "cancel", or_told=False) for cid in unwanted)
            with suppress(StreamBroken):
                await write_message(stream, cancels, CALL_OFF_S_MAX)

    async def _chunks(self, fetch: _Fetch, stream: "INetStream") -> AsyncIterator[bytes]:
        while not fetch.walk.done:
            for data in fetch.walk.ready():
                yield data
            await self._advance(fetch, stream, lambda: fetch.walk.done or fetch.walk.is_ready)

    async def _advance(self, fetch: _Fetch, stream: "INetStream", reached: Callable[[], bool]) -> None:
        """Asks for what can be asked for, and waits until that is `reached`."""
        while True:
            if fetch.failure:
                raise _told(fetch.failure)
            if wanted := fetch.walk.ask():
                await self._ask(stream, wanted)
            if reached():
                return
            fetch.news = trio.Event()
            with trio.move_on_after(self._node.settings.fetch_idle_timeout_s) as patience:
                await fetch.news.wait()
            if patience.cancelled_caught:
                raise Unreachable(f"{fetch.peer} fell silent")

    async def _ask(self, stream: "INetStream", wanted: Sequence[bytes]) -> None:
        try:
            await write_message(stream, encode_wants(map(Want, wanted)), self._node.settings.write_timeout_s)
        except StreamBroken as error:
            raise Unreachable(str(error)) from error

    async def _open(self, peer: PeerId) -> "INetStream":
        contact = self._node.connections.contact(peer)
        if contact is None:
            raise Unreachable(f"{peer} is not connected")
        try:
            link = contact.best_links()[0]
            return await open_stream(link.connection, PROTOCOL, self._node.settings.stream_open_timeout_s)
        except StreamBroken as error:
            raise Unreachable(f"{peer} does not speak bitswap: {error}") from error


def _told(failure: Exception) -> Exception:
    """Puts an error into words for the user."""
    if not isinstance(failure, NoFile):
        return failure
    return UserError(f"that CID names a {failure.node.kind}, not a file", _entries(failure.node))


def _entries(node: FileNode) -> str:
    """The first files of a directory, each with the CID by which it can be had."""
    named = [f"{link.name} is {libipld.encode_cid(link.cid)}" for link in node.links if link.name][:ENTRIES_SHOWN]
    return f"get its files one by one: {'; '.join(named)}" if named else "get a file by its own CID"
