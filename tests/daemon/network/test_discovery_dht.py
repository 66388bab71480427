"""Members find each other through nodes of a DHT that know nothing of them. All on loopback: a local DHT."""

from collections.abc import Sequence
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, cast

import base58
import pytest
import trio
from trio.testing import MockClock

from contracts.dht_node import DhtNode
from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import SETTINGS, Libp2pNode, make_node_key, open_libp2p_node, wait_until_connected
from contracts.network_contract import poll_until
from coterie.network import composition
from coterie.network.addresses import Multiaddr, PeerInfo
from coterie.network.connections.neighbors import Neighbors
from coterie.network.discovery import dht
from coterie.network.discovery.dht import LOCAL_PROTOCOL, PROTOCOL, DhtDiscovery
from coterie.network.discovery.kademlia import KadKind, KadMessage
from coterie.network.report import Reporters
from coterie.network.settings import NetworkSettings
from coterie_protocols.effects import Aliases
from coterie_protocols.encoding import Cid, encode_link
from coterie_protocols.membership.rendezvous import EPOCH_MS, OVERLAP_MS, derive_rendezvous_key
from coterie_protocols.stimuli import HandshakeCompleted

if TYPE_CHECKING:
    from libp2p.host.basic_host import BasicHost

pytestmark = pytest.mark.libp2p
NOBODY = f"/ip4/127.0.0.1/tcp/9/p2p/{make_node_key(99).peer_id}"

LOOPBACK = (Multiaddr("/ip4/127.0.0.1/tcp/0"),)


def address_of(node: HostilePeer) -> str:
    """The address as the settings name it."""
    return f"{node.host.get_transport_addrs()[0]}/p2p/{node.peer}"


@pytest.fixture
def hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets rounds follow each other at once."""
    for name in ("FIRST_PAUSE_S", "LONGEST_PAUSE_S", "ROUND_INTERVAL_S", "CHECK_INTERVAL_S"):
        monkeypatch.setattr(dht, name, 0.05)


def knowing(node: str = NOBODY) -> NetworkSettings:
    """Settings of a station that knows this node of the DHT, and no members."""
    return replace(SETTINGS, public=True, ipfs_nodes=(node,))


def has_provided(station: Libp2pNode) -> bool:
    """Has it left word of itself?"""
    report = station.libp2p.report().dht
    return report is not None and report.provided_age_s is not None


async def test_members_that_know_one_node_find_each_other() -> None:
    async with open_hostile_peer(1, listen=LOOPBACK) as node:
        DhtNode(node.host, LOCAL_PROTOCOL)
        settings = knowing(address_of(node))
        async with open_libp2p_node(2, settings) as here:
            here.non_members.add(node.peer)
            await poll_until(lambda: has_provided(here))
            async with open_libp2p_node(3, settings) as there:
                there.non_members.add(node.peer)
                await wait_until_connected(there, here)
                await here.wait_until(lambda: here.get_stimuli(HandshakeCompleted) == [HandshakeCompleted(there.peer)])
                assert HandshakeCompleted(node.peer) not in [*here.stimuli, *there.stimuli]


async def test_a_member_that_slept_finds_one_that_waits_for_it(hurry: None) -> None:
    """They know each other's keys, and neither an address nor an alias in common."""
    async with open_hostile_peer(1, listen=LOOPBACK) as node:
        DhtNode(node.host, LOCAL_PROTOCOL)
        settings = replace(knowing(address_of(node)), aliases=Aliases(("new",), ("new",)))
        sleeper, awake = make_node_key(3).peer_id, make_node_key(2).peer_id
        async with open_libp2p_node(2, settings, awaited=lambda: (sleeper,)) as here:
            here.non_members.add(node.peer)
            await poll_until(lambda: has_provided(here))
            settings = replace(settings, aliases=None)
            async with open_libp2p_node(3, settings, members=lambda: (sleeper, awake)) as there:
                there.non_members.add(node.peer)
                await wait_until_connected(there, here)


async def test_a_member_of_an_older_release_is_found_where_it_looks_for_others(hurry: None) -> None:
    async with open_hostile_peer(1, listen=LOOPBACK) as node:
        DhtNode(node.host, LOCAL_PROTOCOL)
        settings = knowing(address_of(node))
        async with open_libp2p_node(3, settings) as older:
            older.non_members.add(node.peer)
            await poll_until(lambda: has_provided(older))
            settings = replace(settings, aliases=Aliases(("new",), ("new",)))
            async with open_libp2p_node(2, settings, awaited=lambda: (older.peer,)) as here:
                here.non_members.add(node.peer)
                await wait_until_connected(here, older)


class Liar(DhtNode):
    """Answers every question with the same peers."""

    def __init__(self, host: "BasicHost", told: Sequence[PeerInfo], protocol: str) -> None:
        super().__init__(host, protocol)
        self.told = tuple(told)

    def reply(self, asked: KadMessage) -> KadMessage:
        """Names the peers that it was told."""
        return KadMessage(asked.kind, asked.key, self.told, self.told)


async def test_strangers_cannot_make_us_knock_at_doors_of_our_own_network(hurry: None) -> None:
    """The node is connected, and at no local address that the owner named: so this DHT is the public one."""
    settings = replace(SETTINGS, public=True)
    async with open_libp2p_node(1, settings) as station, open_libp2p_node(2) as door, open_hostile_peer(3) as node:
        station.non_members |= {node.peer, door.peer}
        liar = Liar(node.host, [PeerInfo(door.peer, door.libp2p.addresses())], PROTOCOL)
        await node.dial(station)
        await poll_until(lambda: node.peer in station.network.connected())
        await poll_until(lambda: len(liar.requests) >= 3)
        assert station.libp2p.counters().dials == 0
        assert door.stimuli == []


async def test_word_of_members_that_are_gone_or_never_were_does_no_harm(hurry: None) -> None:
    async with open_hostile_peer(3) as node, open_libp2p_node(4, replace(SETTINGS, coterie=Cid("another"))) as other:
        gone = [PeerInfo(make_node_key(number).peer_id, ("/ip4/127.0.0.1/tcp/9",)) for number in range(20, 30)]
        Liar(node.host, [*gone, PeerInfo(other.peer, other.libp2p.addresses())], LOCAL_PROTOCOL)
        async with open_libp2p_node(1, knowing()) as station:
            station.non_members |= {node.peer, other.peer}
            other.non_members.add(station.peer)
            await node.dial(station)
            await poll_until(lambda: other.peer in station.network.connected())
            await poll_until(lambda: station.libp2p.counters().dial_failures >= 10)
            assert not station.get_stimuli(HandshakeCompleted)
            assert not other.get_stimuli(HandshakeCompleted)


class Forgetful(Liar):
    """Knows who provides, and where a peer is only if asked for that very peer: so are old nodes, and old records."""

    def reply(self, asked: KadMessage) -> KadMessage:
        """Never both."""
        if asked.kind is KadKind.GET_PROVIDERS:
            return KadMessage(asked.kind, asked.key, providers=tuple(PeerInfo(each.peer, ()) for each in self.told))
        wanted = tuple(each for each in self.told if base58.b58decode(each.peer) == asked.key)
        return KadMessage(asked.kind, asked.key, wanted)


async def test_members_without_an_address_are_asked_for_by_their_id(hurry: None) -> None:
    async with open_hostile_peer(3) as node, open_libp2p_node(1, knowing()) as here, open_libp2p_node(2) as there:
        here.non_members.add(node.peer)
        Forgetful(node.host, [PeerInfo(there.peer, there.libp2p.addresses())], LOCAL_PROTOCOL)
        await node.dial(here)
        await wait_until_connected(here, there)


async def test_around_midnight_members_meet_under_two_keys(hurry: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(composition, "unix_ms", lambda: 20_000 * EPOCH_MS - OVERLAP_MS // 2)
    keys = {encode_link(derive_rendezvous_key(SETTINGS.coterie, epoch))[2:] for epoch in (19_999, 20_000)}
    async with open_hostile_peer(3) as node, open_libp2p_node(1, knowing()) as station:
        station.non_members.add(node.peer)
        liar = Liar(node.host, (), LOCAL_PROTOCOL)
        await node.dial(station)
        await poll_until(lambda: liar.keys(KadKind.GET_PROVIDERS) == liar.keys(KadKind.ADD_PROVIDER) == keys)


class OldNode(Liar):
    """Tells first where the other node is, and of whom it has heard, without an address."""

    def reply(self, asked: KadMessage) -> KadMessage:
        """Always both."""
        other, provider = self.told
        return KadMessage(asked.kind, asked.key, (other,), (PeerInfo(provider.peer, ()),))


class NewNode(Liar):
    """Keeps addresses with the word of a provider, and has no other."""

    def reply(self, asked: KadMessage) -> KadMessage:
        """Names the providers that it was told."""
        return KadMessage(asked.kind, asked.key, (), self.told)


async def test_a_provider_is_dialled_where_the_second_node_says_that_it_is() -> None:
    async with open_hostile_peer(3, listen=LOOPBACK) as old, open_hostile_peer(4, listen=LOOPBACK) as new:
        async with open_libp2p_node(2) as there:
            provider = PeerInfo(there.peer, there.libp2p.addresses())
            NewNode(new.host, [provider], LOCAL_PROTOCOL)
            OldNode(old.host, [PeerInfo(new.peer, (str(new.host.get_transport_addrs()[0]),)), provider], LOCAL_PROTOCOL)
            async with open_libp2p_node(1, knowing(address_of(old))) as here:
                here.non_members |= {old.peer, new.peer}
                await wait_until_connected(here, there)


class Countable(DhtDiscovery):
    """Counts its rounds, in which it finds nobody."""

    rounds = 0

    async def _run_round(self) -> bool:
        await trio.sleep(5.0)
        self.rounds += 1
        return True


async def test_who_is_away_for_a_day_is_not_looked_for_without_end(autojump_clock: MockClock) -> None:
    """It looks for us when it is back."""
    neighbours = Neighbors()
    node = SimpleNamespace(
        own=make_node_key(1).peer_id,
        settings=replace(SETTINGS, public=True),
        aliases=SimpleNamespace(now=Aliases((), ())),
        addresses=SimpleNamespace(texts=tuple),
        neighbours=neighbours,
        reporters=Reporters(),
        rng=Random(1),
    )
    asked = Countable(cast(Any, node), cast(Any, None))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(asked.run)
        for _ in range(10):
            await trio.sleep(30.0)
            await asked.find_peers()
        assert asked.rounds >= 4, "at first it may be at any moment"
        asked.rounds = 0
        for _ in range(24 * 8):
            await trio.sleep(450.0)
            await asked.find_peers()
        assert 24 <= asked.rounds <= 3 * 24
        asked.rounds = 0
        for _ in range(2):
            neighbours.reset()
            await asked.find_peers()
        assert asked.rounds == 2, "the owner asks, or we are elsewhere"
        nursery.cancel_scope.cancel()
