"""Tests for concurrent dials to the same peer."""

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing

from contracts.libp2p_node import SETTINGS, make_node_key
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.connections.dialer import Dialer
from coterie.node.network.report import LiveCounters

PEER = make_node_key(1).peer_id
ADDRESS = Multiaddr("/ip4/127.0.0.1/tcp/9")


async def test_concurrent_dials_to_one_peer_are_coalesced() -> None:
    connected: list[object] = []

    async def dial_addr(address: Multiaddr, _: object) -> None:
        await trio.testing.wait_all_tasks_blocked()
        connected.append(address)

    def get_session(_: object) -> object | None:
        return connected[0] if connected else None

    swarm, connections = SimpleNamespace(dial_addr=dial_addr), SimpleNamespace(get_session=get_session, local_peer="")
    dialer = Dialer(SETTINGS, cast(Any, swarm), cast(Any, connections), LiveCounters())
    outcomes: list[bool] = []

    async def dial() -> None:
        outcomes.append(await dialer.dial(PEER, [ADDRESS], "test"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(dial)
        nursery.start_soon(dial)
    assert outcomes == [True, True]
    assert connected == [ADDRESS]
