"""Tests for detecting network changes and resume from suspend."""

import socket
from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest
import trio
from trio.testing import MockClock

from contracts.libp2p_node import connect, open_libp2p_node
from coterie.node.network.connections.neighbors import Neighbors
from coterie.node.network.connections.network_changes import (
    ASLEEP_S_MIN,
    TICK_S,
    DefaultGateway,
    NetworkChangeMonitor,
    parse_default_gateway,
    wait_for_gateway_change,
)
from coterie.node.network.connections.reconnect import Reconnector
from coterie.node.network.connections.table import ConnectionTable
from coterie.node.network.own_addresses import OwnAddresses
from coterie.node.network.transport.connection import USER_TIMEOUT_MS, iter_layers
from coterie_protocols.stimuli import PeerConnected, PeerDisconnected

ROUTES = """\
Iface	Destination	Gateway 	Flags	RefCnt	Use	Metric	Mask		MTU	Window	IRTT
wlan0	00000000	0107A8C0	0003	0	0	600	00000000	0	0	0
eth0	00000000	0108A8C0	0003	0	0	100	00000000	0	0	0
eth1	00000000	0109A8C0	0002	0	0	1	00000000	0	0	0
vpn0	00000000	010AA8C0	0003	0	0	1	00000080	0	0	0
ppp0	00000000	00000000	0001	0	0	1	00000000	0	0	0
eth0	0008A8C0	00000000	0001	0	0	100	00FFFFFF	0	0	0
"""
"""Two default gateways, a route that is down, a VPN route for half of the address space, and a point-to-point link."""


class CountingMonitor(NetworkChangeMonitor):
    """A monitor that counts its refreshes."""

    def __init__(self, jumps: Iterator[float]) -> None:
        unused = (
            OwnAddresses.__new__(OwnAddresses),
            ConnectionTable.__new__(ConnectionTable),
            Reconnector.__new__(Reconnector),
        )
        super().__init__(*unused, Neighbors(), lambda: next(jumps))
        self.refresh_count = 0

    def refresh(self) -> None:
        self.refresh_count += 1


async def test_resume_from_suspend_triggers_one_refresh(autojump_clock: MockClock) -> None:
    monitor = CountingMonitor(iter([100.0, 100.0, 100.0 + ASLEEP_S_MIN / 2, 3700.0, 3700.0, 3600.0, *[3600.0] * 10]))
    with trio.move_on_after(10.5 * TICK_S):
        await monitor.run()
    assert monitor.refresh_count == 1


@pytest.mark.slow
@pytest.mark.libp2p
async def test_refresh_reconnects_only_unresponsive_peers() -> None:
    async def no_answer(_: float) -> bool:
        await trio.lowlevel.checkpoint()
        return False

    async with open_libp2p_node(1) as local, open_libp2p_node(2) as alive, open_libp2p_node(3) as dead:
        await connect(local, alive, dead)
        connections = local.libp2p.components.connections
        session = connections.get_session(dead.peer)
        assert session
        for link in session.links:
            link.coterie_transport.ping = no_answer
        local.libp2p.components.network_changes.refresh()
        await local.wait_until(lambda: local.get_stimuli(PeerDisconnected) == [PeerDisconnected(dead.peer)])
        await local.wait_until(lambda: local.get_stimuli(PeerConnected)[2:] == [PeerConnected(dead.peer)])


@pytest.mark.libp2p
async def test_every_connection_sets_tcp_user_timeout() -> None:
    async with open_libp2p_node(1) as local, open_libp2p_node(2) as remote:
        await connect(local, remote)
        sockets = [
            layer
            for node in (local, remote)
            for session in node.libp2p.components.connections
            for link in session.links
            for layer in iter_layers(link.connection.muxed_conn)
            if isinstance(layer, trio.SocketStream)
        ]
        assert len(sockets) >= 2
        for stream in sockets:
            assert stream.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 4) == USER_TIMEOUT_MS.to_bytes(
                4, "little"
            )


def test_gateway_comes_from_the_best_default_route() -> None:
    assert parse_default_gateway(ROUTES) == IPv4Address("192.168.8.1")
    assert parse_default_gateway(ROUTES.splitlines()[0]) is None


async def test_gateway_change_is_detected_on_address_change_or_by_polling(autojump_clock: MockClock) -> None:
    first, second = (DefaultGateway(IPv4Address(host), IPv4Address("10.0.0.9")) for host in ("10.0.0.1", "10.0.0.2"))
    addresses, current = OwnAddresses(list, ()), [first]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_gateway_change, first, lambda: current[0], addresses, 10.0)
        await trio.sleep(25.0)
        current[0] = second
        addresses.notify_changed()
    assert trio.current_time() == 25.0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_gateway_change, second, lambda: current[0], addresses, 10.0)
        await trio.sleep(5.0)
        current[0] = first
    assert trio.current_time() == 35.0
