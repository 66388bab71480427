"""Tests for choosing dial targets: loopback filtering and ring peer selection."""

import pytest

from contracts.libp2p_node import make_node_key
from coterie.node.network.connections.address_book import AddressBook
from coterie.node.network.connections.targets import DialTargets, select_ring_peers
from coterie.node.network.report import LiveCounters
from coterie.node.ports.network import AddressSource
from coterie_protocols.identity import PeerId
from support.nightly import mark_nightly

PEER = make_node_key(1).peer_id
LOOPBACK, LAN = "/ip4/127.0.0.1/tcp/22", "/ip4/192.168.1.5/tcp/7411"

COUNT = 32


@pytest.mark.parametrize(
    ("source", "listened", "expected"),
    [
        ("told", LAN, [LAN]),  # A remote peer must not make this node dial its local services.
        ("found", LAN, [LAN]),
        ("given", LAN, [LAN, LOOPBACK]),
        ("told", "/ip4/127.0.0.1/tcp/7411", [LAN, LOOPBACK]),
    ],
)
async def test_loopback_is_dialed_only_if_configured_or_listening_on_loopback(
    source: AddressSource, listened: str, expected: list[str]
) -> None:
    book, counters = AddressBook(), LiveCounters()
    addresses = [LAN, LOOPBACK, "/ip4/0.0.0.0/tcp/1", "nonsense", f"/ip4/8.8.8.8/tcp/1/p2p/{make_node_key(2).peer_id}"]
    book.add_addresses(PEER, addresses, source)
    targets = DialTargets(book, lambda: [listened], counters)
    assert sorted(map(str, targets.get_addresses(PEER))) == sorted(expected)
    assert sorted(map(str, targets.filter_addresses(PEER, addresses, source))) == sorted(expected)
    assert counters.dropped["address not dialable"] == 2 * (len(addresses) - len(expected))
    assert targets.get_addresses(make_node_key(2).peer_id) == ()


def count_reachable(peers: list[PeerId], steps: int) -> int:
    """Return the number of peers within `steps` hops of the first, treating connections as bidirectional."""
    neighbors = {peer: set(select_ring_peers(peer, peers, COUNT)) for peer in peers}
    for peer in peers:
        for other in select_ring_peers(peer, peers, COUNT):
            neighbors[other].add(peer)
    reachable = {peers[0]}
    for _ in range(steps):
        reachable |= {other for peer in reachable for other in neighbors[peer]}
    return len(reachable)


def test_all_peers_of_a_small_coterie_are_selected() -> None:
    peers = [PeerId(str(number)) for number in range(COUNT + 1)]
    assert select_ring_peers(peers[0], peers, COUNT) == frozenset(peers[1:])


@pytest.mark.parametrize("size", [COUNT + 2, 100, *mark_nightly([1000])])
def test_ring_has_a_small_diameter_and_an_even_load(size: int) -> None:
    peers = [PeerId(str(number)) for number in range(size)]
    assert count_reachable(peers, 4) == size
    inbound_counts = dict.fromkeys(peers, 0)
    for peer in peers:
        choice = select_ring_peers(peer, peers, COUNT)
        assert len(choice) == COUNT
        assert peer not in choice
        for other in choice:
            inbound_counts[other] += 1
    assert max(inbound_counts.values()) <= COUNT + 2


def test_selection_is_stable_when_a_peer_leaves() -> None:
    peers = [PeerId(str(number)) for number in range(200)]
    before = [select_ring_peers(peer, peers, COUNT) for peer in peers[:-1]]
    after = [select_ring_peers(peer, peers[:-1], COUNT) for peer in peers[:-1]]
    overlaps = [len(old & new) for old, new in zip(before, after, strict=True)]
    assert min(overlaps) >= COUNT // 2
