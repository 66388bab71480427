"""Tests for member discovery through third-party nodes of a local DHT on loopback."""

from collections.abc import Sequence
from dataclasses import replace
from itertools import pairwise
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import base58
import pytest
import trio
from trio.testing import MockClock

from contracts.dht_node import DhtNode
from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import (
    SETTINGS,
    Libp2pNode,
    MemoryPeerStore,
    make_node_key,
    open_libp2p_node,
    wait_until_connected,
)
from contracts.network_contract import poll_until
from coterie.node.network import composition
from coterie.node.network.addresses import Multiaddr, PeerInfo
from coterie.node.network.connections.neighbors import Neighbors
from coterie.node.network.discovery import dht, kad_lookups
from coterie.node.network.discovery.dht import LOCAL_PROTOCOL, PROTOCOL, DhtDiscovery
from coterie.node.network.discovery.kademlia import KadKind, KadMessage
from coterie.node.network.report import Reporters
from coterie.node.network.settings import NetworkSettings
from coterie_protocols.effects import Aliases
from coterie_protocols.encoding import Cid, encode_link
from coterie_protocols.membership.rendezvous import EPOCH_MS, OVERLAP_MS, derive_rendezvous_key
from coterie_protocols.stimuli import HandshakeCompleted

if TYPE_CHECKING:
    from libp2p.host.basic_host import BasicHost

pytestmark = pytest.mark.libp2p
UNREACHABLE_NODE = f"/ip4/127.0.0.1/tcp/9/p2p/{make_node_key(99).peer_id}"

LOOPBACK = (Multiaddr("/ip4/127.0.0.1/tcp/0"),)


def format_address(node: HostilePeer) -> str:
    """Return the node's address in the format of the `ipfs_nodes` setting."""
    return f"{node.host.get_transport_addrs()[0]}/p2p/{node.peer}"


@pytest.fixture
def fast_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the intervals between discovery rounds."""
    for name in ("RETRY_BASE_S", "RETRY_CAP_S", "ROUND_INTERVAL_S", "CHECK_INTERVAL_S"):
        monkeypatch.setattr(dht, name, 0.05)


@pytest.fixture
def inbound_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Treat a node that connects to the member as one that the member has dialed."""
    monkeypatch.setattr(kad_lookups, "_was_dialed", lambda session: True)


def make_settings(node: str = UNREACHABLE_NODE) -> NetworkSettings:
    """Return settings that list one DHT node and no members."""
    return replace(SETTINGS, public=True, ipfs_nodes=(node,))


def has_provided(member: Libp2pNode) -> bool:
    """Return whether the member has published a provider record."""
    report = member.libp2p.report().dht
    return report is not None and report.provided_age_s is not None


@pytest.mark.slow
async def test_members_discover_each_other_through_a_shared_node() -> None:
    async with open_hostile_peer(1, listen=LOOPBACK) as node:
        DhtNode(node.host, LOCAL_PROTOCOL)
        settings = make_settings(format_address(node))
        async with open_libp2p_node(2, settings) as local:
            local.non_members.add(node.peer)
            await poll_until(lambda: has_provided(local))
            async with open_libp2p_node(3, settings) as remote:
                remote.non_members.add(node.peer)
                await wait_until_connected(remote, local)
                await local.wait_until(
                    lambda: local.get_stimuli(HandshakeCompleted) == [HandshakeCompleted(remote.peer)]
                )
                assert HandshakeCompleted(node.peer) not in [*local.stimuli, *remote.stimuli]


@pytest.mark.slow
async def test_long_offline_member_finds_a_member_that_awaits_it(fast_rounds: None) -> None:
    """The two know each other's keys but share no address or alias."""
    async with open_hostile_peer(1, listen=LOOPBACK) as node:
        DhtNode(node.host, LOCAL_PROTOCOL)
        settings = replace(make_settings(format_address(node)), aliases=Aliases(("new",), ("new",)))
        sleeper, awake = make_node_key(3).peer_id, make_node_key(2).peer_id
        async with open_libp2p_node(2, settings, awaited=lambda: (sleeper,)) as local:
            local.non_members.add(node.peer)
            await poll_until(lambda: has_provided(local))
            settings = replace(settings, aliases=None)
            async with open_libp2p_node(3, settings, members=lambda: (sleeper, awake)) as remote:
                remote.non_members.add(node.peer)
                await wait_until_connected(remote, local)


@pytest.mark.slow
async def test_older_release_is_found_under_its_own_rendezvous_key(fast_rounds: None) -> None:
    async with open_hostile_peer(1, listen=LOOPBACK) as node:
        DhtNode(node.host, LOCAL_PROTOCOL)
        settings = make_settings(format_address(node))
        async with open_libp2p_node(3, settings) as older:
            older.non_members.add(node.peer)
            await poll_until(lambda: has_provided(older))
            settings = replace(settings, aliases=Aliases(("new",), ("new",)))
            async with open_libp2p_node(2, settings, awaited=lambda: (older.peer,)) as local:
                local.non_members.add(node.peer)
                await wait_until_connected(local, older)


class FixedReplyNode(DhtNode):
    """A DHT node that returns the same peers for every query."""

    def __init__(self, host: "BasicHost", peers: Sequence[PeerInfo], protocol: str) -> None:
        super().__init__(host, protocol)
        self.fixed_peers = tuple(peers)

    def reply(self, request: KadMessage) -> KadMessage:
        return KadMessage(request.kind, request.key, self.fixed_peers, self.fixed_peers)


@pytest.mark.usefixtures("inbound_nodes")
async def test_local_addresses_from_the_public_dht_are_not_dialed(fast_rounds: None) -> None:
    """No local DHT node is configured, so the connected node counts as part of the public DHT."""
    settings = replace(SETTINGS, public=True)
    async with open_libp2p_node(1, settings) as member, open_libp2p_node(2) as local_peer, open_hostile_peer(3) as node:
        member.non_members |= {node.peer, local_peer.peer}
        dht_node = FixedReplyNode(node.host, [PeerInfo(local_peer.peer, local_peer.libp2p.addresses())], PROTOCOL)
        await node.dial(member)
        await poll_until(lambda: node.peer in member.network.connected())
        await poll_until(lambda: len(dht_node.requests) >= 3)
        assert member.libp2p.counters().dials == 0
        assert local_peer.stimuli == []


@pytest.mark.usefixtures("inbound_nodes")
async def test_stale_or_false_provider_records_are_harmless(fast_rounds: None) -> None:
    async with open_hostile_peer(3) as node, open_libp2p_node(4, replace(SETTINGS, coterie=Cid("another"))) as other:
        stale_providers = [
            PeerInfo(make_node_key(number).peer_id, ("/ip4/127.0.0.1/tcp/9",)) for number in range(20, 30)
        ]
        FixedReplyNode(node.host, [*stale_providers, PeerInfo(other.peer, other.libp2p.addresses())], LOCAL_PROTOCOL)
        async with open_libp2p_node(1, make_settings()) as member:
            member.non_members |= {node.peer, other.peer}
            other.non_members.add(member.peer)
            await node.dial(member)
            await poll_until(lambda: other.peer in member.network.connected())
            await poll_until(lambda: member.libp2p.counters().dial_failures >= 10)
            assert not member.get_stimuli(HandshakeCompleted)
            assert not other.get_stimuli(HandshakeCompleted)


class AddresslessProviderNode(FixedReplyNode):
    """A node that returns providers without addresses, as old nodes and old records do."""

    def reply(self, request: KadMessage) -> KadMessage:
        """Return provider IDs for GET_PROVIDERS, and addresses only for a lookup of that exact peer."""
        if request.kind is KadKind.GET_PROVIDERS:
            return KadMessage(
                request.kind, request.key, providers=tuple(PeerInfo(info.peer, ()) for info in self.fixed_peers)
            )
        matches = tuple(info for info in self.fixed_peers if base58.b58decode(info.peer) == request.key)
        return KadMessage(request.kind, request.key, matches)


@pytest.mark.slow
@pytest.mark.usefixtures("inbound_nodes")
async def test_provider_without_addresses_is_looked_up_by_peer_id(fast_rounds: None) -> None:
    async with (
        open_hostile_peer(3) as node,
        open_libp2p_node(1, make_settings()) as local,
        open_libp2p_node(2) as remote,
    ):
        local.non_members.add(node.peer)
        AddresslessProviderNode(node.host, [PeerInfo(remote.peer, remote.libp2p.addresses())], LOCAL_PROTOCOL)
        await node.dial(local)
        await wait_until_connected(local, remote)


@pytest.mark.usefixtures("inbound_nodes")
async def test_both_rendezvous_keys_are_used_around_an_epoch_boundary(
    fast_rounds: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(composition, "unix_ms", lambda: 20_000 * EPOCH_MS - OVERLAP_MS // 2)
    keys = {encode_link(derive_rendezvous_key(SETTINGS.coterie, epoch))[2:] for epoch in (19_999, 20_000)}
    async with open_hostile_peer(3) as node, open_libp2p_node(1, make_settings()) as member:
        member.non_members.add(node.peer)
        dht_node = FixedReplyNode(node.host, (), LOCAL_PROTOCOL)
        await node.dial(member)
        await poll_until(lambda: dht_node.keys(KadKind.GET_PROVIDERS) == dht_node.keys(KadKind.ADD_PROVIDER) == keys)


class OldNode(FixedReplyNode):
    """A node that returns the other node's address and a provider without addresses."""

    def reply(self, request: KadMessage) -> KadMessage:
        other, provider = self.fixed_peers
        return KadMessage(request.kind, request.key, (other,), (PeerInfo(provider.peer, ()),))


class NewNode(FixedReplyNode):
    """A node that stores provider records with addresses and knows no closer peers."""

    def reply(self, request: KadMessage) -> KadMessage:
        return KadMessage(request.kind, request.key, (), self.fixed_peers)


async def test_provider_is_dialed_at_the_address_from_the_second_node() -> None:
    async with open_hostile_peer(3, listen=LOOPBACK) as old, open_hostile_peer(4, listen=LOOPBACK) as new:
        async with open_libp2p_node(2) as remote:
            provider = PeerInfo(remote.peer, remote.libp2p.addresses())
            NewNode(new.host, [provider], LOCAL_PROTOCOL)
            OldNode(old.host, [PeerInfo(new.peer, (str(new.host.get_transport_addrs()[0]),)), provider], LOCAL_PROTOCOL)
            async with open_libp2p_node(1, make_settings(format_address(old))) as local:
                local.non_members |= {old.peer, new.peer}
                await wait_until_connected(local, remote)


class CountingDiscovery(DhtDiscovery):
    """A discovery that counts its rounds and finds no peers."""

    rounds = 0

    async def _run_round(self) -> bool:
        await trio.sleep(5.0)
        self.rounds += 1
        return True


@pytest.mark.slow
async def test_search_for_an_offline_member_backs_off(autojump_clock: MockClock) -> None:
    """The member searches for this node when it comes back online."""
    neighbors = Neighbors()
    node = SimpleNamespace(
        peer_id=make_node_key(1).peer_id,
        settings=replace(SETTINGS, public=True),
        aliases=SimpleNamespace(current=Aliases((), ())),
        addresses=SimpleNamespace(get_multiaddrs=tuple),
        members=tuple,
        neighbors=neighbors,
        reporters=Reporters(),
        rng=Random(1),
    )
    discovery = CountingDiscovery(cast(Any, node), cast(Any, None))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(discovery.run)
        for _ in range(10):
            await trio.sleep(30.0)
            await discovery.find_peers()
        assert discovery.rounds >= 4, "rounds must be frequent at first"
        discovery.rounds = 0
        for _ in range(24 * 8):
            await trio.sleep(450.0)
            await discovery.find_peers()
        assert 24 <= discovery.rounds <= 3 * 24
        discovery.rounds = 0
        for _ in range(2):
            neighbors.reset()
            await discovery.find_peers()
        assert discovery.rounds == 2, "a manual search or a network change must start a round"
        nursery.cancel_scope.cancel()


class ScriptedDiscovery(DhtDiscovery):
    """A discovery whose rounds have predefined outcomes. It records when each round starts."""

    def __init__(self, outcomes: Sequence[bool]) -> None:
        node = SimpleNamespace(
            peer_id=make_node_key(1).peer_id,
            settings=replace(SETTINGS, public=True),
            aliases=SimpleNamespace(current=Aliases((), ())),
            addresses=SimpleNamespace(get_multiaddrs=tuple),
            members=tuple,
            neighbors=Neighbors(),
            reporters=Reporters(),
            rng=SimpleNamespace(uniform=max),  # Disables jitter.
        )
        super().__init__(cast(Any, node), cast(Any, None))
        self._outcomes = list(outcomes)
        self.start_times: list[float] = []
        self.scope = trio.CancelScope()

    async def _run_round(self) -> bool:
        self.start_times.append(trio.current_time())
        if not self._outcomes:
            self.scope.cancel()
        await trio.lowlevel.checkpoint()
        return self._outcomes.pop(0)


@pytest.mark.parametrize(
    ("outcomes", "delays_s"),
    [
        pytest.param([True, False, False], [3600, 10, 20], id="failure-after-success"),
        pytest.param([False, False, True, False], [10, 20, 3600, 10], id="success-resets-backoff"),
        pytest.param([False] * 8, [10, 20, 40, 80, 160, 320, 600, 600], id="backoff-is-capped"),
    ],
)
async def test_failed_rounds_back_off_from_the_base_delay(
    autojump_clock: MockClock, outcomes: list[bool], delays_s: list[int]
) -> None:
    discovery = ScriptedDiscovery(outcomes)
    with discovery.scope:
        await discovery.run()
    assert [later - earlier for earlier, later in pairwise(discovery.start_times)] == pytest.approx(delays_s)


@pytest.mark.slow
async def test_own_node_serves_discovery_without_the_public_network() -> None:
    async with open_hostile_peer(1, listen=LOOPBACK) as node:
        DhtNode(node.host, LOCAL_PROTOCOL)
        settings = replace(make_settings(format_address(node)), public=False)
        async with open_libp2p_node(2, settings) as local:
            local.non_members.add(node.peer)
            await poll_until(lambda: has_provided(local))
            async with open_libp2p_node(3, settings) as remote:
                remote.non_members.add(node.peer)
                await wait_until_connected(remote, local)


class ReferringNode(DhtNode):
    """A DHT node that refers every query to one other node."""

    referral: PeerInfo

    def reply(self, request: KadMessage) -> KadMessage:
        return KadMessage(request.kind, request.key, (self.referral,))


@pytest.mark.slow
@pytest.mark.parametrize("is_public", [True, False])
async def test_referrals_are_followed_and_remembered_only_on_the_public_network(is_public: bool) -> None:
    async with open_hostile_peer(1, listen=LOOPBACK) as seed, open_hostile_peer(4, listen=LOOPBACK) as other:
        address = str(other.host.get_transport_addrs()[0])
        ReferringNode(seed.host, LOCAL_PROTOCOL).referral = PeerInfo(other.peer, (address,))
        other_node, store = DhtNode(other.host, LOCAL_PROTOCOL), MemoryPeerStore()
        async with open_libp2p_node(2, replace(make_settings(format_address(seed)), public=is_public), store) as local:
            local.non_members.update((seed.peer, other.peer))
            await poll_until(lambda: has_provided(local))
        assert bool(other_node.requests) == is_public
        if is_public:
            other_node.requests.clear()
            async with open_libp2p_node(2, make_settings(UNREACHABLE_NODE), store) as restarted:
                restarted.non_members.add(other.peer)
                await poll_until(lambda: bool(other_node.requests))


async def test_a_stranger_that_connects_is_not_used_as_a_node(fast_rounds: None) -> None:
    async with open_hostile_peer(1, listen=LOOPBACK) as node, open_hostile_peer(3) as stranger:
        own_node, strangers_node = DhtNode(node.host, LOCAL_PROTOCOL), DhtNode(stranger.host, LOCAL_PROTOCOL)
        async with open_libp2p_node(2, make_settings(format_address(node))) as member:
            member.non_members |= {node.peer, stranger.peer}
            await stranger.dial(member)
            await poll_until(lambda: stranger.peer in member.network.connected())
            count = len(own_node.requests)
            await poll_until(lambda: len(own_node.requests) >= count + 6)
            assert stranger.peer in member.network.connected()
            assert not strangers_node.requests


async def test_a_node_that_is_configured_by_name_is_used_once_it_is_dialed(fast_rounds: None) -> None:
    async with open_hostile_peer(1, listen=LOOPBACK) as node:
        dht_node = DhtNode(node.host, PROTOCOL)
        settings = make_settings(format_address(node).replace("/ip4/127.0.0.1/", "/dns4/localhost/"))
        async with open_libp2p_node(2, settings) as member:
            member.non_members.add(node.peer)
            await poll_until(lambda: bool(dht_node.requests))
