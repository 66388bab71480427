"""The adapter between real hosts on loopback."""

from collections.abc import AsyncGenerator, Sequence
from dataclasses import replace

import pytest
import trio

from contracts.libp2p_node import SETTINGS, connect, make_node_key, open_libp2p_node, wait_until_connected
from contracts.network_contract import (
    DEADLINE_S,
    NetworkContract,
    NetworkNode,
    NodePair,
    fetch_all,
    poll_until,
    reject_request,
)
from coterie.network.adapter import Libp2pNetwork, open_network
from coterie.ports.network import KnownPeer, Network, Unreachable
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import GossipReceived, PeerConnected, PeerDisconnected, Stimulus

pytestmark = pytest.mark.libp2p
PATIENT_LEAVER = replace(SETTINGS, close_timeout_s=60.0)
"""Would wait so long if something kept it from leaving."""


@pytest.fixture
async def pair() -> AsyncGenerator[NodePair]:
    """Two connected stations."""
    async with open_libp2p_node(1) as left, open_libp2p_node(2) as right:
        await connect(left, right)
        yield NodePair(left, right)


class TestContract(NetworkContract):
    """The adapter keeps the contract of the port."""


def test_the_adapter_is_a_network() -> None:
    def needs(network: Network) -> Network:
        return network

    assert needs(Libp2pNetwork.__new__(Libp2pNetwork))


async def test_an_announcement_reaches_all_members_once() -> None:
    async with open_libp2p_node(1) as a, open_libp2p_node(2) as b, open_libp2p_node(3) as c:
        b.network.keep_connected(a.peer, a.network.addresses())
        c.network.keep_connected(b.peer, b.network.addresses())
        await wait_until_connected(b, a, c)
        a.network.broadcast(b"first")
        await c.wait_until(lambda: bool(c.get_stimuli(GossipReceived)))
        c.network.broadcast(b"second")
        await a.wait_until(lambda: bool(a.get_stimuli(GossipReceived)))
        assert c.get_stimuli(GossipReceived) == [GossipReceived(a.peer, b"first")]
        assert a.get_stimuli(GossipReceived) == [GossipReceived(c.peer, b"second")]
        assert b.get_stimuli(GossipReceived) == [GossipReceived(a.peer, b"first"), GossipReceived(c.peer, b"second")]


async def test_a_stranger_is_in_the_gossip_once_it_is_a_member() -> None:
    async with open_libp2p_node(1) as member, open_libp2p_node(2) as newcomer:
        member.non_members.add(newcomer.peer)
        newcomer.network.keep_connected(member.peer, member.network.addresses())
        await wait_until_connected(newcomer, member)
        newcomer.network.broadcast(b"let me in")
        member.network.broadcast(b"for members")
        await poll_until(lambda: newcomer.libp2p.counters().gossip_out == 1)
        member.non_members.clear()
        member.network.broadcast(b"welcome")
        await newcomer.wait_until(lambda: GossipReceived(member.peer, b"welcome") in newcomer.stimuli)
        newcomer.network.broadcast(b"thanks")
        await member.wait_until(lambda: GossipReceived(newcomer.peer, b"thanks") in member.stimuli)


async def test_one_author_may_not_say_everything() -> None:
    settings = replace(SETTINGS, announcements_per_s_max=2.0, gossip_queued_max=50)
    async with open_libp2p_node(1) as loud, open_libp2p_node(2, settings) as patient:
        await connect(loud, patient)
        loud.network.broadcast(b"to open the way")
        await patient.wait_until(lambda: bool(patient.get_stimuli(GossipReceived)))
        for n in range(50):
            loud.network.broadcast(bytes([n]))
        await poll_until(lambda: patient.libp2p.counters().dropped.get("too many announcements", 0) >= 40)
        assert len(patient.get_stimuli(GossipReceived)) < 10


async def test_the_oldest_announcement_makes_room() -> None:
    async with open_libp2p_node(1, replace(SETTINGS, gossip_queued_max=3)) as station:
        for n in range(5):
            station.network.broadcast(bytes([n]))
        assert station.libp2p.counters().dropped == {"announcement queue full": 2}


async def test_a_peer_that_restarts_on_its_port_is_found_again() -> None:
    async with open_libp2p_node(1) as stayer:
        async with open_libp2p_node(2) as first:
            await connect(stayer, first)
            port = first.libp2p.ports()[0]
        await stayer.wait_until(lambda: bool(stayer.get_stimuli(PeerDisconnected)))
        async with open_libp2p_node(2, replace(SETTINGS, listen=(f"/ip4/127.0.0.1/tcp/{port}",))) as second:
            await stayer.wait_until(lambda: len(stayer.get_stimuli(PeerConnected)) == 2)
            assert stayer.network.post(second.peer, b"welcome back")
            await second.wait_until(lambda: second.get_frames() == [b"welcome back"])
        await stayer.wait_until(lambda: len(stayer.get_stimuli(PeerDisconnected)) == 2)
        assert [type(each) for each in stayer.stimuli] == [PeerConnected, PeerDisconnected] * 2


async def test_who_is_no_member_any_more_has_to_go_and_is_not_dialled_again() -> None:
    short = replace(SETTINGS, untrusted_s_max=0.5, watchdog_interval_s=0.2)
    async with open_libp2p_node(1, short) as member, open_libp2p_node(2) as revoked:
        await connect(member, revoked)
        keepers = member.libp2p.components.reconnector
        member.non_members.add(revoked.peer)
        await member.wait_until(lambda: bool(member.get_stimuli(PeerDisconnected)))
        await poll_until(lambda: not keepers.get_selected())
        member.non_members.clear()
        await member.wait_until(lambda: len(member.get_stimuli(PeerConnected)) > 1)
        await poll_until(lambda: bool(keepers.get_selected()))


class PeerStore:
    """The peer book's place, in memory."""

    def __init__(self) -> None:
        self.peers: dict[PeerId, KnownPeer] = {}

    def save_peers(self, kept: Sequence[KnownPeer], forgotten: Sequence[PeerId] = ()) -> None:
        self.peers |= {each.peer: each for each in kept}
        for peer in forgotten:
            del self.peers[peer]

    def load_peers(self) -> tuple[KnownPeer, ...]:
        return tuple(self.peers.values())


async def test_who_was_known_is_found_again_after_a_restart() -> None:
    peer_store = PeerStore()
    async with open_libp2p_node(1) as stayer:
        async with open_libp2p_node(2, peer_store=peer_store) as first:
            first.network.keep_connected(stayer.peer, stayer.network.addresses())
            await wait_until_connected(first, stayer)
        known = peer_store.peers[stayer.peer]
        assert known.seen_ms
        assert [address.worked_ms > 0 for address in known.addresses] == [True]
        async with open_libp2p_node(2, peer_store=peer_store) as second:
            await wait_until_connected(second, stayer)


async def test_who_is_not_dialled_since_members_are_so_many_is_dialled_when_needed() -> None:
    async def blob(_: bytes) -> AsyncGenerator[bytes]:
        yield b"a blob"

    few = replace(SETTINGS, members_dialed_max=1, on_demand_idle_s=0.2)
    async with open_libp2p_node(1, few) as here, open_libp2p_node(2) as one, open_libp2p_node(3) as other:
        one.responder = other.responder = blob
        for there in (one, other):
            here.network.keep_connected(there.peer, there.network.addresses())
        await here.wait_until(lambda: bool(here.get_stimuli(PeerConnected)))
        (near,) = here.network.connected()
        far = other if near == one.peer else one
        assert await fetch_all(here.network, far.peer, b"blob") == b"a blob"
        assert far.peer in here.network.connected()
        await here.wait_until(lambda: here.get_stimuli(PeerDisconnected) == [PeerDisconnected(far.peer)])
        assert here.network.connected() == {near}


async def test_new_addresses_are_tried_at_once() -> None:
    slow = replace(SETTINGS, redial_base_s=60.0, redial_cap_s=60.0)
    async with open_libp2p_node(1, slow) as here, open_libp2p_node(2) as there:
        here.network.keep_connected(there.peer, ["/ip4/127.0.0.1/tcp/1"])
        await poll_until(lambda: here.libp2p.counters().dial_failures > 0)
        here.network.keep_connected(there.peer, there.network.addresses())
        await wait_until_connected(here, there)


async def test_the_first_address_that_answers_wins() -> None:
    silent = await trio.open_tcp_listeners(0, host="127.0.0.1")  # accepts, and never says a word
    with silent[0].socket:
        port = silent[0].socket.getsockname()[1]
        patient = replace(SETTINGS, dial_timeout_s=60.0)
        async with open_libp2p_node(1, patient) as here, open_libp2p_node(2) as there:
            suffixed = [f"{address}/p2p/{there.peer}" for address in there.network.addresses()]
            began = trio.current_time()
            here.network.keep_connected(there.peer, ["/ip4/127.0.0.1/tcp/1", f"/ip4/127.0.0.1/tcp/{port}", *suffixed])
            await wait_until_connected(here, there)
            assert trio.current_time() - began < patient.dial_timeout_s


async def test_what_was_cut_does_not_come_back_with_a_stream_that_was_under_way() -> None:
    async with open_libp2p_node(1) as here, open_libp2p_node(2) as there:
        await connect(here, there)
        connections = here.libp2p.components.connections
        contact = connections.get_session(there.peer)
        assert contact
        for link in contact.links.copy():
            connections.abort(link)
            assert connections.admit(link.connection) is None
            connections.abort(link)
        await here.wait_until(lambda: len(here.get_stimuli(PeerConnected)) == 2)


async def test_two_that_dial_each_other_meet_once() -> None:
    async with open_libp2p_node(1) as left, open_libp2p_node(2) as right:
        await connect(left, right)
        left.network.post(right.peer, b"hello")
        await right.wait_until(lambda: right.get_frames() == [b"hello"])
        assert len(left.get_stimuli(PeerConnected)) == len(right.get_stimuli(PeerConnected)) == 1


async def test_a_dropped_peer_is_refused_for_a_while() -> None:
    async with open_libp2p_node(1, replace(SETTINGS, penalty_s=0.5)) as strict, open_libp2p_node(2) as other:
        other.network.keep_connected(strict.peer, strict.network.addresses())
        await wait_until_connected(strict, other)
        strict.network.drop(other.peer, "a test")
        await strict.wait_until(lambda: len(strict.get_stimuli(PeerConnected)) == 2)
        assert strict.libp2p.counters().dropped["refused peer"] >= 1


async def test_a_stranger_may_say_a_few_things() -> None:
    settings = replace(SETTINGS, non_member_frames_max=3)
    async with open_libp2p_node(1, settings) as member, open_libp2p_node(2) as stranger:
        member.non_members.add(stranger.peer)
        stranger.network.keep_connected(member.peer, member.network.addresses())
        await wait_until_connected(stranger, member)
        for n in range(10):
            stranger.network.post(member.peer, bytes([n]))
        await member.wait_until(lambda: bool(member.get_stimuli(PeerDisconnected)))
        assert member.get_frames() == [b"\x00", b"\x01", b"\x02"]


async def test_a_stranger_may_not_stay() -> None:
    async with open_libp2p_node(1, replace(SETTINGS, untrusted_s_max=0.3)) as member, open_libp2p_node(2) as stranger:
        member.non_members.add(stranger.peer)
        stranger.network.keep_connected(member.peer, member.network.addresses())
        await member.wait_until(lambda: bool(member.get_stimuli(PeerDisconnected)))
        assert member.libp2p.counters().dropped["stranger stayed"] == 1


async def test_a_quiet_answer_is_not_given_up() -> None:
    asked, settings = trio.Event(), replace(SETTINGS, fetch_idle_timeout_s=0.4, keepalive_s=0.05)

    async def late(_: bytes) -> AsyncGenerator[bytes]:
        asked.set()
        await trio.sleep(3 * settings.fetch_idle_timeout_s)
        yield b"at last"

    async with open_libp2p_node(1, settings) as client, open_libp2p_node(2, settings) as server:
        server.responder = late
        await connect(client, server)
        assert await fetch_all(client.network, server.peer, b"log") == b"at last"


async def test_a_server_that_vanishes_gives_no_complete_answer() -> None:
    async def endless(_: bytes) -> AsyncGenerator[bytes]:
        yield b"the beginning"
        await trio.sleep_forever()

    async with open_libp2p_node(1) as client:
        async with open_libp2p_node(2) as server:
            server.responder = endless
            await connect(client, server)
            with trio.fail_after(DEADLINE_S):
                async with client.network.fetch(server.peer, b"log") as chunks:
                    assert await anext(chunks) == b"the beginning"
                    server.network.drop(client.peer, "a test")
                    with pytest.raises(Unreachable):
                        await anext(chunks)


async def test_only_so_many_fetches_at_once() -> None:
    release = trio.Event()

    async def waiting(_: bytes) -> AsyncGenerator[bytes]:
        yield b"begun"
        await release.wait()

    async with open_libp2p_node(1) as client, open_libp2p_node(2, replace(SETTINGS, fetches_per_peer_max=1)) as server:
        server.responder = waiting
        await connect(client, server)
        async with client.network.fetch(server.peer, b"first") as chunks:
            assert await anext(chunks) == b"begun"
            with pytest.raises(Unreachable, match="too many"):
                await fetch_all(client.network, server.peer, b"second")
            release.set()
            assert [chunk async for chunk in chunks] == []
        assert await fetch_all(client.network, server.peer, b"third") == b"begun"


async def test_a_taken_port_is_the_users_to_solve() -> None:
    async with open_libp2p_node(1) as first:
        with pytest.raises(UserError, match="Cannot listen") as caught:
            async with open_libp2p_node(2, replace(SETTINGS, listen=first.network.addresses())):
                pytest.fail("two daemons on one port")
        assert "another" in caught.value.hint


async def test_addresses_are_real_and_announced_ones_replace_them() -> None:
    async with open_libp2p_node(1) as plain:
        assert plain.network.addresses() == (f"/ip4/127.0.0.1/tcp/{plain.libp2p.ports()[0]}",)
        assert plain.libp2p.ports()[0] != 0
    async with open_libp2p_node(1, replace(SETTINGS, announce=("/dns4/localhost/tcp/7411",))) as announced:
        assert announced.network.addresses() == ("/dns4/localhost/tcp/7411",)


async def test_a_bug_in_what_is_called_ends_the_network_loudly() -> None:
    class Bug(Exception):
        pass

    async def broken(stimulus: Stimulus) -> None:
        if not isinstance(stimulus, PeerConnected):
            raise Bug

    async with open_libp2p_node(2) as other:
        station = NetworkNode()

        async def run() -> None:
            async with open_network(make_node_key(1), SETTINGS, broken, station.serve, station.is_member) as network:
                other.network.keep_connected(network.peer_id, network.addresses())
                await other.wait_until(lambda: bool(other.get_stimuli(PeerConnected)))
                other.network.post(network.peer_id, b"boom")
                await trio.sleep_forever()

        with trio.fail_after(DEADLINE_S), pytest.raises(Bug):
            await run()


async def test_an_error_of_the_user_goes_through_as_itself() -> None:
    with pytest.raises(ZeroDivisionError):
        async with open_libp2p_node(1):
            raise ZeroDivisionError


async def test_cancellation_is_prompt() -> None:
    async with open_libp2p_node(1) as stayer:
        began = float("inf")
        with trio.move_on_after(DEADLINE_S) as scope:
            async with open_libp2p_node(2, PATIENT_LEAVER) as leaver:
                await connect(stayer, leaver)
                began = trio.current_time()
                scope.cancel()
                await trio.sleep_forever()
        assert trio.current_time() - began < PATIENT_LEAVER.close_timeout_s
        await stayer.wait_until(lambda: bool(stayer.get_stimuli(PeerDisconnected)))


async def test_leaving_sends_what_is_queued_and_leaves_no_task() -> None:
    before = trio.lowlevel.current_statistics().tasks_living
    async with open_libp2p_node(1) as stayer:
        async with open_libp2p_node(2, PATIENT_LEAVER) as leaver:
            await connect(stayer, leaver)
            leaver.responder = reject_request
            for n in range(50):
                leaver.network.post(stayer.peer, bytes([n]))
            began = trio.current_time()
        assert trio.current_time() - began < PATIENT_LEAVER.close_timeout_s
        await stayer.wait_until(lambda: len(stayer.get_frames()) == 50)
        await stayer.wait_until(lambda: bool(stayer.get_stimuli(PeerDisconnected)))
    await poll_until(lambda: trio.lowlevel.current_statistics().tasks_living <= before)
