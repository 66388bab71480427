"""Blobs for people: any file in by its bytes, and out by its CID, wherever it is."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from typing import Final, Protocol

import libipld
import trio

from coterie.peer.copies import bytes_of_blob
from coterie.peer.serving import read_blob
from coterie.ports.blobs import Blobs
from coterie.ports.network import Download, Exchange, Network, Unreachable
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, NotFound, TryLater, UserError
from coterie_protocols.formats.protobuf import DAG_PB_PREFIX, RAW_PREFIX
from coterie_protocols.formats.unixfs import naming_like
from coterie_protocols.identity import PeerId

SEARCH_S_MAX: Final = 60.0
"""The time in which members are asked, one after the other."""
_SCHEMES: Final = ("ipfs://", "/ipfs/")
_RAW, _DAG_PB, _DAG_CBOR = 0x55, 0x70, 0x71
_SHA_256: Final = 0x12


class WritableBlobs(Blobs, Protocol):
    """Blobs that can also be made of what arrives."""

    async def add(self, chunks: AsyncIterator[bytes]) -> Cid:
        """Stores what arrives and names it. Raises BadMessage if it is too large."""
        ...

    def give(self, cids: Iterable[Cid]) -> None:
        """Notes that the owner of this machine handed these blobs over."""
        ...

    def given(self) -> frozenset[Cid]:
        """The blobs that the owner of this machine handed over."""
        ...

    def take_back(self, cid: Cid) -> None:
        """Removes a blob that the owner handed over."""
        ...


class SharedBlobs:
    """Finds blobs here, then at the members, then at the owner's IPFS nodes.

    What others have passes through, and is not kept here.
    """

    def __init__(
        self,
        blobs: WritableBlobs,
        network: Network,
        members: Callable[[], Sequence[PeerId]],
        exchange: Exchange,
        own_nodes: Callable[[], Sequence[PeerId]],
    ) -> None:
        """`own_nodes` are the IPFS nodes that may know what we look for. Strangers are never asked."""
        self._blobs = blobs
        self._network = network
        self._members = members
        self._exchange = exchange
        self._own_nodes = own_nodes

    async def add(self, chunks: AsyncIterator[bytes]) -> tuple[Cid, int]:
        """Keeps a file durably; returns its name and its size. Raises UserError."""
        try:
            cid = await self._blobs.add(chunks)
        except BadMessage as error:
            raise UserError(str(error), "raise blob_bytes_max on every peer that is to have it") from None
        self._blobs.give([cid])
        return cid, self._blobs.size(cid)

    async def remove(self, text: str) -> tuple[Cid, int]:
        """Removes a file that `add` kept; returns its name and its size. Raises NotFound, UserError."""
        cid = cid_of_user(text)
        if cid not in self._blobs.given():
            raise NotFound(
                f"{cid} was not put here by `coterie blob put`", "files of runs go by themselves: coterie disk"
            )
        size = self._blobs.size(cid)
        await trio.to_thread.run_sync(self._blobs.take_back, cid)
        return cid, size

    @asynccontextmanager
    async def get(self, text: str, source: str | None) -> AsyncGenerator[Download]:
        """The file that the CID `text` names. Raises UserError; while iterating Unreachable or BadMessage.

        `source` is an IPFS node, as `coterie.ports.network.Exchange` has it; then nobody else is asked.
        """
        cid = cid_of_user(text)
        async with AsyncExitStack() as opened:
            if self._blobs.has(cid):
                yield Download(self._blobs.size(cid), read_blob(self._blobs, cid, 0))
            elif source is not None:
                yield await self._of_node(cid, source, opened)
            else:
                yield await self._of_member(cid, opened) or await self._of_own_node(cid, opened)

    async def _of_member(self, cid: Cid, opened: AsyncExitStack) -> Download | None:
        """Downloads it from the first that has it: others say so at once. In a large coterie some must be dialled."""
        connected = self._network.connected()
        until = trio.current_time() + SEARCH_S_MAX
        for peer in sorted(self._members(), key=lambda member: member not in connected):
            if peer == self._network.peer_id:
                continue
            if trio.current_time() > until:
                break
            async with AsyncExitStack() as asking:
                try:
                    chunks = await asking.enter_async_context(aclosing(bytes_of_blob(self._network, peer, cid)))
                    first = await anext(chunks, b"")
                except Unreachable:
                    continue
                opened.push_async_exit(asking.pop_all())
                return Download(None, _checked(cid, first, chunks))
        return None

    async def _of_own_node(self, cid: Cid, opened: AsyncExitStack) -> Download:
        for node in self._own_nodes():
            try:
                return await self._of_node(cid, node, opened)
            except TryLater:
                continue
        raise NotFound(f"nobody in reach has the blob {cid}", "name an IPFS node that has it with --from")

    async def _of_node(self, cid: Cid, source: str, opened: AsyncExitStack) -> Download:
        try:
            return await opened.enter_async_context(self._exchange.download(cid, source))
        except Unreachable as error:
            hint = (
                "see whether that node runs, has it, and is at an address like /ip4/192.0.2.7/tcp/4001/p2p/12D3KooW..."
            )
            raise TryLater(f"the blob can't be fetched: {error}", hint) from None
        except BadMessage as error:
            raise UserError(f"{cid} is no file that could be read: {error}") from None


async def _checked(cid: Cid, first: bytes, rest: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Passes all chunks on, but no end to them if they are not what `cid` names. Raises BadMessage."""
    naming = naming_like(cid)
    naming.update(first)
    yield first
    async for chunk in rest:
        naming.update(chunk)
        yield chunk
    if naming.cid() != cid:
        raise BadMessage(f"a member has sent other bytes than those of {cid}")


def cid_of_user(text: str) -> Cid:
    """The CID of a file in whatever way it is written, as blobs are named here. Raises UserError."""
    for scheme in _SCHEMES:
        text = text.removeprefix(scheme)
    try:
        decoded = libipld.decode_cid(text)
    except (ValueError, TypeError):
        hint = "one looks like bafkrei… or bafybei…; see: coterie workflow artifacts"
        raise UserError(f"{text!r} is no CID", hint) from None
    codec, hashed = int(decoded["codec"]), decoded["hash"]
    if codec == _DAG_CBOR:
        raise UserError(f"{text} names an event or other data, not a file", "see: coterie clock")
    if codec not in (_RAW, _DAG_PB) or (hashed["code"], hashed["size"]) != (_SHA_256, 32):
        raise UserError(f"{text} names no file by SHA-256, and nothing else can be fetched")
    digest: bytes = hashed["digest"]
    return Cid(libipld.encode_cid((RAW_PREFIX if codec == _RAW else DAG_PB_PREFIX) + digest))
