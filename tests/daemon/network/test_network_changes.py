"""The machine moves, or was asleep: everything is looked at again."""

import socket
from collections.abc import Iterator
from ipaddress import IPv4Address

import pytest
import trio
from trio.testing import MockClock

from contracts.libp2p_node import connect, open_libp2p_node
from coterie.network.connections.neighbors import Neighbors
from coterie.network.connections.network_changes import (
    ASLEEP_S_MIN,
    TICK_S,
    DefaultGateway,
    NetworkChangeMonitor,
    parse_default_gateway,
    wait_for_gateway_change,
)
from coterie.network.connections.reconnect import Reconnector
from coterie.network.connections.table import ConnectionTable
from coterie.network.own_addresses import OwnAddresses
from coterie.network.transport.connection import USER_TIMEOUT_MS, iter_layers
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
"""Two gateways, one that is down, half of the world by a VPN, and a line that needs no gateway."""


class Watched(NetworkChangeMonitor):
    """Counts the looks."""

    def __init__(self, jumps: Iterator[float]) -> None:
        unused = (
            OwnAddresses.__new__(OwnAddresses),
            ConnectionTable.__new__(ConnectionTable),
            Reconnector.__new__(Reconnector),
        )
        super().__init__(*unused, Neighbors(), lambda: next(jumps))
        self.looks = 0

    def refresh(self) -> None:
        self.looks += 1


async def test_a_machine_that_was_asleep_looks_again_once(autojump_clock: MockClock) -> None:
    watched = Watched(iter([100.0, 100.0, 100.0 + ASLEEP_S_MIN / 2, 3700.0, 3700.0, 3600.0, *[3600.0] * 10]))
    with trio.move_on_after(10.5 * TICK_S):
        await watched.run()
    assert watched.looks == 1


@pytest.mark.libp2p
async def test_who_gives_no_sign_is_cut_and_dialled_again_and_who_does_may_stay() -> None:
    async def no_answer(_: float) -> bool:
        await trio.lowlevel.checkpoint()
        return False

    async with open_libp2p_node(1) as here, open_libp2p_node(2) as alive, open_libp2p_node(3) as dead:
        await connect(here, alive, dead)
        connections = here.libp2p.components.connections
        contact = connections.get_session(dead.peer)
        assert contact
        for link in contact.links:
            link.coterie_transport.ping = no_answer
        here.libp2p.components.network_changes.refresh()
        await here.wait_until(lambda: here.get_stimuli(PeerDisconnected) == [PeerDisconnected(dead.peer)])
        await here.wait_until(lambda: here.get_stimuli(PeerConnected)[2:] == [PeerConnected(dead.peer)])


@pytest.mark.libp2p
async def test_the_kernel_watches_every_connection() -> None:
    async with open_libp2p_node(1) as here, open_libp2p_node(2) as there:
        await connect(here, there)
        sockets = [
            layer
            for station in (here, there)
            for contact in station.libp2p.components.connections
            for link in contact.links
            for layer in iter_layers(link.connection.muxed_conn)
            if isinstance(layer, trio.SocketStream)
        ]
        assert len(sockets) >= 2
        for each in sockets:
            assert each.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 4) == USER_TIMEOUT_MS.to_bytes(
                4, "little"
            )


def test_the_gateway_is_that_of_the_best_default_route() -> None:
    assert parse_default_gateway(ROUTES) == IPv4Address("192.168.8.1")
    assert parse_default_gateway(ROUTES.splitlines()[0]) is None


async def test_a_move_is_noticed_when_addresses_change_or_after_a_while(autojump_clock: MockClock) -> None:
    here, there = (DefaultGateway(IPv4Address(host), IPv4Address("10.0.0.9")) for host in ("10.0.0.1", "10.0.0.2"))
    addresses, now = OwnAddresses(list, ()), [here]
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_gateway_change, here, lambda: now[0], addresses, 10.0)
        await trio.sleep(25.0)
        now[0] = there
        addresses.notify_changed()
    assert trio.current_time() == 25.0
    async with trio.open_nursery() as nursery:
        nursery.start_soon(wait_for_gateway_change, there, lambda: now[0], addresses, 10.0)
        await trio.sleep(5.0)
        now[0] = here
    assert trio.current_time() == 35.0
