"""Tests that the simulated network satisfies the contract of the real one."""

from collections.abc import AsyncIterator
from random import Random

import pytest
import trio

from contracts.network_contract import NetworkContract, NetworkNode, NodePair
from coterie_protocols.identity import SigningKey
from simulation.faults import NetworkConditions
from simulation.network import Medium, MemoryNetwork


@pytest.fixture
async def pair() -> AsyncIterator[NodePair]:
    medium = Medium(NetworkConditions((), Random(1)), Random(2))
    medium.begin()
    left, right = _make_node(medium, "left"), _make_node(medium, "right")
    async with trio.open_nursery() as nursery:
        for node in (left, right):
            assert isinstance(node.network, MemoryNetwork)
            node.network.rise()
            nursery.start_soon(node.network.run)
        left.network.keep_connected(right.peer, right.network.addresses())
        await left.wait_until(lambda: bool(left.stimuli))
        await right.wait_until(lambda: bool(right.stimuli))
        yield NodePair(left, right)
        nursery.cancel_scope.cancel()


def _make_node(medium: Medium, name: str) -> NetworkNode:
    node = NetworkNode()
    key = SigningKey(Random(name).randbytes(32))
    node.network = MemoryNetwork(medium, name, key.peer_id, node.deliver, node.serve, node.is_member)
    return node


class TestMemoryNetwork(NetworkContract):
    """Runs the network contract against MemoryNetwork."""
