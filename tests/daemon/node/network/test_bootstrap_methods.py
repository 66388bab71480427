"""Tests for the bootstrap methods: address book, relayed addresses and dnsaddr resolution."""

from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import asynccontextmanager

import dns.message
import dns.rcode
import dns.rrset
import pytest
import trio

from coterie.node.network.addresses import PeerInfo
from coterie.node.network.bootstrap import methods
from coterie.node.network.bootstrap.methods import DiscoveryError, DnsaddrResolver, KnownPeers, RelayedPeers
from coterie.node.network.connections.address_book import AddressBook
from coterie_protocols.identity import PeerId

OFFLINE, ONLINE, RELAYED = PeerId("away"), PeerId("here"), PeerId("relayed")

ONE = "/p2p/QmNnooDu7bfjPFoTZYxMNLWUQJyrVwtbZg5gBMjTezGAJN"
TWO = "/p2p/QmQCU2EcMqAqQPR2i9bChDtGNJchTbq5TbXJJ16u19uLTa"


def make_address_book() -> AddressBook:
    """Return an address book with two directly reachable members and one that has only a relay address."""
    make_address_book = AddressBook()
    make_address_book.add_addresses(OFFLINE, ["/ip4/192.0.2.1/tcp/1"], "told")
    make_address_book.add_addresses(ONLINE, ["/ip4/192.0.2.2/tcp/2"], "told")
    make_address_book.add_addresses(RELAYED, ["/ip4/192.0.2.2/tcp/2/p2p/here/p2p-circuit"], "told")
    return make_address_book


async def test_known_peers_returns_offline_members() -> None:
    results = await KnownPeers(
        make_address_book(), lambda: {OFFLINE, ONLINE, RELAYED}, lambda: {ONLINE, RELAYED}
    ).find_peers()
    assert results == [PeerInfo(OFFLINE, ("/ip4/192.0.2.1/tcp/1",))]


async def test_known_peers_excludes_removed_members() -> None:
    assert (
        await KnownPeers(make_address_book(), lambda: {ONLINE, RELAYED}, lambda: {ONLINE, RELAYED}).find_peers() == []
    )


async def test_only_directly_connected_members_are_used_as_relays() -> None:
    results = await RelayedPeers(make_address_book(), lambda: {OFFLINE}, lambda: {ONLINE, RELAYED}).find_peers()
    assert results == [PeerInfo(OFFLINE, ("/ip4/192.0.2.2/tcp/2/p2p/here/p2p-circuit",))]
    assert await RelayedPeers(make_address_book(), lambda: {OFFLINE}, lambda: {RELAYED}).find_peers() == []


@asynccontextmanager
async def dns_server(records: Mapping[str, Sequence[str]]) -> AsyncGenerator[DnsaddrResolver]:
    """Serve the given TXT records by name, and NXDOMAIN for all other names."""
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_serve_queries, server, records)
            yield DnsaddrResolver(f"127.0.0.1:{server.getsockname()[1]}")
            nursery.cancel_scope.cancel()


async def _serve_queries(server: trio.socket.SocketType, records: Mapping[str, Sequence[str]]) -> None:
    while True:
        data, client = await server.recvfrom(4096)
        query = dns.message.from_wire(data)
        response = dns.message.make_response(query)
        name = query.question[0].name
        texts = records.get(name.to_text(omit_final_dot=True))
        if texts is None:
            response.set_rcode(dns.rcode.NXDOMAIN)
        else:
            response.answer.append(dns.rrset.from_text(name, 60, "IN", "TXT", *(f'"{text}"' for text in texts)))
        await server.sendto(response.to_wire(), client)


async def test_dnsaddr_is_resolved_recursively() -> None:
    records = {
        "_dnsaddr.nodes.example": [f"dnsaddr=/dnsaddr/one.nodes.example{ONE}", f"dnsaddr=/ip4/192.0.2.2/tcp/4001{TWO}"],
        "_dnsaddr.one.nodes.example": [
            f"dnsaddr=/ip4/192.0.2.1/tcp/4001{ONE}",
            f"dnsaddr=/ip6/2001:db8::1/tcp/4001{ONE}",
            "v=spf1 -all",
        ],
    }
    async with dns_server(records) as resolver:
        results = await resolver.resolve(f"/dnsaddr/nodes.example{ONE}")
        assert results == (f"/ip4/192.0.2.1/tcp/4001{ONE}", f"/ip6/2001:db8::1/tcp/4001{ONE}")
        assert await resolver.resolve(f"/dnsaddr/nodes.example{TWO}") == (f"/ip4/192.0.2.2/tcp/4001{TWO}",)


async def test_other_addresses_are_returned_unchanged() -> None:
    assert await DnsaddrResolver("127.0.0.1:1").resolve(f"/dns4/one.example/tcp/1{ONE}") == (
        f"/dns4/one.example/tcp/1{ONE}",
    )


async def test_missing_or_cyclic_dnsaddr_raises() -> None:
    records = {
        "_dnsaddr.other.example": [f"dnsaddr=/ip4/192.0.2.2/tcp/4001{TWO}"],
        "_dnsaddr.circle.example": [f"dnsaddr=/dnsaddr/circle.example{ONE}"],
    }
    async with dns_server(records) as resolver:
        for name in ("other.example", "circle.example"):
            with pytest.raises(DiscoveryError, match=f"{name} has no address for this peer"):
                await resolver.resolve(f"/dnsaddr/{name}{ONE}")
        with pytest.raises(DiscoveryError, match="does not exist"):
            await resolver.resolve(f"/dnsaddr/nowhere.example{ONE}")


async def test_unresponsive_dns_server_times_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(methods, "LOOKUP_TIMEOUT_S", 0.1)
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        with pytest.raises(DiscoveryError, match=r"lookup of silent\.example timed out"):
            await DnsaddrResolver(f"127.0.0.1:{server.getsockname()[1]}").resolve(f"/dnsaddr/silent.example{ONE}")
