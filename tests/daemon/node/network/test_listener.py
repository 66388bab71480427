"""Tests for accepting connections, including IPv6 and clients that never complete a handshake."""

import socket
import struct
from contextlib import AsyncExitStack
from dataclasses import replace
from typing import TYPE_CHECKING

import pytest
import trio
import trio.lowlevel
import trio.testing
from structlog.testing import capture_logs

from contracts.libp2p_node import SETTINGS, connect, open_libp2p_node, wait_until_connected
from contracts.network_contract import DEADLINE_S, poll_until
from coterie.node.network.addresses import Multiaddr, split_multiaddr
from coterie.node.network.report import LiveCounters
from coterie.node.network.transport import listener as listening
from coterie.node.network.transport.admission import HostAdmission

if TYPE_CHECKING:
    from libp2p.io.abc import ReadWriteCloser

pytestmark = pytest.mark.libp2p


@pytest.mark.parametrize("address", ["/ip6/::1/tcp/0", "/ip6/::1/tcp/0/ws"])
async def test_peers_connect_over_ipv6(address: str) -> None:
    settings = replace(SETTINGS, listen=(address,))
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError as error:
        pytest.skip(f"this machine has no IPv6: {error}")
    async with open_libp2p_node(1, settings) as first, open_libp2p_node(2, settings) as second:
        await connect(first, second)
        (session,) = first.libp2p.components.connections
        assert {link.host for link in session.links} == {"::1"}


@pytest.mark.parametrize("address", ["/ip4/127.0.0.1/tcp/0", "/ip4/127.0.0.1/tcp/0/ws"])
async def test_connect_and_reset_does_not_affect_other_peers(address: str) -> None:
    async with open_libp2p_node(1, replace(SETTINGS, listen=(address,))) as node, open_libp2p_node(2) as member:
        for _ in range(20):
            with socket.create_connection(("127.0.0.1", node.libp2p.ports()[0])) as scanner:
                scanner.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # Send RST on close.
        await connect(node, member)


@pytest.mark.slow
async def test_stalled_handshakes_are_evicted_for_new_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listening, "HANDSHAKES_MAX", 4)
    async with open_libp2p_node(1) as node, open_libp2p_node(2) as member, AsyncExitStack() as silent:
        for _ in range(8):
            await silent.enter_async_context(await trio.open_tcp_stream("127.0.0.1", node.libp2p.ports()[0]))
        member.network.keep_connected(node.peer, node.network.addresses())
        with trio.fail_after(listening.HANDSHAKE_S_MAX / 4):
            await wait_until_connected(member, node)
        assert node.libp2p.counters().dropped["slow handshake"] >= 4


@pytest.mark.slow
async def test_connections_are_rate_limited_per_host() -> None:
    settings = replace(SETTINGS, handshake_burst_max=3.0, handshakes_per_s_max=2.0)
    async with open_libp2p_node(1, settings) as node, open_libp2p_node(2) as member:
        for _ in range(6):
            async with await trio.open_tcp_stream("127.0.0.1", node.libp2p.ports()[0]):
                pass
        await poll_until(lambda: node.libp2p.counters().dropped.get("too many arrivals from one host", 0) >= 2)
        member.network.keep_connected(node.peer, node.network.addresses())
        with trio.fail_after(DEADLINE_S):
            await wait_until_connected(member, node)


async def test_connection_during_listener_shutdown_logs_no_error() -> None:
    async def greet(connection: "ReadWriteCloser") -> None:
        await connection.close()

    with capture_logs() as logs:
        async with trio.open_nursery() as nursery:
            for _ in range(20):  # In about half of the iterations, the listener runs after its socket is closed.
                listener = listening.TcpListener(
                    greet, listening.wrap_plain_tcp, nursery, HostAdmission(SETTINGS), LiveCounters()
                )
                await listener.listen(Multiaddr("/ip4/127.0.0.1/tcp/0"))
                await trio.testing.wait_all_tasks_blocked()
                with socket.create_connection(("127.0.0.1", int(split_multiaddr(str(listener.get_addrs()[0]))[3]))):
                    await trio.lowlevel.checkpoint()
                    await listener.close()
    assert not [entry for entry in logs if entry["log_level"] != "debug"]
