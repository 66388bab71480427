"""Tests for the address book: adding, ordering and evicting addresses and peers."""

from ipaddress import ip_network

from coterie.node.network.connections.address_book import ADDRESSES_MAX, PEERS_MAX, AddressBook
from coterie.node.ports.network import KnownAddress, KnownPeer
from coterie_protocols.identity import PeerId

ONE, TWO = PeerId("one"), PeerId("two")
HOME, OFFICE, PUBLIC = "/ip4/192.168.1.5/tcp/1", "/ip4/10.0.0.5/tcp/1", "/ip4/8.8.8.8/tcp/1"
RELAYED = "/ip4/8.8.4.4/tcp/1/p2p/relay/p2p-circuit"


def make_address_book(*addresses: str) -> AddressBook:
    """Return an address book in which peer `ONE` has advertised `addresses`."""
    book = AddressBook()
    book.add_addresses(ONE, addresses, "told")
    return book


def test_untried_addresses_are_ordered_public_then_private_then_relayed() -> None:
    assert make_address_book(RELAYED, HOME, OFFICE, PUBLIC).get_addresses(ONE) == (PUBLIC, HOME, OFFICE, RELAYED)


def test_address_in_a_local_network_comes_first() -> None:
    book = make_address_book(PUBLIC, OFFICE, HOME)
    assert book.get_addresses(ONE, [ip_network("192.168.1.0/24")]) == (HOME, PUBLIC, OFFICE)


def test_recent_successes_come_first_and_failures_last() -> None:
    book = make_address_book(PUBLIC, OFFICE, HOME, RELAYED)
    book.record_dial(ONE, OFFICE, 1000, 20)
    assert book.get_addresses(ONE)[0] == OFFICE
    book.record_dial(ONE, HOME, 2000, 20)
    book.record_dial(ONE, OFFICE, 3000, None)
    assert book.get_addresses(ONE) == (HOME, PUBLIC, RELAYED, OFFICE)
    book.record_dial(ONE, OFFICE, 4000, 20)
    assert book.get_addresses(ONE)[:2] == (OFFICE, HOME)


def test_new_addresses_replace_old_ones_that_never_worked() -> None:
    book = make_address_book(HOME, PUBLIC)
    book.record_dial(ONE, HOME, 1000, 20)
    book.add_addresses(ONE, [OFFICE], "told")
    assert book.get_addresses(ONE) == (HOME, OFFICE)
    book.add_addresses(ONE, [PUBLIC], "found")
    book.add_addresses(ONE, [OFFICE], "told")
    assert set(book.get_addresses(ONE)) == {HOME, OFFICE, PUBLIC}


def test_discovered_addresses_do_not_evict_advertised_ones() -> None:
    book = make_address_book(HOME)
    book.record_dial(ONE, HOME, 1000, None)
    book.add_addresses(ONE, [f"/ip4/8.8.8.8/tcp/{port}" for port in range(1, 100)], "found")
    assert len(book.get_addresses(ONE)) == ADDRESSES_MAX
    assert HOME in book.get_addresses(ONE)


def test_peers_are_ordered_by_last_seen_time() -> None:
    book = make_address_book(HOME)
    book.add_addresses(TWO, [OFFICE], "given", "neighbour")
    book.record_seen(ONE, 1000)
    book.record_seen(TWO, 2000)
    assert [entry.peer for entry in book.list_peers()] == [TWO, ONE]
    book.record_dial(ONE, HOME, 1500, 20)
    assert [entry.peer for entry in book.list_peers()] == [ONE, TWO], "a peer with a working address must come first"
    assert [entry.peer for entry in book.list_peers("neighbour")] == [TWO]
    book.add_addresses(TWO, [OFFICE], "told", "member")
    assert not book.list_peers("neighbour")


def test_least_recently_seen_peer_is_evicted() -> None:
    book = AddressBook()
    for number in range(PEERS_MAX["neighbour"] + 1):
        book.add_addresses(PeerId(str(number)), [HOME], "found", "neighbour")
        book.record_seen(PeerId(str(number)), 1000 if number != 7 else 10)
    assert len(book) == PEERS_MAX["neighbour"]
    assert PeerId("7") not in book


def test_additions_and_removals_need_a_save_but_failed_dials_do_not() -> None:
    book = make_address_book(HOME)
    assert book.needs_save
    assert book.get_changes().updated == (KnownPeer(ONE, addresses=(KnownAddress(HOME),)),)
    book.mark_saved()
    book.add_addresses(ONE, [HOME], "told")
    assert not book.needs_save
    assert not book.get_changes().updated
    book.record_dial(ONE, HOME, 1000, None)
    book.record_dial(TWO, HOME, 1000, 20)
    assert not book.needs_save
    assert [entry.peer for entry in book.get_changes().updated] == [ONE]
    book.remove(ONE)
    assert book.needs_save
    assert book.get_changes().removed == (ONE,)
