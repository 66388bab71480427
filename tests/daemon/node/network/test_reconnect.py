"""Tests for the reconnector, which decides which peers to stay connected to and for how long."""

import random
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import trio
import trio.testing

from contracts.libp2p_node import SETTINGS, make_node_key
from coterie.node.network.connections.address_book import AddressBook
from coterie.node.network.connections.reconnect import Reconnector
from coterie.node.network.report import LiveCounters
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.identity import PeerId

LOCAL_PEER, MEMBER = make_node_key(1).peer_id, make_node_key(2).peer_id
ON_DEMAND_SETTINGS = replace(SETTINGS, members_dialed_max=0, on_demand_idle_s=60.0)


def make_reconnector(
    nursery: trio.Nursery,
    settings: NetworkSettings,
    sessions: dict[PeerId, object],
    dial: object,
    local_peer: PeerId = LOCAL_PEER,
) -> Reconnector:
    """Return the reconnector of a peer that is connected to the peers in `sessions`."""
    return Reconnector(
        settings,
        nursery,
        dialer=cast(Any, SimpleNamespace(dial=dial, is_dialing=Mock(return_value=False))),
        connections=cast(
            Any,
            SimpleNamespace(
                get_session=sessions.get, get_ban_remaining_s=Mock(return_value=0.0), disconnect=sessions.pop
            ),
        ),
        address_book=AddressBook(),
        targets=cast(Any, SimpleNamespace(get_addresses=Mock(return_value=()))),
        local_peer=local_peer,
        is_member=lambda _: True,
        rng=random.Random(1),
        counters=LiveCounters(),
    )


async def test_on_demand_connection_closes_after_the_idle_timeout(
    autojump_clock: trio.testing.MockClock,
) -> None:
    sessions: dict[PeerId, object] = {}

    async def dial(peer: PeerId, *_: object) -> bool:
        sessions[peer] = SimpleNamespace(closed=trio.Event())
        return True

    async with trio.open_nursery() as nursery:
        reconnector = make_reconnector(nursery, ON_DEMAND_SETTINGS, sessions, dial)
        reconnector.track(MEMBER)
        for _ in range(3):
            async with reconnector.connect_on_demand(MEMBER):
                assert MEMBER in sessions
            await trio.sleep(50.0)
        assert MEMBER in sessions
        await trio.sleep(11.0)
        assert MEMBER not in sessions
        nursery.cancel_scope.cancel()


async def test_queued_dial_is_skipped_if_the_peer_connects_first(
    autojump_clock: trio.testing.MockClock,
) -> None:
    sessions: dict[PeerId, object] = {}
    dials: list[PeerId] = []

    async def dial(peer: PeerId, *_: object) -> bool:
        dials.append(peer)
        await trio.sleep(1.0)
        for other_peer in others:  # All of them connect in the meantime.
            sessions[other_peer] = SimpleNamespace(closed=trio.Event())
        return True

    others = [make_node_key(number).peer_id for number in range(2, 6)]
    async with trio.open_nursery() as nursery:
        reconnector = make_reconnector(nursery, replace(SETTINGS, concurrent_member_dials_max=1), sessions, dial)
        for other in others:
            reconnector.track(other, is_mutual=False)
        await trio.sleep(10.0)
        nursery.cancel_scope.cancel()
    assert len(dials) == 1


async def test_each_inbound_connection_extends_the_head_start(autojump_clock: trio.testing.MockClock) -> None:
    lesser, greater = sorted((LOCAL_PEER, MEMBER))
    dials: list[float] = []

    async def dial(*_: object) -> bool:
        dials.append(trio.current_time() - started_at)
        return False

    settings = replace(SETTINGS, head_start_s=2.0)
    async with trio.open_nursery() as nursery:
        started_at = trio.current_time()
        reconnector = make_reconnector(nursery, settings, {}, dial, local_peer=greater)
        reconnector.track(lesser)
        for _ in range(3):
            await trio.sleep(1.5)
            reconnector.on_connected(make_node_key(9).peer_id)
        await trio.sleep(10.0)
        nursery.cancel_scope.cancel()
    assert dials[0] == 3 * 1.5 + settings.head_start_s
