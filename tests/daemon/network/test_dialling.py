"""Several parts may ask the dialler for one peer at once."""

from types import SimpleNamespace
from typing import Any, cast

import trio
import trio.testing

from contracts.libp2p_node import SETTINGS, make_node_key
from coterie.network.addresses import Multiaddr
from coterie.network.connections.dialer import Dialer
from coterie.network.report import LiveCounters

PEER = make_node_key(1).peer_id
ADDRESS = Multiaddr("/ip4/127.0.0.1/tcp/9")


async def test_two_that_want_the_same_peer_share_one_dial() -> None:
    connected: list[object] = []

    async def dial_addr(address: Multiaddr, _: object) -> None:
        await trio.testing.wait_all_tasks_blocked()
        connected.append(address)

    def contact(_: object) -> object | None:
        return connected[0] if connected else None

    swarm, connections = SimpleNamespace(dial_addr=dial_addr), SimpleNamespace(contact=contact)
    dialler = Dialer(SETTINGS, cast(Any, swarm), cast(Any, connections), LiveCounters())
    outcomes: list[bool] = []

    async def dial() -> None:
        outcomes.append(await dialler.dial(PEER, [ADDRESS], "test"))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(dial)
        nursery.start_soon(dial)
    assert outcomes == [True, True]
    assert connected == [ADDRESS]
