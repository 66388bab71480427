"""The methods name peers from the peer book, from the owner's addresses, and from the names in them."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager

import dns.message
import dns.rcode
import dns.rrset
import pytest
import trio

from coterie.network.addresses import PeerInfo
from coterie.network.bootstrap import methods
from coterie.network.bootstrap.methods import DiscoveryError, DnsaddrResolver, KnownPeers, RelayedPeers
from coterie.network.connections.address_book import AddressBook
from coterie_protocols.identity import PeerId

AWAY, HERE, RELAYED = PeerId("away"), PeerId("here"), PeerId("relayed")

ONE = "/p2p/QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN"
TWO = "/p2p/QmQCU2EcMqAqQPR2i9bChDtGNJchTbq5TbXJJ16u19uLTa"


def book() -> AddressBook:
    """Two members with an address of their own, and one that is known behind a relay alone."""
    book = AddressBook()
    book.add_addresses(AWAY, ["/ip4/192.0.2.1/tcp/1"], "told")
    book.add_addresses(HERE, ["/ip4/192.0.2.2/tcp/2"], "told")
    book.add_addresses(RELAYED, ["/ip4/192.0.2.2/tcp/2/p2p/here/p2p-circuit"], "told")
    return book


async def test_who_was_here_before_and_is_away() -> None:
    found = await KnownPeers(book(), lambda: {AWAY, HERE, RELAYED}, lambda: {HERE, RELAYED}).find_peers()
    assert found == [PeerInfo(AWAY, ("/ip4/192.0.2.1/tcp/1",))]


async def test_who_was_removed_is_not_dialled_any_more() -> None:
    assert await KnownPeers(book(), lambda: {HERE, RELAYED}, lambda: {HERE, RELAYED}).find_peers() == []


async def test_members_are_asked_to_pass_us_on_unless_they_are_passed_on_themselves() -> None:
    found = await RelayedPeers(book(), lambda: {AWAY}, lambda: {HERE, RELAYED}).find_peers()
    assert found == [PeerInfo(AWAY, ("/ip4/192.0.2.2/tcp/2/p2p/here/p2p-circuit",))]
    assert await RelayedPeers(book(), lambda: {AWAY}, lambda: {RELAYED}).find_peers() == []


@asynccontextmanager
async def dns_server(records: Mapping[str, Sequence[str]]) -> AsyncGenerator[DnsaddrResolver]:
    """Answers with these TXT records, by name; of others it says that there are none."""
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_answer, server, records)
            yield DnsaddrResolver(f"127.0.0.1:{server.getsockname()[1]}")
            nursery.cancel_scope.cancel()


async def _answer(server: trio.socket.SocketType, records: Mapping[str, Sequence[str]]) -> None:
    while True:
        data, asker = await server.recvfrom(4096)
        query = dns.message.from_wire(data)
        answer = dns.message.make_response(query)
        name = query.question[0].name
        texts = records.get(name.to_text(omit_final_dot=True))
        if texts is None:
            answer.set_rcode(dns.rcode.NXDOMAIN)
        else:
            answer.response.append(dns.rrset.from_text(name, 60, "IN", "TXT", *(f'"{text}"' for text in texts)))
        await server.sendto(answer.to_wire(), asker)


async def test_names_lead_to_names_which_lead_to_addresses() -> None:
    records = {
        "_dnsaddr.nodes.example": [f"dnsaddr=/dnsaddr/one.nodes.example{ONE}", f"dnsaddr=/ip4/192.0.2.2/tcp/4001{TWO}"],
        "_dnsaddr.one.nodes.example": [
            f"dnsaddr=/ip4/192.0.2.1/tcp/4001{ONE}",
            f"dnsaddr=/ip6/2001:db8::1/tcp/4001{ONE}",
            "v=spf1 -all",
        ],
    }
    async with dns_server(records) as resolver:
        found = await resolver.resolve(f"/dnsaddr/nodes.example{ONE}")
        assert found == (f"/ip4/192.0.2.1/tcp/4001{ONE}", f"/ip6/2001:db8::1/tcp/4001{ONE}")
        assert await resolver.resolve(f"/dnsaddr/nodes.example{TWO}") == (f"/ip4/192.0.2.2/tcp/4001{TWO}",)


async def test_other_addresses_need_no_name() -> None:
    assert await DnsaddrResolver("127.0.0.1:1").resolve(f"/dns4/one.example/tcp/1{ONE}") == (
        f"/dns4/one.example/tcp/1{ONE}",
    )


async def test_names_that_lead_nowhere_or_in_a_circle() -> None:
    records = {
        "_dnsaddr.other.example": [f"dnsaddr=/ip4/192.0.2.2/tcp/4001{TWO}"],
        "_dnsaddr.circle.example": [f"dnsaddr=/dnsaddr/circle.example{ONE}"],
    }
    async with dns_server(records) as resolver:
        for name in ("other.example", "circle.example"):
            with pytest.raises(DiscoveryError, match=f"{name} names no address of this peer"):
                await resolver.resolve(f"/dnsaddr/{name}{ONE}")
        with pytest.raises(DiscoveryError, match="does not exist"):
            await resolver.resolve(f"/dnsaddr/nowhere.example{ONE}")


async def test_a_server_that_says_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(methods, "LOOKUP_TIMEOUT_S", 0.1)
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        with pytest.raises(DiscoveryError, match="about silent"):
            await DnsaddrResolver(f"127.0.0.1:{server.getsockname()[1]}").resolve(f"/dnsaddr/silent.example{ONE}")
