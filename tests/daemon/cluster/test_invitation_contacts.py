"""Tests for the addresses that an invitation must contain."""

import pytest

from coterie.cluster.members.invitations import select_contacts
from coterie.node.ports.network import KnownAddress, KnownPeer
from coterie_protocols.identity import PeerId

ME, OTHER = PeerId("me"), PeerId("other")
LAN, LAN6 = "/ip4/192.168.1.2/tcp/7411", "/ip6/2620:fe::2/tcp/7411"
PUBLIC, PUBLIC6 = "/ip4/9.9.9.9/tcp/7411", "/ip6/2620:fe::9/tcp/7411"
WEB, WEB6 = "/ip4/9.9.9.1/tcp/443", "/ip6/2620:fe::1/tcp/443"


@pytest.mark.parametrize(
    ("own", "other", "expected"),
    [
        ([LAN, LAN6], [PUBLIC], [LAN]),
        ([PUBLIC, LAN, PUBLIC6], [LAN], [PUBLIC, PUBLIC6, LAN]),
        ([PUBLIC6, LAN, LAN6], [WEB, WEB6], [PUBLIC6, LAN, WEB, WEB6]),
        ([LAN, f"{PUBLIC}/p2p/{OTHER}/p2p-circuit"], [PUBLIC, LAN, PUBLIC6], [LAN, PUBLIC, PUBLIC6]),
        ([PUBLIC], ["/ip4/9.9.9.1/tcp/7411", WEB, WEB6], [PUBLIC, WEB, WEB6]),
        ([WEB], ["/ip4/9.9.9.2/tcp/443"], [WEB]),
    ],
)
def test_required_contacts(own: list[str], other: list[str], expected: list[str]) -> None:
    contacts, required = select_contacts(ME, own, [KnownPeer(OTHER, addresses=tuple(map(KnownAddress, other)))])
    assert [contact.address for contact in contacts[:required]] == expected
