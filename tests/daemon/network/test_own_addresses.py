"""We show the addresses that others can use, best first."""

from coterie.network.own_addresses import OwnAddresses
from coterie_protocols.sync.messages import ADDRESSES_MAX

LISTENED = "/ip4/10.0.0.2/tcp/7411"
MAPPED = "/ip4/192.0.2.7/tcp/7411"
RELAYED = "/ip4/192.0.2.9/tcp/4001/p2p/12D3KooWRelay/p2p-circuit"


def test_the_most_direct_way_comes_first() -> None:
    own = OwnAddresses(lambda: [LISTENED], ())
    own.put("relayed", [RELAYED])
    own.put("mapped", [MAPPED], "by UPnP")
    assert [(each.address, each.source) for each in own.get_entries()] == [
        (MAPPED, "mapped"),
        (LISTENED, "listened"),
        (RELAYED, "relayed"),
    ]


def test_what_the_owner_says_replaces_what_we_found() -> None:
    own = OwnAddresses(lambda: [LISTENED], [MAPPED])
    own.put("observed", ["/ip4/198.51.100.1/tcp/9"])
    own.put("relayed", [RELAYED])
    assert own.get_multiaddrs() == (MAPPED, RELAYED)


def test_many_addresses_leave_room_for_the_relayed_ones() -> None:
    own = OwnAddresses(lambda: [f"/ip4/10.0.0.{n}/tcp/1" for n in range(40)], ())
    own.put("relayed", [RELAYED])
    assert len(own.get_multiaddrs()) == ADDRESSES_MAX
    assert own.get_multiaddrs()[-1] == RELAYED


def test_only_a_change_is_told() -> None:
    own = OwnAddresses(list, ())
    before = own.changed
    own.put("mapped", [])
    assert not before.is_set()
    own.put("mapped", [MAPPED])
    assert before.is_set()
    assert not own.changed.is_set()
