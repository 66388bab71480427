"""Loopback is dialled where it makes sense, and of many members a few, by which all are connected."""

import pytest

from contracts.libp2p_node import make_node_key
from coterie.network.connections.address_book import AddressBook
from coterie.network.connections.targets import DialTargets, select_ring_peers
from coterie.network.report import LiveCounters
from coterie.ports.network import AddressSource
from coterie_protocols.identity import PeerId
from support.nightly import mark_nightly

PEER = make_node_key(1).peer_id
LOOPBACK, LAN = "/ip4/127.0.0.1/tcp/22", "/ip4/192.168.1.5/tcp/7411"

COUNT = 32


@pytest.mark.parametrize(
    ("source", "listened", "expected"),
    [
        ("told", LAN, [LAN]),  # nobody makes us talk to our own services
        ("found", LAN, [LAN]),
        ("given", LAN, [LAN, LOOPBACK]),
        ("told", "/ip4/127.0.0.1/tcp/7411", [LAN, LOOPBACK]),
    ],
)
async def test_loopback_is_dialled_if_the_owner_says_so_or_all_are_on_it(
    source: AddressSource, listened: str, expected: list[str]
) -> None:
    book, tally = AddressBook(), LiveCounters()
    addresses = [LAN, LOOPBACK, "/ip4/0.0.0.0/tcp/1", "nonsense", f"/ip4/8.8.8.8/tcp/1/p2p/{make_node_key(2).peer_id}"]
    book.add_addresses(PEER, addresses, source)
    targets = DialTargets(book, lambda: [listened], tally)
    assert sorted(map(str, targets.get_addresses(PEER))) == sorted(expected)
    assert sorted(map(str, targets.filter_addresses(PEER, addresses, source))) == sorted(expected)
    assert tally.dropped["address not dialable"] == 2 * (len(addresses) - len(expected))
    assert targets.get_addresses(make_node_key(2).peer_id) == ()


def reached(peers: list[PeerId], steps: int) -> int:
    """Counts the peers that can be reached from the first over so many connections, whoever made them."""
    near = {peer: set(select_ring_peers(peer, peers, COUNT)) for peer in peers}
    for peer in peers:
        for other in select_ring_peers(peer, peers, COUNT):
            near[other].add(peer)
    found = {peers[0]}
    for _ in range(steps):
        found |= {other for peer in found for other in near[peer]}
    return len(found)


def test_few_are_all_dialled() -> None:
    peers = [PeerId(str(number)) for number in range(COUNT + 1)]
    assert select_ring_peers(peers[0], peers, COUNT) == frozenset(peers[1:])


@pytest.mark.parametrize("size", [COUNT + 2, 100, *mark_nightly([1000])])
def test_everybody_is_within_few_steps_and_the_load_is_alike(size: int) -> None:
    peers = [PeerId(str(number)) for number in range(size)]
    assert reached(peers, 4) == size
    dialled_by = dict.fromkeys(peers, 0)
    for peer in peers:
        choice = select_ring_peers(peer, peers, COUNT)
        assert len(choice) == COUNT
        assert peer not in choice
        for other in choice:
            dialled_by[other] += 1
    assert max(dialled_by.values()) <= COUNT + 2


def test_one_that_leaves_changes_little() -> None:
    peers = [PeerId(str(number)) for number in range(200)]
    before = [select_ring_peers(peer, peers, COUNT) for peer in peers[:-1]]
    after = [select_ring_peers(peer, peers[:-1], COUNT) for peer in peers[:-1]]
    kept = [len(old & new) for old, new in zip(before, after, strict=True)]
    assert min(kept) >= COUNT // 2
