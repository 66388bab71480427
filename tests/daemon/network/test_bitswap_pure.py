"""The parts of bitswap that do no I/O: going through a file, what a peer wants, and the messages."""

import hashlib
from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st
from libp2p.bitswap.pb.bitswap_pb2 import Message as Pb

from coterie.network.bitswap.file_walk import READ_AHEAD_MAX, FileWalk, NotAFileError
from coterie.network.bitswap.messages import (
    CID_BYTES_MAX,
    WANTS_MAX,
    BitswapMessage,
    Want,
    decode_message_untrusted,
    encode_responses,
    encode_wants,
)
from coterie.network.bitswap.server import LEDGER_MAX, Wantlist
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import DAG_PB_PREFIX, RAW_PREFIX, V0_PREFIX, DagLink, encode_file_node
from coterie_protocols.formats.unixfs import FileTree


class Library:
    """Blocks by their SHA-256."""

    def __init__(self) -> None:
        self.blocks: dict[bytes, bytes] = {}

    def keep(self, block: bytes, prefix: bytes = RAW_PREFIX) -> bytes:
        """Keeps a block and names it."""
        digest = hashlib.sha256(block).digest()
        self.blocks[digest] = block
        return prefix + digest

    def file(self, leaves: Iterable[bytes]) -> bytes:
        """The CID of a file with these leaves."""
        tree = FileTree(self.blocks.__setitem__)
        for leaf in leaves:
            tree.add(DagLink(self.keep(leaf), len(leaf), len(leaf)))
        return tree.finish().cid

    def node(self, *links: DagLink) -> bytes:
        """The CID of a node that somebody else made."""
        return self.keep(encode_file_node(links), DAG_PB_PREFIX)


def read(library: Library, root: bytes, newest_first: bool = False) -> bytes:
    """The whole file, whose blocks come in one order or the other."""
    walk, read, asked = FileWalk(root), b"", list[bytes]()
    while not walk.done:
        asked += walk.next_requests()
        assert 0 < len(asked) <= READ_AHEAD_MAX
        assert walk.add_block(library.blocks[asked.pop(-1 if newest_first else 0)[-32:]])
        read += b"".join(walk.drain())
    assert len(read) == walk.size_bytes
    return read


@pytest.mark.parametrize("leaves", [0, 1, 2, 174, 175, 400])
@pytest.mark.parametrize("newest_first", [False, True])
def test_a_file_comes_whole_in_whatever_order_its_blocks_come(leaves: int, newest_first: bool) -> None:
    parts = [b"%d," % number for number in range(leaves)] or [b""]
    library = Library()
    assert read(library, library.file(parts), newest_first) == b"".join(parts)


def test_a_block_that_stands_in_many_places_is_asked_for_once_at_a_time() -> None:
    library = Library()
    walk = FileWalk(library.file([b"same"] * 20))
    assert walk.add_block(library.blocks[walk.next_requests()[0][-32:]])
    (leaf,) = walk.next_requests()
    assert walk.add_block(library.blocks[leaf[-32:]])
    assert b"".join(walk.drain()) == b"same" * 20
    assert walk.done


def test_a_node_may_have_bytes_of_its_own() -> None:
    library = Library()
    leaf = library.keep(b"\x0a\x0b\x08\x02\x12\x05hello\x18\x05", V0_PREFIX)
    assert read(library, leaf) == b"hello"
    assert read(library, library.node(DagLink(leaf, 5, 13), DagLink(library.keep(b" you"), 4, 4))) == b"hello you"


def test_parts_without_bytes_are_passed_over() -> None:
    library = Library()
    bomb = library.node()
    for _ in range(20):
        bomb = library.node(*[DagLink(bomb, 0, 0)] * 100)
    root = library.node(DagLink(bomb, 0, 0), DagLink(library.keep(b"end"), 3, 3))
    assert read(library, root) == b"end"


def test_what_was_not_asked_for_is_not_taken() -> None:
    library = Library()
    walk = FileWalk(library.file([b"a", b"b"]))
    assert not walk.add_block(b"a")
    walk.next_requests()
    assert not walk.add_block(b"a")
    assert walk.size_bytes is None


def test_a_directory_is_no_file() -> None:
    library = Library()
    walk = FileWalk(library.keep(b"\x0a\x02\x08\x01", DAG_PB_PREFIX))
    walk.next_requests()
    with pytest.raises(NotAFileError, match="directory"):
        walk.add_block(b"\x0a\x02\x08\x01")


def test_sizes_must_be_true() -> None:
    library = Library()
    walk = FileWalk(library.node(DagLink(library.keep(b"three"), 3, 5)))
    walk.add_block(library.blocks[walk.next_requests()[0][-32:]])
    walk.next_requests()
    with pytest.raises(BadMessage, match="5 bytes where 3"):
        walk.add_block(b"three")


def test_a_ledger_is_heeded_in_order_and_has_an_end() -> None:
    ledger = Wantlist()
    wants = [Want(b"%d" % number) for number in range(LEDGER_MAX + 2)]
    assert ledger.update(wants, replaces=False) == 2
    assert ledger.update([Want(b"0", "cancel"), Want(b"new")], replaces=False) == 0
    assert ledger.pop_oldest() == Want(b"1")
    assert len(ledger) == LEDGER_MAX - 1
    ledger.update([Want(b"only")], replaces=True)
    assert (ledger.pop_oldest(), ledger.pop_oldest()) == (Want(b"only"), None)


def test_messages_come_as_they_were_said() -> None:
    wants = (Want(b"a"), Want(b"b", "have", send_dont_have=False), Want(b"c", "cancel"))
    assert decode_message_untrusted(encode_wants(wants)) == BitswapMessage(wants)
    cid = RAW_PREFIX + bytes(32)
    answers = decode_message_untrusted(encode_responses([(cid, b"block")], [b"here"], [b"gone"]))
    assert answers == BitswapMessage(blocks=(b"block",), present=(b"here",), absent=(b"gone",))


def test_of_a_long_wantlist_the_most_urgent_are_kept() -> None:
    wants = [Want(number.to_bytes(4, "big")) for number in range(WANTS_MAX + 10)]
    later = Pb.FromString(encode_wants(wants))
    entries = [*reversed(later.wantlist.entries), Pb.Wantlist.Entry(block=b"gone", cancel=True)]
    later.wantlist.ClearField("entries")
    later.wantlist.entries.extend([*entries, Pb.Wantlist.Entry(block=bytes(CID_BYTES_MAX + 1))])
    read = decode_message_untrusted(later.SerializeToString())
    assert [each.cid for each in read.wants] == [b"gone", *(want.cid for want in wants[: WANTS_MAX - 1])]


@given(st.binary(max_size=200))
def test_nothing_but_bad_message_comes_of_garbage(data: bytes) -> None:
    try:
        decode_message_untrusted(data)
    except BadMessage:
        return
