"""Tests for the I/O-free parts of Bitswap: file traversal, wantlists and message encoding."""

import hashlib
from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st
from libp2p.bitswap.pb.bitswap_pb2 import Message as Pb

from coterie.node.network.bitswap.file_walk import READ_AHEAD_MAX, FileWalk, NotAFileError
from coterie.node.network.bitswap.messages import (
    CID_BYTES_MAX,
    WANTS_MAX,
    BitswapMessage,
    Want,
    decode_message_untrusted,
    encode_responses,
    encode_wants,
)
from coterie.node.network.bitswap.server import LEDGER_MAX, Wantlist
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import DAG_PB_PREFIX, RAW_PREFIX, V0_PREFIX, DagLink, encode_file_node
from coterie_protocols.formats.unixfs import FileTree


class BlockStore:
    """Blocks keyed by SHA-256 digest."""

    def __init__(self) -> None:
        self.blocks: dict[bytes, bytes] = {}

    def add_block(self, block: bytes, prefix: bytes = RAW_PREFIX) -> bytes:
        """Store a block and return its CID."""
        digest = hashlib.sha256(block).digest()
        self.blocks[digest] = block
        return prefix + digest

    def file(self, leaves: Iterable[bytes]) -> bytes:
        """Store a file with the given leaves and return its CID."""
        tree = FileTree(self.blocks.__setitem__)
        for leaf in leaves:
            tree.add(DagLink(self.add_block(leaf), len(leaf), len(leaf)))
        return tree.finish().cid

    def node(self, *links: DagLink) -> bytes:
        """Store a file node with arbitrary links and return its CID."""
        return self.add_block(encode_file_node(links), DAG_PB_PREFIX)


def read(store: BlockStore, root: bytes, newest_first: bool = False) -> bytes:
    """Read the whole file, delivering the requested blocks oldest first or newest first."""
    walk, content, pending = FileWalk(root), b"", list[bytes]()
    while not walk.done:
        pending += walk.next_requests()
        assert 0 < len(pending) <= READ_AHEAD_MAX
        assert walk.add_block(store.blocks[pending.pop(-1 if newest_first else 0)[-32:]])
        content += b"".join(walk.drain())
    assert len(content) == walk.size_bytes
    return content


@pytest.mark.parametrize("leaves", [0, 1, 2, 174, 175, 400])
@pytest.mark.parametrize("newest_first", [False, True])
def test_file_is_reassembled_in_any_block_order(leaves: int, newest_first: bool) -> None:
    parts = [b"%d," % number for number in range(leaves)] or [b""]
    store = BlockStore()
    assert read(store, store.file(parts), newest_first) == b"".join(parts)


def test_repeated_block_is_requested_once() -> None:
    store = BlockStore()
    walk = FileWalk(store.file([b"same"] * 20))
    assert walk.add_block(store.blocks[walk.next_requests()[0][-32:]])
    (leaf,) = walk.next_requests()
    assert walk.add_block(store.blocks[leaf[-32:]])
    assert b"".join(walk.drain()) == b"same" * 20
    assert walk.done


def test_node_may_contain_inline_data() -> None:
    store = BlockStore()
    leaf = store.add_block(b"\x0a\x0b\x08\x02\x12\x05hello\x18\x05", V0_PREFIX)
    assert read(store, leaf) == b"hello"
    assert read(store, store.node(DagLink(leaf, 5, 13), DagLink(store.add_block(b" you"), 4, 4))) == b"hello you"


def test_empty_subtrees_are_skipped() -> None:
    store = BlockStore()
    bomb = store.node()
    for _ in range(20):
        bomb = store.node(*[DagLink(bomb, 0, 0)] * 100)
    root = store.node(DagLink(bomb, 0, 0), DagLink(store.add_block(b"end"), 3, 3))
    assert read(store, root) == b"end"


def test_unrequested_block_is_rejected() -> None:
    store = BlockStore()
    walk = FileWalk(store.file([b"a", b"b"]))
    assert not walk.add_block(b"a")
    walk.next_requests()
    assert not walk.add_block(b"a")
    assert walk.size_bytes is None


def test_directory_is_rejected() -> None:
    store = BlockStore()
    walk = FileWalk(store.add_block(b"\x0a\x02\x08\x01", DAG_PB_PREFIX))
    walk.next_requests()
    with pytest.raises(NotAFileError, match="directory"):
        walk.add_block(b"\x0a\x02\x08\x01")


def test_size_mismatch_is_rejected() -> None:
    store = BlockStore()
    walk = FileWalk(store.node(DagLink(store.add_block(b"three"), 3, 5)))
    walk.add_block(store.blocks[walk.next_requests()[0][-32:]])
    walk.next_requests()
    with pytest.raises(BadMessage, match="5 bytes, expected 3"):
        walk.add_block(b"three")


def test_wantlist_is_ordered_and_bounded() -> None:
    wantlist = Wantlist()
    wants = [Want(b"%d" % number) for number in range(LEDGER_MAX + 2)]
    assert wantlist.update(wants, replaces=False) == 2
    assert wantlist.update([Want(b"0", "cancel"), Want(b"new")], replaces=False) == 0
    assert wantlist.pop_oldest() == Want(b"1")
    assert len(wantlist) == LEDGER_MAX - 1
    wantlist.update([Want(b"only")], replaces=True)
    assert (wantlist.pop_oldest(), wantlist.pop_oldest()) == (Want(b"only"), None)


def test_messages_round_trip() -> None:
    wants = (Want(b"a"), Want(b"b", "have", send_dont_have=False), Want(b"c", "cancel"))
    assert decode_message_untrusted(encode_wants(wants)) == BitswapMessage(wants)
    cid = RAW_PREFIX + bytes(32)
    responses = decode_message_untrusted(encode_responses([(cid, b"block")], [b"here"], [b"gone"]))
    assert responses == BitswapMessage(blocks=(b"block",), present=(b"here",), absent=(b"gone",))


def test_long_wantlist_keeps_the_highest_priority_entries() -> None:
    wants = [Want(number.to_bytes(4, "big")) for number in range(WANTS_MAX + 10)]
    message = Pb.FromString(encode_wants(wants))
    entries = [*reversed(message.wantlist.entries), Pb.Wantlist.Entry(block=b"gone", cancel=True)]
    message.wantlist.ClearField("entries")
    message.wantlist.entries.extend([*entries, Pb.Wantlist.Entry(block=bytes(CID_BYTES_MAX + 1))])
    decoded = decode_message_untrusted(message.SerializeToString())
    assert [entry.cid for entry in decoded.wants] == [b"gone", *(want.cid for want in wants[: WANTS_MAX - 1])]


@given(st.binary(max_size=200))
def test_garbage_raises_only_bad_message(data: bytes) -> None:
    try:
        decode_message_untrusted(data)
    except BadMessage:
        return
