"""Tests for resolving the host names in multiaddrs."""

from contextlib import asynccontextmanager
from dataclasses import replace

import dns.message
import dns.rdatatype
import dns.rrset
import pytest
import trio

from contracts.libp2p_node import SETTINGS, open_libp2p_node, wait_until_connected
from coterie.node.network import host_names
from coterie.node.network.host_names import resolve_host

pytestmark = pytest.mark.libp2p


@asynccontextmanager
async def open_dns_server():
    """Serve one A record, for peer.example, and yield the server's address."""

    async def serve():
        while True:
            data, client = await server.recvfrom(512)
            query = dns.message.from_wire(data)
            response, (question,) = dns.message.make_response(query), query.question
            if (question.name.to_text(), question.rdtype) == ("peer.example.", dns.rdatatype.A):
                response.answer.append(dns.rrset.from_text(question.name, 60, "IN", "A", "127.0.0.1"))
            await server.sendto(response.to_wire(), client)

    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 0))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            yield f"127.0.0.1:{server.getsockname()[1]}"
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize(("name", "uses_server"), [("localhost", False), ("localhost", True), ("peer.example", True)])
async def test_connects_by_host_name(name, uses_server):
    async with open_dns_server() as server, open_libp2p_node(1) as first:
        port = first.libp2p.report().addresses[0].address.split("/")[4]
        bootstrap = (f"/dns4/{name}/tcp/{port}/p2p/{first.peer}",)
        settings = replace(SETTINGS, bootstrap=bootstrap, dns_server=server if uses_server else None)
        async with open_libp2p_node(2, settings) as second:
            await wait_until_connected(second, first)


async def test_hosts_file_precedes_the_server(tmp_path, monkeypatch):
    monkeypatch.setattr(host_names, "HOSTS_FILE", tmp_path / "hosts")
    (tmp_path / "hosts").write_text("::1 peer.example\nbroken peer.example\n127.0.0.7\tbox Peer.Example # comment\n")
    async with open_dns_server() as server:
        assert await resolve_host("dns", "peer.example", server) == ("127.0.0.7", "::1")
        with pytest.raises(OSError, match="cannot resolve comment"):
            await resolve_host("dns4", "comment", server)
