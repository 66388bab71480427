"""Tests for file CIDs and UnixFS nodes. `tests/interop` compares both with IPFS."""

import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie_protocols.encoding import blob_cid_from_digest, encode_link
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.protobuf import (
    DAG_PB_PREFIX,
    RAW_PREFIX,
    DagLink,
    decode_node_untrusted,
    encode_file_node,
)
from coterie_protocols.formats.unixfs import (
    LEAF_BYTES,
    LINKS_MAX,
    FileTree,
    UnixfsHasher,
    compute_file_cid,
    create_hasher_for,
)

TWO_LEAVES = bytes(LEAF_BYTES + 1)


def leaf(number: int) -> DagLink:
    return DagLink(RAW_PREFIX + number.to_bytes(32, "big"), LEAF_BYTES, LEAF_BYTES)


@given(st.lists(st.integers(0, 3 * LEAF_BYTES // 2), max_size=5))
def test_cid_does_not_depend_on_write_sizes(sizes: list[int]) -> None:
    hasher = UnixfsHasher()
    for size in sizes:
        hasher.update(bytes(size))
    assert hasher.cid() == compute_file_cid(bytes(sum(sizes)))


def test_single_leaf_file_has_a_raw_cid() -> None:
    whole = bytes(LEAF_BYTES)
    assert compute_file_cid(whole) == blob_cid_from_digest(hashlib.sha256(whole).digest())
    assert encode_link(compute_file_cid(TWO_LEAVES)).startswith(DAG_PB_PREFIX)


def test_legacy_cids_of_large_blobs_still_verify() -> None:
    for name in (blob_cid_from_digest(hashlib.sha256(TWO_LEAVES).digest()), compute_file_cid(TWO_LEAVES)):
        hasher = create_hasher_for(name)
        hasher.update(TWO_LEAVES)
        assert hasher.cid() == name


@pytest.mark.parametrize("leaves", [1, 2, LINKS_MAX, LINKS_MAX + 1, LINKS_MAX**2, LINKS_MAX**2 + 1])
def test_tree_is_balanced_and_keeps_leaf_order(leaves: int) -> None:
    nodes = dict[bytes, bytes]()
    tree = FileTree(nodes.__setitem__)
    for number in range(leaves):
        tree.add(leaf(number))
    level = [tree.finish()]
    assert level[0].size_bytes == leaves * LEAF_BYTES
    assert level[0].blocks_bytes == leaves * LEAF_BYTES + sum(map(len, nodes.values()))
    while not level[0].is_raw:
        children = [decode_node_untrusted(nodes[link.cid[-32:]]) for link in level]
        assert all(len(node.links) <= LINKS_MAX and node.is_file and not node.data for node in children)
        level = [link for node in children for link in node.links]
    assert level == [leaf(number) for number in range(leaves)]


def test_decodes_nodes_from_other_implementations() -> None:
    leaf_by_version_0 = bytes.fromhex("0a0b") + b"\x08\x02\x12\x05hello\x18\x05"
    node = decode_node_untrusted(leaf_by_version_0)
    assert (node.kind, node.data, node.links) == ("file", b"hello", ())
    directory = b"\x12\x29" + b"\x0a\x22\x12\x20" + bytes(32) + b"\x12\x01a\x18\x07" + b"\x0a\x02\x08\x01"
    node = decode_node_untrusted(directory)
    assert (node.kind, node.is_file, node.links) == ("directory", False, (DagLink(b"\x12\x20" + bytes(32), 0, 7, "a"),))


@pytest.mark.parametrize(
    "block",
    [
        b"",  # a node without data
        b"\x0a\x05\x08\x02",  # truncated
        b"\x0d1234",  # a field of 32 bits
        b"\x80" * 11,
        b"\x12\x05\x0a\x03abc\x0a\x02\x08\x02",  # a link that is not a CID
        encode_file_node([leaf(1)]).replace(b"\x20\x80\x80\x10", b"\x28\x80\x80\x10"),  # more links than sizes
    ],
)
def test_rejects_invalid_nodes(block: bytes) -> None:
    with pytest.raises(BadMessage):
        decode_node_untrusted(block)


@given(st.binary(max_size=200))
def test_garbage_raises_only_bad_message(block: bytes) -> None:
    for data in (block, encode_file_node([leaf(1), leaf(2)])[: -len(block) or None] + block):
        try:
            decode_node_untrusted(data)
        except BadMessage:
            continue
