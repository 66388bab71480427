"""Tests for Bitswap between real hosts. See `tests/interop` for tests against Kubo."""

import hashlib
import os
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import pytest
import trio

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import DEADLINE_S, poll_until
from coterie.node.network.bitswap.exchange import UNTRUSTED_MESSAGE_BYTES_MAX
from coterie.node.network.bitswap.messages import (
    MESSAGE_BYTES_MAX,
    PROTOCOL,
    WANTS_MAX,
    BitswapMessage,
    BlockReader,
    Want,
    decode_message_untrusted,
    encode_responses,
    encode_wants,
    write_message,
)
from coterie.node.network.bitswap.server import LEDGER_MAX
from coterie.node.network.settings import ANYONE
from coterie.node.network.transport.connection import get_transport
from coterie.node.ports.network import Unreachable
from coterie_protocols.encoding import Cid, blob_cid_from_digest, encode_link
from coterie_protocols.errors import UserError
from coterie_protocols.formats.protobuf import RAW_PREFIX, DagLink, encode_varint, prefix_with_length
from coterie_protocols.formats.unixfs import LEAF_BYTES, FileTree, compute_file_cid
from coterie_protocols.stimuli import PeerDisconnected

if TYPE_CHECKING:
    from libp2p.abc import INetStream
    from libp2p.network.connection.swarm_connection import SwarmConn

pytestmark = pytest.mark.libp2p


class MemoryBlocks:
    """An in-memory implementation of `Blocks`."""

    def __init__(self, *files: bytes) -> None:
        self.blocks: dict[bytes, bytes] = {}
        self.read_count = 0
        for data in files:
            tree = FileTree(self.blocks.__setitem__)
            for offset in range(0, len(data) or 1, LEAF_BYTES):
                leaf = data[offset : offset + LEAF_BYTES]
                digest = hashlib.sha256(leaf).digest()
                self.blocks[digest] = leaf
                tree.add(DagLink(RAW_PREFIX + digest, len(leaf), len(leaf)))
            tree.finish()

    async def has(self, digest: bytes) -> bool:
        return digest in self.blocks

    async def read(self, digest: bytes) -> bytes | None:
        self.read_count += 1
        return self.blocks.get(digest)


async def download(node: Libp2pNode, source: str, cid: Cid) -> bytes:
    with trio.fail_after(DEADLINE_S):
        async with node.libp2p.exchange.download(cid, source) as file:
            data = b"".join([chunk async for chunk in file.chunks])
    assert len(data) == file.size_bytes
    return data


@pytest.mark.slow
async def test_downloads_a_file_from_a_peer() -> None:
    large = os.urandom(40 * LEAF_BYTES + 5)
    async with open_libp2p_node(1, blocks=MemoryBlocks(large, b"tiny")) as a, open_libp2p_node(2) as b:
        await connect(a, b)
        assert await download(b, a.peer, compute_file_cid(large)) == large
        assert await download(b, f"{a.network.addresses()[0]}/p2p/{a.peer}", compute_file_cid(b"tiny")) == b"tiny"
        with pytest.raises(Unreachable, match="does not have the file"):
            await download(b, a.peer, compute_file_cid(b"other"))


async def test_download_fails_if_a_block_is_missing() -> None:
    large = os.urandom(3 * LEAF_BYTES)
    blocks = MemoryBlocks(large)
    del blocks.blocks[hashlib.sha256(large[-LEAF_BYTES:]).digest()]
    async with open_libp2p_node(1, blocks=blocks) as a, open_libp2p_node(2) as b:
        await connect(a, b)
        with pytest.raises(Unreachable, match="does not have the file"):
            await download(b, a.peer, compute_file_cid(large))


async def test_a_member_that_may_not_read_every_file_gets_no_blocks() -> None:
    blocks = MemoryBlocks(b"private")
    async with open_libp2p_node(1, blocks=blocks, may_read_all=lambda _: False) as a, open_libp2p_node(2) as b:
        await connect(a, b)
        with pytest.raises(Unreachable, match="does not have the file"):
            await download(b, a.peer, compute_file_cid(b"private"))
        assert not blocks.read_count


@pytest.mark.parametrize(("readers", "may"), [((), False), (("12D3KooWother",), False), ((ANYONE,), True)])
async def test_unauthorized_peer_cannot_distinguish_private_from_missing_blobs(
    readers: tuple[str, ...], may: bool
) -> None:
    blocks = MemoryBlocks(b"private")
    settings = replace(SETTINGS, blob_readers=frozenset(readers))
    async with open_libp2p_node(1, settings, blocks=blocks) as a, open_libp2p_node(2) as non_member:
        a.non_members.add(non_member.peer)
        address = f"{a.network.addresses()[0]}/p2p/{a.peer}"
        if may:
            assert await download(non_member, address, compute_file_cid(b"private")) == b"private"
        else:
            for data in (b"private", b"nothing real"):
                with pytest.raises(Unreachable, match="does not have the file"):
                    await download(non_member, address, compute_file_cid(data))
            assert not blocks.read_count


@pytest.mark.slow
async def test_configured_reader_stays_connected() -> None:
    settings = replace(SETTINGS, blob_readers=frozenset({"reader"}), untrusted_s_max=0.2)
    async with open_libp2p_node(2) as reader, open_libp2p_node(3) as non_member:
        settings = replace(settings, blob_readers=frozenset({reader.peer}))
        async with open_libp2p_node(1, settings, blocks=MemoryBlocks(b"x")) as a:
            a.non_members |= {reader.peer, non_member.peer}
            await connect(reader, a)
            non_member.network.keep_connected(a.peer, a.network.addresses())
            # Its timeout started after the reader's.
            await a.wait_until(lambda: PeerDisconnected(non_member.peer) in a.stimuli)
            assert await download(reader, a.peer, compute_file_cid(b"x")) == b"x"


async def test_unreachable_or_invalid_sources_raise() -> None:
    async with open_libp2p_node(1) as a:
        unknown_peer = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
        for source, error in (
            (unknown_peer, Unreachable),
            (f"/ip4/127.0.0.1/tcp/1/p2p/{unknown_peer}", Unreachable),
            ("/ip4/127.0.0.1/tcp/1", UserError),
            ("/nonsense", UserError),
        ):
            with pytest.raises(error):
                await download(a, source, compute_file_cid(b""))


@pytest.mark.slow
async def test_invalid_messages_and_unsolicited_blocks_do_not_affect_other_peers() -> None:
    async with (
        open_libp2p_node(1, blocks=MemoryBlocks(b"x")) as a,
        open_libp2p_node(2) as member,
        open_hostile_peer(3) as hostile,
    ):
        await connect(a, member)
        await hostile.dial(a)
        unsolicited = encode_responses([(encode_link(blob_cid_from_digest(bytes(32))), b"unasked")], [], [])
        await hostile.send_raw(a, PROTOCOL, bytes([len(unsolicited)]) + unsolicited)
        await poll_until(lambda: a.libp2p.counters().dropped.get("blocks not wanted") == 1)
        for payload in (b"\xff" * 20, b"\x03abc", encode_varint(MESSAGE_BYTES_MAX + 1)):
            await hostile.send_raw(a, PROTOCOL, payload)
        await poll_until(lambda: a.libp2p.counters().dropped.get("broken bitswap message") == 3)
        flood = encode_wants([Want(RAW_PREFIX + number.to_bytes(32, "big")) for number in range(3000)])
        await hostile.send_raw(a, PROTOCOL, prefix_with_length(flood))
        await poll_until(lambda: bool(a.libp2p.counters().dropped.get("too many blocks wanted")))
        assert await download(member, a.peer, compute_file_cid(b"x")) == b"x"


class FakeIpfsNode:
    """A fake IPFS node that records the Bitswap messages that it receives.

    Like Kubo 0.36 and later, it sends want-have only to peers that have sent it a block or a HAVE. (Kubo also queries
    peers on its local network and configured peers.)
    """

    def __init__(self, peer: HostilePeer) -> None:
        self.peer = peer
        self.messages = list[BitswapMessage]()
        peer.host.set_stream_handler(cast(Any, PROTOCOL), self._receive)

    async def _receive(self, stream: "INetStream") -> None:
        reader = BlockReader(stream, lambda: MESSAGE_BYTES_MAX, DEADLINE_S)
        while (data := await reader.read_frame()) is not None:
            self.messages.append(decode_message_untrusted(data))

    def blocks(self) -> list[bytes]:
        """Return the blocks received so far."""
        return [block for message in self.messages for block in message.blocks]

    async def send_wants(self, connection: "SwarmConn", *wants: Want) -> None:
        await write_message(await self.peer.open(connection, PROTOCOL), encode_wants(wants), DEADLINE_S)

    async def get(self, connection: "SwarmConn", data: bytes) -> None:
        """Wait for a block or HAVE from the peer, then fetch a small file over `connection`."""
        cid = encode_link(compute_file_cid(data))
        await poll_until(lambda: any(message.blocks or message.present for message in self.messages))
        await self.send_wants(connection, Want(cid, "have"))
        await poll_until(lambda: any(cid in message.present for message in self.messages))
        await self.send_wants(connection, Want(cid))
        await poll_until(lambda: data in self.blocks())


async def test_reconnecting_peer_is_served_on_the_new_connection() -> None:
    async with open_libp2p_node(1, blocks=MemoryBlocks(b"a", b"b")) as a, open_hostile_peer(2) as visitor:
        node = FakeIpfsNode(visitor)
        for data in (b"a", b"b"):
            connection = await visitor.dial(a)
            await node.send_wants(connection, Want(encode_link(compute_file_cid(data))))
            await poll_until(lambda: data in node.blocks())  # noqa: B023 - called only in this iteration
            get_transport(connection.muxed_conn).abort()
            await poll_until(lambda: visitor.peer not in a.network.connected())
        assert node.blocks() == [b"a", b"b"]


@pytest.mark.slow
async def test_configured_reader_receives_a_have_on_every_connection() -> None:
    async with open_hostile_peer(2) as visitor, open_hostile_peer(3) as non_member:
        readers = replace(SETTINGS, blob_readers=frozenset({visitor.peer, ANYONE}))
        async with open_libp2p_node(1, readers, blocks=MemoryBlocks(b"private")) as a:
            a.non_members |= {visitor.peer, non_member.peer}
            non_member_node = FakeIpfsNode(non_member)
            await non_member.dial(a)
            for _ in range(2):
                node = FakeIpfsNode(visitor)
                connection = await visitor.dial(a)
                await node.get(connection, b"private")
                (empty,) = node.messages[0].present
                await node.send_wants(connection, Want(empty))
                await poll_until(lambda: b"" in node.blocks())  # noqa: B023 - as above
                get_transport(connection.muxed_conn).abort()
                await poll_until(lambda: visitor.peer not in a.network.connected())
            assert non_member_node.messages == []


@pytest.mark.slow
async def test_long_wantlists_are_truncated() -> None:
    """Kubo sends wantlists of up to 2 MiB."""
    wants = [Want(RAW_PREFIX + number.to_bytes(32, "big"), "have", send_dont_have=False) for number in range(45_000)]
    flood = encode_wants([Want(encode_link(compute_file_cid(b"x"))), *wants])
    assert len(flood) > 2 * 1024**2 > UNTRUSTED_MESSAGE_BYTES_MAX
    async with (
        open_libp2p_node(1, blocks=MemoryBlocks(b"x")) as a,
        open_hostile_peer(2) as member,
        open_hostile_peer(3) as non_member,
    ):
        a.non_members.add(non_member.peer)
        for visitor in (member, non_member):
            node = FakeIpfsNode(visitor)
            stream = await visitor.open(await visitor.dial(a), PROTOCOL)
            await write_message(stream, flood, DEADLINE_S)
            if visitor is member:
                await poll_until(lambda: bool(node.blocks()))  # noqa: B023 - a full ledger drops further wants
            await write_message(stream, encode_wants([Want(RAW_PREFIX + b"?" * 32)]), DEADLINE_S)
            await poll_until(lambda: any(RAW_PREFIX + b"?" * 32 in reply.absent for reply in node.messages))  # noqa: B023 - as above
            assert node.blocks() == ([b"x"] if visitor is member else [])
        dropped = a.libp2p.counters().dropped
        assert dropped["too many blocks wanted"] == WANTS_MAX - LEDGER_MAX
        assert "broken bitswap message" not in dropped


async def test_abandoned_download_cancels_its_wants() -> None:
    """Without the cancellation, the peer would still send every requested block."""
    large, withheld = os.urandom(3 * LEAF_BYTES), list[Want]()
    blocks = MemoryBlocks(large).blocks

    async with open_libp2p_node(1) as a, open_hostile_peer(2) as visitor:

        async def answer(stream: "INetStream") -> None:
            """Serve the root block and withhold the rest."""
            reader = BlockReader(stream, lambda: MESSAGE_BYTES_MAX, DEADLINE_S)
            while (data := await reader.read_frame()) is not None:
                wants = decode_message_untrusted(data).wants
                if withheld or wants[0].cid != encode_link(compute_file_cid(large)):
                    withheld.extend(wants)
                    continue
                response_stream = await visitor.open(connection, PROTOCOL)
                await write_message(
                    response_stream, encode_responses([(wants[0].cid, blocks[wants[0].cid[-32:]])], [], []), 5.0
                )

        visitor.host.set_stream_handler(cast(Any, PROTOCOL), answer)
        connection = await visitor.dial(a)
        await poll_until(lambda: visitor.peer in a.network.connected())
        async with a.libp2p.exchange.download(compute_file_cid(large), visitor.peer) as file:
            with trio.move_on_after(DEADLINE_S) as reading:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(anext, aiter(file.chunks))
                    await poll_until(lambda: len(withheld) == 3)
                    reading.cancel()
        await poll_until(lambda: len(withheld) == 6)
        assert [want.kind for want in withheld] == ["block"] * 3 + ["cancel"] * 3
        assert len({want.cid for want in withheld}) == 3
