"""Tests that two members sync while a non-member floods one of them. `bench_flood` measures the cost."""

import sys
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import trio

from contracts.libp2p_node import SETTINGS
from contracts.network_contract import poll_until
from coterie_protocols.stimuli import PeerDisconnected
from support.honest_pair import open_honest_pair

pytestmark = pytest.mark.libp2p

FLOODER = Path(__file__).resolve().parents[3] / "support" / "flooder.py"


@pytest.mark.slow
async def test_flood_neither_blocks_sync_nor_leaks_connections() -> None:
    # Data from a disconnected non-member is drained until this timeout.
    settings = replace(SETTINGS, untrusted_s_max=5.0)
    async with open_honest_pair(settings) as pair, trio.open_nursery() as nursery:
        victim = pair.left
        command = [sys.executable, str(FLOODER), victim.network.addresses()[0], victim.peer]
        flood: trio.Process = await nursery.start(partial(trio.run_process, command, check=False))
        await poll_until(lambda: bool(victim.libp2p.counters().dropped.get("too many arrivals from one host")))
        for _ in range(10):
            await pair.exchange()
        assert flood.returncode is None
        flood.kill()
        await poll_until(lambda: victim.network.connected() == frozenset((pair.right.peer,)))
        await pair.exchange()
        assert PeerDisconnected(pair.right.peer) not in victim.stimuli
