"""Bitswap between real hosts. Kubo itself is asked in `tests/interop`."""

import hashlib
import os
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import pytest
import trio

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, connect, open_libp2p_node
from contracts.network_contract import DEADLINE_S, poll_until
from coterie.network.bitswap.exchange import UNTRUSTED_MESSAGE_BYTES_MAX
from coterie.network.bitswap.messages import (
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
from coterie.network.bitswap.server import LEDGER_MAX
from coterie.network.settings import ANYONE
from coterie.network.transport.connection import get_transport
from coterie.ports.network import Unreachable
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
    """The `Blocks` of files in memory."""

    def __init__(self, *files: bytes) -> None:
        self.blocks: dict[bytes, bytes] = {}
        self.read_out = 0
        for data in files:
            tree = FileTree(self.blocks.__setitem__)
            for at in range(0, len(data) or 1, LEAF_BYTES):
                leaf = data[at : at + LEAF_BYTES]
                digest = hashlib.sha256(leaf).digest()
                self.blocks[digest] = leaf
                tree.add(DagLink(RAW_PREFIX + digest, len(leaf), len(leaf)))
            tree.finish()

    async def has(self, digest: bytes) -> bool:
        """Is it here?"""
        return digest in self.blocks

    async def read(self, digest: bytes) -> bytes | None:
        """The block."""
        self.read_out += 1
        return self.blocks.get(digest)


async def fetched(here: Libp2pNode, there: str, cid: Cid) -> bytes:
    with trio.fail_after(DEADLINE_S):
        async with here.libp2p.exchange.download(cid, there) as file:
            data = b"".join([chunk async for chunk in file.chunks])
    assert len(data) == file.size_bytes
    return data


async def test_a_file_goes_from_peer_to_peer() -> None:
    large = os.urandom(40 * LEAF_BYTES + 5)
    async with open_libp2p_node(1, blocks=MemoryBlocks(large, b"tiny")) as a, open_libp2p_node(2) as b:
        await connect(a, b)
        assert await fetched(b, a.peer, compute_file_cid(large)) == large
        assert await fetched(b, f"{a.network.addresses()[0]}/p2p/{a.peer}", compute_file_cid(b"tiny")) == b"tiny"
        with pytest.raises(Unreachable, match="does not have it"):
            await fetched(b, a.peer, compute_file_cid(b"other"))


async def test_a_file_that_loses_a_block_breaks_off() -> None:
    large = os.urandom(3 * LEAF_BYTES)
    blocks = MemoryBlocks(large)
    del blocks.blocks[hashlib.sha256(large[-LEAF_BYTES:]).digest()]
    async with open_libp2p_node(1, blocks=blocks) as a, open_libp2p_node(2) as b:
        await connect(a, b)
        with pytest.raises(Unreachable, match="does not have it"):
            await fetched(b, a.peer, compute_file_cid(large))


@pytest.mark.parametrize(("readers", "may"), [((), False), (("12D3KooWother",), False), ((ANYONE,), True)])
async def test_a_stranger_is_told_what_one_is_told_who_asks_for_nothing_real(
    readers: tuple[str, ...], may: bool
) -> None:
    blocks = MemoryBlocks(b"private")
    settings = replace(SETTINGS, blob_readers=frozenset(readers))
    async with open_libp2p_node(1, settings, blocks=blocks) as a, open_libp2p_node(2) as stranger:
        a.non_members.add(stranger.peer)
        address = f"{a.network.addresses()[0]}/p2p/{a.peer}"
        if may:
            assert await fetched(stranger, address, compute_file_cid(b"private")) == b"private"
        else:
            for data in (b"private", b"nothing real"):
                with pytest.raises(Unreachable, match="does not have it"):
                    await fetched(stranger, address, compute_file_cid(data))
            assert not blocks.read_out


async def test_a_named_reader_may_stay() -> None:
    settings = replace(SETTINGS, blob_readers=frozenset({"reader"}), untrusted_s_max=0.2)
    async with open_libp2p_node(2) as reader, open_libp2p_node(3) as stranger:
        settings = replace(settings, blob_readers=frozenset({reader.peer}))
        async with open_libp2p_node(1, settings, blocks=MemoryBlocks(b"x")) as a:
            a.non_members |= {reader.peer, stranger.peer}
            await connect(reader, a)
            stranger.network.keep_connected(a.peer, a.network.addresses())
            await a.wait_until(lambda: PeerDisconnected(stranger.peer) in a.stimuli)  # whose time began later
            assert await fetched(reader, a.peer, compute_file_cid(b"x")) == b"x"


async def test_addresses_that_lead_nowhere() -> None:
    async with open_libp2p_node(1) as a:
        nobody = "12D3KooWDpJ7As7BWAwRMfu1VU2WCqNjvq387JEYKDBj4kx6nXTN"
        for source, error in (
            (nobody, Unreachable),
            (f"/ip4/127.0.0.1/tcp/1/p2p/{nobody}", Unreachable),
            ("/ip4/127.0.0.1/tcp/1", UserError),
            ("/nonsense", UserError),
        ):
            with pytest.raises(error):
                await fetched(a, source, compute_file_cid(b""))


async def test_bad_messages_and_unasked_blocks_cost_the_sender_alone() -> None:
    async with (
        open_libp2p_node(1, blocks=MemoryBlocks(b"x")) as a,
        open_libp2p_node(2) as friend,
        open_hostile_peer(3) as hostile,
    ):
        await connect(a, friend)
        await hostile.dial(a)
        unasked = encode_responses([(encode_link(blob_cid_from_digest(bytes(32))), b"unasked")], [], [])
        await hostile.send_raw(a, PROTOCOL, bytes([len(unasked)]) + unasked)
        await poll_until(lambda: a.libp2p.counters().dropped.get("blocks not wanted") == 1)
        for said in (b"\xff" * 20, b"\x03abc", encode_varint(MESSAGE_BYTES_MAX + 1)):
            await hostile.send_raw(a, PROTOCOL, said)
        await poll_until(lambda: a.libp2p.counters().dropped.get("broken bitswap message") == 3)
        flood = encode_wants([Want(RAW_PREFIX + number.to_bytes(32, "big")) for number in range(3000)])
        await hostile.send_raw(a, PROTOCOL, prefix_with_length(flood))
        await poll_until(lambda: bool(a.libp2p.counters().dropped.get("too many blocks wanted")))
        assert await fetched(friend, a.peer, compute_file_cid(b"x")) == b"x"


class IpfsNode:
    """An IPFS node, which hears what it is told by bitswap.

    As Kubo does since 0.36, it asks those others alone whether they have a block that have sent it blocks, or word of
    one. (It also asks those in its own network, and those that its owner named.)
    """

    def __init__(self, peer: HostilePeer) -> None:
        self.peer = peer
        self.heard = list[BitswapMessage]()
        peer.host.set_stream_handler(cast(Any, PROTOCOL), self._hear)

    async def _hear(self, stream: "INetStream") -> None:
        reader = BlockReader(stream, lambda: MESSAGE_BYTES_MAX, DEADLINE_S)
        while (data := await reader.read_frame()) is not None:
            self.heard.append(decode_message_untrusted(data))

    def blocks(self) -> list[bytes]:
        """Those that came."""
        return [block for message in self.heard for block in message.blocks]

    async def say(self, connection: "SwarmConn", *wants: Want) -> None:
        """Tells what it wants."""
        await write_message(await self.peer.open(connection, PROTOCOL), encode_wants(wants), DEADLINE_S)

    async def get(self, connection: "SwarmConn", data: bytes) -> None:
        """Fetches a small file over this connection, once there is reason to ask there."""
        cid = encode_link(compute_file_cid(data))
        await poll_until(lambda: any(message.blocks or message.present for message in self.heard))
        await self.say(connection, Want(cid, "have"))
        await poll_until(lambda: any(cid in message.present for message in self.heard))
        await self.say(connection, Want(cid))
        await poll_until(lambda: data in self.blocks())


async def test_who_comes_back_at_once_is_answered_on_the_new_connection() -> None:
    async with open_libp2p_node(1, blocks=MemoryBlocks(b"a", b"b")) as a, open_hostile_peer(2) as visitor:
        node = IpfsNode(visitor)
        for data in (b"a", b"b"):
            connection = await visitor.dial(a)
            await node.say(connection, Want(encode_link(compute_file_cid(data))))
            await poll_until(lambda: data in node.blocks())  # noqa: B023 - asked in this round alone
            get_transport(connection.muxed_conn).abort()
            await poll_until(lambda: visitor.peer not in a.network.connected())
        assert node.blocks() == [b"a", b"b"]


async def test_a_named_reader_learns_each_time_it_connects_that_it_is_worth_asking() -> None:
    async with open_hostile_peer(2) as visitor, open_hostile_peer(3) as stranger:
        readers = replace(SETTINGS, blob_readers=frozenset({visitor.peer, ANYONE}))
        async with open_libp2p_node(1, readers, blocks=MemoryBlocks(b"private")) as a:
            a.non_members |= {visitor.peer, stranger.peer}
            untold = IpfsNode(stranger)
            await stranger.dial(a)
            for _ in range(2):
                node = IpfsNode(visitor)
                connection = await visitor.dial(a)
                await node.get(connection, b"private")
                (empty,) = node.heard[0].present
                await node.say(connection, Want(empty))
                await poll_until(lambda: b"" in node.blocks())  # noqa: B023 - as above
                get_transport(connection.muxed_conn).abort()
                await poll_until(lambda: visitor.peer not in a.network.connected())
            assert untold.heard == []


async def test_long_wantlists_are_cut() -> None:
    """Kubo sends up to 2 MiB of them at once."""
    wants = [Want(RAW_PREFIX + number.to_bytes(32, "big"), "have", send_dont_have=False) for number in range(45_000)]
    flood = encode_wants([Want(encode_link(compute_file_cid(b"x"))), *wants])
    assert len(flood) > 2 * 1024**2 > UNTRUSTED_MESSAGE_BYTES_MAX
    async with (
        open_libp2p_node(1, blocks=MemoryBlocks(b"x")) as a,
        open_hostile_peer(2) as member,
        open_hostile_peer(3) as stranger,
    ):
        a.non_members.add(stranger.peer)
        for visitor in (member, stranger):
            node = IpfsNode(visitor)
            stream = await visitor.open(await visitor.dial(a), PROTOCOL)
            await write_message(stream, flood, DEADLINE_S)
            await write_message(stream, encode_wants([Want(RAW_PREFIX + b"?" * 32)]), DEADLINE_S)
            await poll_until(lambda: any(RAW_PREFIX + b"?" * 32 in it.absent for it in node.heard))  # noqa: B023 - as above
            assert node.blocks() == ([b"x"] if visitor is member else [])
        dropped = a.libp2p.counters().dropped
        assert dropped["too many blocks wanted"] == WANTS_MAX - LEDGER_MAX
        assert "broken bitswap message" not in dropped


async def test_a_download_that_is_given_up_is_called_off() -> None:
    """Else all that was asked for would come."""
    large, withheld = os.urandom(3 * LEAF_BYTES), list[Want]()
    blocks = MemoryBlocks(large).blocks

    async with open_libp2p_node(1) as a, open_hostile_peer(2) as visitor:

        async def answer(stream: "INetStream") -> None:
            """Gives the root, and nothing else."""
            reader = BlockReader(stream, lambda: MESSAGE_BYTES_MAX, DEADLINE_S)
            while (data := await reader.read_frame()) is not None:
                wants = decode_message_untrusted(data).wants
                if withheld or wants[0].cid != encode_link(compute_file_cid(large)):
                    withheld.extend(wants)
                    continue
                back = await visitor.open(connection, PROTOCOL)
                await write_message(back, encode_responses([(wants[0].cid, blocks[wants[0].cid[-32:]])], [], []), 5.0)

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
        assert [each.kind for each in withheld] == ["block"] * 3 + ["cancel"] * 3
        assert len({each.cid for each in withheld}) == 3
