"""Runs the `Network` contract tests over a relayed connection."""

from collections.abc import AsyncGenerator

import pytest

from contracts.libp2p_node import open_libp2p_node
from contracts.network_contract import NetworkContract, NodePair
from contracts.relay_helpers import UNDIALABLE_SETTINGS, connect_to, get_relayed_peers, reserve, speed_up_relaying
from coterie_protocols.stimuli import PeerConnected

pytestmark = [pytest.mark.slow, pytest.mark.libp2p]


class TestRelayed(NetworkContract):
    """Two nodes that can dial only the relay."""

    @pytest.fixture
    async def pair(self, monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[NodePair]:
        """Connect two nodes through a relay and discard their stimuli about the relay."""
        speed_up_relaying(monkeypatch)
        async with (
            open_libp2p_node(1) as relay,
            open_libp2p_node(2, UNDIALABLE_SETTINGS) as left,
            open_libp2p_node(3, UNDIALABLE_SETTINGS) as right,
        ):
            await reserve(left, relay)
            await connect_to(right, left)
            assert get_relayed_peers(right) == {left.peer}
            for node in (left, right):
                node.stimuli[:] = [
                    stimulus for stimulus in node.stimuli if getattr(stimulus, "peer", None) != relay.peer
                ]
            yield NodePair(left, right)

    async def test_both_peers_are_notified_of_the_connection_once(self, pair: NodePair) -> None:
        """The connection to the relay is not counted."""
        for local, remote in ((pair.left, pair.right), (pair.right, pair.left)):
            assert local.get_stimuli(PeerConnected) == [PeerConnected(remote.peer)]
            assert remote.peer in local.network.connected()
