"""Through a relay, everything is as without one: the contract of every network holds."""

from collections.abc import AsyncGenerator

import pytest

from contracts.libp2p_node import open_libp2p_node
from contracts.network_contract import NetworkContract, NodePair
from contracts.relay_helpers import UNDIALABLE_SETTINGS, connect_to, get_relayed_peers, reserve, speed_up_relaying
from coterie_protocols.stimuli import PeerConnected

pytestmark = pytest.mark.libp2p


class TestRelayed(NetworkContract):
    """Two stations that can dial neither each other nor anybody but the relay."""

    @pytest.fixture
    async def pair(self, monkeypatch: pytest.MonkeyPatch) -> AsyncGenerator[NodePair]:
        """Connects two peers by a relay, which they then forget."""
        speed_up_relaying(monkeypatch)
        async with (
            open_libp2p_node(1) as relay,
            open_libp2p_node(2, UNDIALABLE_SETTINGS) as left,
            open_libp2p_node(3, UNDIALABLE_SETTINGS) as right,
        ):
            await reserve(left, relay)
            await connect_to(right, left)
            assert get_relayed_peers(right) == {left.peer}
            for station in (left, right):
                station.stimuli[:] = [it for it in station.stimuli if getattr(it, "peer", None) != relay.peer]
            yield NodePair(left, right)

    async def test_both_learn_of_the_connection_once(self, pair: NodePair) -> None:
        """Beside that to the relay."""
        for here, there in ((pair.left, pair.right), (pair.right, pair.left)):
            assert here.get_stimuli(PeerConnected) == [PeerConnected(there.peer)]
            assert there.peer in here.network.connected()
