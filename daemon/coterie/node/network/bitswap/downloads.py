"""Downloads files from IPFS nodes, requesting several blocks ahead."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import TYPE_CHECKING, Final

import libipld
import trio

from coterie.node.network.addresses import parse_dialable_untrusted
from coterie.node.network.bitswap.file_walk import FileWalk, NotAFileError
from coterie.node.network.bitswap.messages import PROTOCOL, BitswapMessage, Want, encode_wants, write_message
from coterie.node.network.messaging.framing import StreamBroken, close_stream, open_stream
from coterie.node.network.node import Node
from coterie.node.ports.network import Download, Unreachable
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.errors import BadMessage, UserError
from coterie_protocols.formats.protobuf import DagNode as FileNode
from coterie_protocols.identity import PeerId

if TYPE_CHECKING:
    from libp2p.abc import INetStream

METHOD: Final = "blob"
"""The method name recorded for these dials in the dial history."""
SOURCES_MAX: Final = 64
CANCEL_S_MAX: Final = 1.0
ENTRIES_SHOWN: Final = 5


class _FileTransfer:
    """A file download in progress."""

    def __init__(self, root: bytes, peer: PeerId) -> None:
        self.walk = FileWalk(root)
        self.peer = peer
        self.progress = trio.Event()
        self.failure: Exception | None = None

    def receive(self, message: BitswapMessage) -> int:
        """Consume the requested blocks in `message` and return their number."""
        accepted = 0
        try:
            for block in message.blocks:
                accepted += self.walk.add_block(block)
        except (NotAFileError, BadMessage) as error:
            self.failure = error
        if any(map(self.walk.is_wanted, message.absent)):
            self.failure = Unreachable(f"{self.peer} does not have the file")
        self.progress.set()
        return accepted


class Downloads:
    """The set of downloads in progress."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._transfers: dict[PeerId, list[_FileTransfer]] = {}
        self._sources = BoundedCache[PeerId, None](SOURCES_MAX)

    def expects_blocks(self, peer: PeerId) -> bool:
        """Return whether blocks were requested from `peer`. Such blocks may still arrive after a download has ended."""
        return peer in self._sources

    def receive(self, peer: PeerId, message: BitswapMessage) -> None:
        """Pass the blocks in `message` to the downloads that requested them."""
        accepted = sum(transfer.receive(message) for transfer in self._transfers.get(peer, ()))
        if accepted < len(message.blocks):
            self._node.counters.dropped["blocks not wanted"] += len(message.blocks) - accepted

    def record_progress(self, peer: PeerId) -> None:
        """Reset the idle timeout of the downloads from `peer`."""
        for transfer in self._transfers.get(peer, ()):
            transfer.progress.set()

    async def connect(self, address: str) -> PeerId:
        """Connect to a multiaddr that ends in `/p2p/<id>`, or look up a connected peer by its bare ID.

        Raise Unreachable if that fails, and UserError if `address` has neither form.
        """
        *prefix, peer = address.split("/p2p/")
        if self._node.connections.get_session(PeerId(peer)):
            return PeerId(peer)
        if not prefix and "/" not in address:
            raise Unreachable(f"{peer} is not connected")
        dialable = parse_dialable_untrusted(address, PeerId(peer)) if prefix else None
        if dialable is None:
            raise UserError(f"cannot dial {address}", "use the form /ip4/192.0.2.7/tcp/4001/p2p/12D3KooW…")
        if not await self._node.dialer.dial(PeerId(peer), [dialable], METHOD):
            raise Unreachable(f"no response from {address}, or the peer ID does not match")
        return PeerId(peer)

    @asynccontextmanager
    async def open_file(self, root: bytes, peer: PeerId) -> AsyncGenerator[Download]:
        """Yield a download from `peer` once its first block has arrived. See `FileDownloader` for errors."""
        transfer = _FileTransfer(root, peer)
        self._sources.put(peer, None)
        self._transfers.setdefault(peer, []).append(transfer)
        stream: INetStream | None = None
        try:
            with self._node.neighbors.retain(peer):
                stream = await self._open(peer)
                await self._advance(transfer, stream, lambda: transfer.walk.size_bytes is not None)
                assert transfer.walk.size_bytes is not None
                yield Download(transfer.walk.size_bytes, self._iter_chunks(transfer, stream))
        finally:
            self._transfers[peer].remove(transfer)
            if not self._transfers[peer]:
                del self._transfers[peer]
            if stream is not None:
                with trio.CancelScope(shield=True):
                    await self._cancel_wants(transfer, stream)
                    await close_stream(stream)

    async def _cancel_wants(self, transfer: _FileTransfer, stream: "INetStream") -> None:
        """Cancel the outstanding wants so that the peer stops sending those blocks."""
        others = self._transfers.get(transfer.peer, ())
        unwanted = [
            cid for cid in transfer.walk.list_missing() if not any(other.walk.is_wanted(cid) for other in others)
        ]
        if unwanted:
            cancels = encode_wants(Want(cid, "cancel", send_dont_have=False) for cid in unwanted)
            with suppress(StreamBroken):
                await write_message(stream, cancels, CANCEL_S_MAX)

    async def _iter_chunks(self, transfer: _FileTransfer, stream: "INetStream") -> AsyncIterator[bytes]:
        while not transfer.walk.done:
            for data in transfer.walk.drain():
                yield data
            await self._advance(transfer, stream, lambda: transfer.walk.done or transfer.walk.is_ready)

    async def _advance(self, transfer: _FileTransfer, stream: "INetStream", reached: Callable[[], bool]) -> None:
        """Request blocks and wait for them until `reached()` returns True."""
        while True:
            if transfer.failure:
                raise _to_user_error(transfer.failure)
            if cids := transfer.walk.next_requests():
                await self._request_blocks(stream, cids)
            if reached():
                return
            transfer.progress = trio.Event()
            with trio.move_on_after(self._node.settings.fetch_idle_timeout_s) as timeout:
                await transfer.progress.wait()
            if timeout.cancelled_caught:
                raise Unreachable(f"timed out waiting for {transfer.peer}")

    async def _request_blocks(self, stream: "INetStream", cids: Sequence[bytes]) -> None:
        try:
            await write_message(stream, encode_wants(map(Want, cids)), self._node.settings.write_timeout_s)
        except StreamBroken as error:
            raise Unreachable(str(error)) from error

    async def _open(self, peer: PeerId) -> "INetStream":
        session = self._node.connections.get_session(peer)
        if session is None:
            raise Unreachable(f"{peer} is not connected")
        try:
            link = session.rank_links()[0]
            return await open_stream(link.connection, PROTOCOL, self._node.settings.stream_open_timeout_s)
        except StreamBroken as error:
            raise Unreachable(f"{peer} does not support Bitswap: {error}") from error


def _to_user_error(failure: Exception) -> Exception:
    """Convert `NotAFileError` to a UserError. Return other errors unchanged."""
    if not isinstance(failure, NotAFileError):
        return failure
    return UserError(f"the CID refers to a {failure.node.kind}, not a file", _format_directory_hint(failure.node))


def _format_directory_hint(node: FileNode) -> str:
    """Build a hint that lists the first files of a directory with their CIDs."""
    entries = [f"{link.name} is {libipld.encode_cid(link.cid)}" for link in node.links if link.name][:ENTRIES_SHOWN]
    return f"download its files individually: {'; '.join(entries)}" if entries else "use the CID of a file"
