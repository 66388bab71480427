"""Tests to which peers we stay connected, and for how long."""

import random
from dataclasses import replace
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import Mock

import trio
import trio.testing

from contracts.libp2p_node import SETTINGS, make_node_key
from coterie.network.connections.address_book import AddressBook
from coterie.network.connections.reconnect import Reconnector
from coterie.network.report import LiveCounters
from coterie.network.settings import NetworkSettings
from coterie_protocols.identity import PeerId

OWN, MEMBER = make_node_key(1).peer_id, make_node_key(2).peer_id
SETTINGS_OF_MANY = replace(SETTINGS, members_dialed_max=0, on_demand_idle_s=60.0)


def keepers_of(
    nursery: trio.Nursery, settings: NetworkSettings, here: dict[PeerId, object], dial: object, own: PeerId = OWN
) -> Reconnector:
    """Makes the keepers of a peer to which all in `here` are connected."""
    return Reconnector(
        settings,
        nursery,
        dialer=cast(Any, SimpleNamespace(dial=dial, is_dialling=Mock(return_value=False))),
        connections=cast(
            Any, SimpleNamespace(contact=here.get, refused_for_s=Mock(return_value=0.0), publish_results=here.pop)
        ),
        address_book=AddressBook(),
        targets=cast(Any, SimpleNamespace(of=Mock(return_value=()))),
        local_peer=own,
        is_member=lambda _: True,
        rng=random.Random(1),
        counters=LiveCounters(),
    )


async def test_a_member_that_was_visited_stays_until_nobody_has_come_for_a_while(
    autojump_clock: trio.testing.MockClock,
) -> None:
    here: dict[PeerId, object] = {}

    async def dial(peer: PeerId, *_: object) -> bool:
        here[peer] = SimpleNamespace(gone=trio.Event())
        return True

    async with trio.open_nursery() as nursery:
        keepers = keepers_of(nursery, SETTINGS_OF_MANY, here, dial)
        keepers.track(MEMBER)
        for _ in range(3):
            async with keepers.connect_on_demand(MEMBER):
                assert MEMBER in here
            await trio.sleep(50.0)
        assert MEMBER in here
        await trio.sleep(11.0)
        assert MEMBER not in here
        nursery.cancel_scope.cancel()


async def test_who_comes_while_its_dial_waits_for_its_turn_is_not_dialled(
    autojump_clock: trio.testing.MockClock,
) -> None:
    here: dict[PeerId, object] = {}
    dialled: list[PeerId] = []

    async def dial(peer: PeerId, *_: object) -> bool:
        dialled.append(peer)
        await trio.sleep(1.0)
        for each in others:  # meanwhile all of them have come
            here[each] = SimpleNamespace(gone=trio.Event())
        return True

    others = [make_node_key(number).peer_id for number in range(2, 6)]
    async with trio.open_nursery() as nursery:
        keepers = keepers_of(nursery, replace(SETTINGS, concurrent_member_dials_max=1), here, dial)
        for other in others:
            keepers.track(other, is_mutual=False)
        await trio.sleep(10.0)
        nursery.cancel_scope.cancel()
    assert len(dialled) == 1


async def test_while_others_come_one_after_the_other_they_keep_the_lead(autojump_clock: trio.testing.MockClock) -> None:
    lesser, greater = sorted((OWN, MEMBER))
    dialled: list[float] = []

    async def dial(*_: object) -> bool:
        dialled.append(trio.current_time() - began)
        return False

    settings = replace(SETTINGS, head_start_s=2.0)
    async with trio.open_nursery() as nursery:
        began = trio.current_time()
        keepers = keepers_of(nursery, settings, {}, dial, own=greater)
        keepers.track(lesser)
        for _ in range(3):
            await trio.sleep(1.5)
            keepers.on_connected(make_node_key(9).peer_id)
        await trio.sleep(10.0)
        nursery.cancel_scope.cancel()
    assert dialled[0] == 3 * 1.5 + settings.head_start_s
