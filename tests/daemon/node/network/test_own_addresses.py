"""Tests for selecting and ordering the addresses that a node advertises."""

from coterie.node.network.own_addresses import OwnAddresses
from coterie_protocols.sync.messages import ADDRESSES_MAX

LISTENED = "/ip4/10.0.0.2/tcp/7411"
MAPPED = "/ip4/192.0.2.7/tcp/7411"
RELAYED = "/ip4/192.0.2.9/tcp/4001/p2p/12D3KooWRelay/p2p-circuit"


def test_most_direct_address_comes_first() -> None:
    addresses = OwnAddresses(lambda: [LISTENED], ())
    addresses.put("relayed", [RELAYED])
    addresses.put("mapped", [MAPPED], "by UPnP")
    assert [(entry.address, entry.source) for entry in addresses.get_entries()] == [
        (MAPPED, "mapped"),
        (LISTENED, "listened"),
        (RELAYED, "relayed"),
    ]


def test_configured_addresses_replace_discovered_ones() -> None:
    addresses = OwnAddresses(lambda: [LISTENED], [MAPPED])
    addresses.put("observed", ["/ip4/198.51.100.1/tcp/9"])
    addresses.put("relayed", [RELAYED])
    assert addresses.get_multiaddrs() == (MAPPED, RELAYED)


def test_address_limit_reserves_slots_for_relayed_addresses() -> None:
    addresses = OwnAddresses(lambda: [f"/ip4/10.0.0.{n}/tcp/1" for n in range(40)], ())
    addresses.put("relayed", [RELAYED])
    assert len(addresses.get_multiaddrs()) == ADDRESSES_MAX
    assert addresses.get_multiaddrs()[-1] == RELAYED


def test_changed_event_is_set_only_on_a_change() -> None:
    addresses = OwnAddresses(list, ())
    before = addresses.changed
    addresses.put("mapped", [])
    assert not before.is_set()
    addresses.put("mapped", [MAPPED])
    assert before.is_set()
    assert not addresses.changed.is_set()
