"""User-managed blobs: stores any file, and retrieves a file by CID from wherever it is available."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from typing import Final, Protocol

import libipld
import trio

from coterie.node.ports.blobs import Blobs
from coterie.node.ports.network import Download, FileDownloader, Network, Unreachable
from coterie.node.transfer.blob_download import BlobDownload
from coterie.node.transfer.fetch_server import read_blob
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound, TryLater, UserError
from coterie_protocols.formats.protobuf import DAG_PB_PREFIX, RAW_PREFIX
from coterie_protocols.formats.unixfs import create_hasher_for
from coterie_protocols.identity import PeerId

SEARCH_S_MAX: Final = 60.0
"""The total time limit for querying members, which are queried one at a time."""
_SCHEMES: Final = ("ipfs://", "/ipfs/")
_RAW, _DAG_PB, _DAG_CBOR = 0x55, 0x70, 0x71
_SHA_256: Final = 0x12


class WritableBlobs(Blobs, Protocol):
    """A blob store that also accepts uploads."""

    async def add(self, chunks: AsyncIterator[bytes]) -> Cid:
        """Store a stream and return its CID. Raise BadMessage if it is too large."""
        ...

    def pin(self, cids: Iterable[Cid]) -> None:
        """Mark blobs as added by the owner of this machine, which exempts them from retention."""
        ...

    def get_pinned(self) -> frozenset[Cid]:
        """Return the blobs that the owner of this machine added."""
        ...

    def unpin_and_remove(self, cid: Cid) -> None:
        """Delete a blob that the owner added."""
        ...


class SharedBlobs:
    """Looks for blobs locally, then on other members, then on the owner's IPFS nodes.

    Blobs from other machines are streamed through and are not stored locally.
    """

    def __init__(
        self,
        blobs: WritableBlobs,
        network: Network,
        members: Callable[[], Sequence[PeerId]],
        exchange: FileDownloader,
        trusted_nodes: Callable[[], Sequence[PeerId]],
    ) -> None:
        """`trusted_nodes` returns the IPFS nodes that may see our requests. Other non-members are never queried."""
        self._blobs = blobs
        self._network = network
        self._members = members
        self._exchange = exchange
        self._trusted_nodes = trusted_nodes

    async def add(self, chunks: AsyncIterator[bytes]) -> tuple[Cid, int]:
        """Store a file durably, and return its CID and size. May raise UserError."""
        try:
            cid = await self._blobs.add(chunks)
        except BadMessage as error:
            raise UserError(str(error), "increase blob_bytes_max on every machine that should store the file") from None
        self._blobs.pin([cid])
        return cid, self._blobs.get_size(cid)

    async def find(self, text: str) -> tuple[Cid, int]:
        """Return the CID and size of an intact local blob, and delay its eviction. May raise NotFound or UserError."""
        cid = parse_user_cid(text)
        if not (self._blobs.touch(cid) and await self._blobs.verify(cid)):
            raise NotFound(f"{cid} is not on this machine", "upload it")
        return cid, self._blobs.get_size(cid)

    async def remove(self, text: str) -> tuple[Cid, int]:
        """Delete a file that `add` stored, and return its CID and size. May raise NotFound or UserError."""
        cid = parse_user_cid(text)
        if cid not in self._blobs.get_pinned():
            raise NotFound(
                f"{cid} was not added to this machine with `coterie blob put`",
                "the files of runs expire automatically; see: coterie disk",
            )
        size = self._blobs.get_size(cid)
        await trio.to_thread.run_sync(self._blobs.unpin_and_remove, cid)
        return cid, size

    @asynccontextmanager
    async def get(self, text: str, source: str | None) -> AsyncGenerator[Download]:
        """Open the file with the CID `text`. May raise UserError; reading it may raise Unreachable or BadMessage.

        `source` is an IPFS node in the format of `FileDownloader`. If it is given, no other peer
        is queried.
        """
        cid = parse_user_cid(text)
        async with AsyncExitStack() as exit_stack:
            if await self._blobs.verify(cid):
                yield Download(self._blobs.get_size(cid), read_blob(self._blobs, cid, 0))
            elif source is not None:
                yield await self._download_from_node(cid, source, exit_stack)
            else:
                yield await self._download_from_member(cid, exit_stack) or await self._download_from_trusted_node(
                    cid, exit_stack
                )

    async def _download_from_member(self, cid: Cid, exit_stack: AsyncExitStack) -> Download | None:
        """Download from the first member that has the blob, and continue from another if that one fails.

        Members that lack the blob respond immediately. Connected members are tried first, because in a large coterie
        the other members must be dialed.
        """
        connected = self._network.connected()
        peers = [peer for peer in self._members() if peer != self._network.peer_id]
        peers.sort(key=lambda peer: peer not in connected)
        stream = BlobDownload(self._network, cid).stream(peers, trio.current_time() + SEARCH_S_MAX)
        chunks = await exit_stack.enter_async_context(aclosing(stream))
        try:
            first = await anext(chunks, b"")
        except Unreachable:
            return None
        return Download(None, _verify_stream(cid, first, chunks))

    async def _download_from_trusted_node(self, cid: Cid, exit_stack: AsyncExitStack) -> Download:
        for node in self._trusted_nodes():
            try:
                return await self._download_from_node(cid, node, exit_stack)
            except TryLater:
                continue
        raise NotFound(f"no reachable machine has the blob {cid}", "use --from to specify an IPFS node that has it")

    async def _download_from_node(self, cid: Cid, source: str, exit_stack: AsyncExitStack) -> Download:
        try:
            return await exit_stack.enter_async_context(self._exchange.download(cid, source))
        except Unreachable as error:
            hint = (
                "check that the node is running and has the blob; addresses look like "
                "/ip4/192.0.2.7/tcp/4001/p2p/12D3KooW..."
            )
            raise TryLater(f"cannot fetch the blob: {error}", hint) from None
        except BadMessage as error:
            raise UserError(f"{cid} is not a readable file: {error}") from None


async def _verify_stream(cid: Cid, first: bytes, remaining_chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield all chunks, then raise BadMessage if their hash does not match `cid`."""
    hasher = create_hasher_for(cid)
    hasher.update(first)
    yield first
    async for chunk in remaining_chunks:
        hasher.update(chunk)
        yield chunk
    if hasher.cid() != cid:
        raise BadMessage(f"a machine sent data that does not match {cid}")


def parse_user_cid(text: str) -> Cid:
    """Parse a file CID in any common notation into the blob store's canonical form. May raise UserError."""
    for scheme in _SCHEMES:
        text = text.removeprefix(scheme)
    try:
        decoded = libipld.decode_cid(text)
    except (ValueError, TypeError):
        hint = "a CID looks like bafkrei… or bafybei…; see: coterie artifacts"
        raise UserError(f"{text!r} is not a valid CID", hint) from None
    codec, multihash = int(decoded["codec"]), decoded["hash"]
    if codec == _DAG_CBOR:
        raise UserError(f"{text} identifies an event or other structured data, not a file", "see: coterie clock")
    if codec not in (_RAW, _DAG_PB) or (multihash["code"], multihash["size"]) != (_SHA_256, 32):
        raise UserError(f"cannot fetch {text}: only file CIDs that use SHA-256 are supported")
    digest: bytes = multihash["digest"]
    return Cid(libipld.encode_cid((RAW_PREFIX if codec == _RAW else DAG_PB_PREFIX) + digest))
