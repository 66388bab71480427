"""Tests for the libp2p adapter, with real hosts on loopback."""

from collections.abc import AsyncGenerator
from dataclasses import replace

import pytest
import trio
import trio.testing

from contracts.libp2p_node import (
    SETTINGS,
    MemoryPeerStore,
    connect,
    make_node_key,
    open_libp2p_node,
    wait_until_connected,
)
from contracts.network_contract import (
    DEADLINE_S,
    NetworkContract,
    NetworkNode,
    NodePair,
    fetch_all,
    poll_until,
    reject_request,
)
from coterie.node.network.adapter import Libp2pNetwork, open_network
from coterie.node.ports.network import Network, Unreachable
from coterie_protocols.errors import UserError
from coterie_protocols.stimuli import GossipReceived, PeerConnected, PeerDisconnected, Stimulus

pytestmark = pytest.mark.libp2p
LONG_CLOSE_SETTINGS = replace(SETTINGS, close_timeout_s=60.0)
"""Settings with a long close timeout, which makes a blocked shutdown detectable."""


@pytest.fixture
async def pair() -> AsyncGenerator[NodePair]:
    """Yield two connected nodes."""
    async with open_libp2p_node(1) as left, open_libp2p_node(2) as right:
        await connect(left, right)
        yield NodePair(left, right)


class TestContract(NetworkContract):
    """The `Network` contract tests, run against the libp2p adapter."""


def test_adapter_implements_the_network_protocol() -> None:
    def needs(network: Network) -> Network:
        return network

    assert needs(Libp2pNetwork.__new__(Libp2pNetwork))


@pytest.mark.slow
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


async def test_non_member_joins_gossip_after_becoming_a_member() -> None:
    async with open_libp2p_node(1) as member, open_libp2p_node(2) as joining_peer:
        member.non_members.add(joining_peer.peer)
        joining_peer.network.keep_connected(member.peer, member.network.addresses())
        await wait_until_connected(joining_peer, member)
        joining_peer.network.broadcast(b"let me in")
        member.network.broadcast(b"for members")
        await poll_until(lambda: joining_peer.libp2p.counters().gossip_out == 1)
        member.non_members.clear()
        member.network.broadcast(b"welcome")
        await joining_peer.wait_until(lambda: GossipReceived(member.peer, b"welcome") in joining_peer.stimuli)
        joining_peer.network.broadcast(b"thanks")
        await member.wait_until(lambda: GossipReceived(joining_peer.peer, b"thanks") in member.stimuli)


async def test_announcements_are_rate_limited_per_author() -> None:
    settings = replace(SETTINGS, announcements_per_s_max=2.0, gossip_queued_max=50)
    async with open_libp2p_node(1) as sender, open_libp2p_node(2, settings) as receiver:
        await connect(sender, receiver)
        sender.network.broadcast(b"to open the way")
        await receiver.wait_until(lambda: bool(receiver.get_stimuli(GossipReceived)))
        for n in range(50):
            sender.network.broadcast(bytes([n]))
        await poll_until(lambda: receiver.libp2p.counters().dropped.get("too many announcements", 0) >= 40)
        assert len(receiver.get_stimuli(GossipReceived)) < 10


async def test_full_queue_drops_the_oldest_announcement() -> None:
    async with open_libp2p_node(1, replace(SETTINGS, gossip_queued_max=3)) as node:
        for n in range(5):
            node.network.broadcast(bytes([n]))
        assert node.libp2p.counters().dropped == {"announcement queue full": 2}


@pytest.mark.slow
async def test_reconnects_to_a_peer_that_restarts_on_the_same_port() -> None:
    async with open_libp2p_node(1) as remaining:
        async with open_libp2p_node(2) as first:
            await connect(remaining, first)
            port = first.libp2p.ports()[0]
        await remaining.wait_until(lambda: bool(remaining.get_stimuli(PeerDisconnected)))
        async with open_libp2p_node(2, replace(SETTINGS, listen=(f"/ip4/127.0.0.1/tcp/{port}",))) as second:
            await remaining.wait_until(lambda: len(remaining.get_stimuli(PeerConnected)) == 2)
            assert remaining.network.post(second.peer, b"welcome back")
            await second.wait_until(lambda: second.get_frames() == [b"welcome back"])
        await remaining.wait_until(lambda: len(remaining.get_stimuli(PeerDisconnected)) == 2)
        assert [type(stimulus) for stimulus in remaining.stimuli] == [PeerConnected, PeerDisconnected] * 2


@pytest.mark.slow
async def test_removed_member_is_disconnected_and_not_redialed() -> None:
    short = replace(SETTINGS, untrusted_s_max=0.5, watchdog_interval_s=0.2)
    async with open_libp2p_node(1, short) as member, open_libp2p_node(2) as revoked:
        await connect(member, revoked)
        reconnector = member.libp2p.components.reconnector
        member.non_members.add(revoked.peer)
        await member.wait_until(lambda: bool(member.get_stimuli(PeerDisconnected)))
        await poll_until(lambda: not reconnector.get_selected())
        member.non_members.clear()
        await member.wait_until(lambda: len(member.get_stimuli(PeerConnected)) > 1)
        await poll_until(lambda: bool(reconnector.get_selected()))


@pytest.mark.slow
async def test_reconnects_to_stored_peers_after_a_restart() -> None:
    peer_store = MemoryPeerStore()
    async with open_libp2p_node(1) as remaining:
        async with open_libp2p_node(2, peer_store=peer_store) as first:
            first.network.keep_connected(remaining.peer, remaining.network.addresses())
            await wait_until_connected(first, remaining)
        stored_peer = peer_store.peers[remaining.peer]
        assert stored_peer.seen_ms
        assert [address.worked_ms > 0 for address in stored_peer.addresses] == [True]
        async with open_libp2p_node(2, peer_store=peer_store) as second:
            await wait_until_connected(second, remaining)


@pytest.mark.slow
async def test_member_beyond_the_dial_limit_is_dialed_on_demand() -> None:
    async def blob(_: bytes) -> AsyncGenerator[bytes]:
        yield b"a blob"

    settings = replace(SETTINGS, members_dialed_max=1, on_demand_idle_s=0.2)
    async with open_libp2p_node(1, settings) as local, open_libp2p_node(2) as first, open_libp2p_node(3) as second:
        first.responder = second.responder = blob
        for remote in (first, second):
            local.network.keep_connected(remote.peer, remote.network.addresses())
        await local.wait_until(lambda: bool(local.get_stimuli(PeerConnected)))
        (near,) = local.network.connected()
        far = second if near == first.peer else first
        assert await fetch_all(local.network, far.peer, b"blob") == b"a blob"
        assert far.peer in local.network.connected()
        await local.wait_until(lambda: local.get_stimuli(PeerDisconnected) == [PeerDisconnected(far.peer)])
        assert local.network.connected() == {near}


async def test_new_addresses_are_dialed_immediately() -> None:
    slow = replace(SETTINGS, redial_base_s=60.0, redial_cap_s=60.0)
    async with open_libp2p_node(1, slow) as local, open_libp2p_node(2) as remote:
        local.network.keep_connected(remote.peer, ["/ip4/127.0.0.1/tcp/1"])
        await poll_until(lambda: local.libp2p.counters().dial_failures > 0)
        local.network.keep_connected(remote.peer, remote.network.addresses())
        await wait_until_connected(local, remote)


@pytest.mark.slow
async def test_first_address_that_responds_is_used() -> None:
    silent = await trio.open_tcp_listeners(0, host="127.0.0.1")  # Accepts connections but never responds.
    with silent[0].socket:
        port = silent[0].socket.getsockname()[1]
        settings = replace(SETTINGS, dial_timeout_s=60.0)
        async with open_libp2p_node(1, settings) as local, open_libp2p_node(2) as remote:
            suffixed = [f"{address}/p2p/{remote.peer}" for address in remote.network.addresses()]
            started_at = trio.current_time()
            local.network.keep_connected(remote.peer, ["/ip4/127.0.0.1/tcp/1", f"/ip4/127.0.0.1/tcp/{port}", *suffixed])
            await wait_until_connected(local, remote)
            assert trio.current_time() - started_at < settings.dial_timeout_s


async def test_aborted_connection_is_not_readmitted() -> None:
    async with open_libp2p_node(1) as local, open_libp2p_node(2) as remote:
        await connect(local, remote)
        connections = local.libp2p.components.connections
        session = connections.get_session(remote.peer)
        assert session
        for link in session.links.copy():
            connections.abort(link)
            assert connections.admit(link.connection) is None
            connections.abort(link)
        await local.wait_until(lambda: len(local.get_stimuli(PeerConnected)) == 2)


async def test_simultaneous_dials_produce_one_connected_stimulus() -> None:
    async with open_libp2p_node(1) as left, open_libp2p_node(2) as right:
        await connect(left, right)
        left.network.post(right.peer, b"hello")
        await right.wait_until(lambda: right.get_frames() == [b"hello"])
        assert len(left.get_stimuli(PeerConnected)) == len(right.get_stimuli(PeerConnected)) == 1


@pytest.mark.slow
async def test_dropped_peer_is_rejected_during_its_penalty() -> None:
    async with open_libp2p_node(1, replace(SETTINGS, penalty_s=0.5)) as strict, open_libp2p_node(2) as other:
        other.network.keep_connected(strict.peer, strict.network.addresses())
        await wait_until_connected(strict, other)
        strict.network.drop(other.peer, "a test")
        await strict.wait_until(lambda: len(strict.get_stimuli(PeerConnected)) == 2)
        assert strict.libp2p.counters().dropped["refused peer"] >= 1


async def test_non_member_frames_are_limited() -> None:
    settings = replace(SETTINGS, non_member_frames_max=3)
    async with open_libp2p_node(1, settings) as member, open_libp2p_node(2) as non_member:
        member.non_members.add(non_member.peer)
        non_member.network.keep_connected(member.peer, member.network.addresses())
        await wait_until_connected(non_member, member)
        for n in range(10):
            non_member.network.post(member.peer, bytes([n]))
        await member.wait_until(lambda: bool(member.get_stimuli(PeerDisconnected)))
        assert member.get_frames() == [b"\x00", b"\x01", b"\x02"]


@pytest.mark.slow
async def test_non_member_is_disconnected_after_a_timeout() -> None:
    async with open_libp2p_node(1, replace(SETTINGS, untrusted_s_max=0.3)) as member, open_libp2p_node(2) as non_member:
        member.non_members.add(non_member.peer)
        non_member.network.keep_connected(member.peer, member.network.addresses())
        await member.wait_until(lambda: bool(member.get_stimuli(PeerDisconnected)))
        assert member.libp2p.counters().dropped["stranger stayed"] == 1


@pytest.mark.slow
async def test_keepalives_prevent_an_idle_fetch_from_timing_out() -> None:
    requested, settings = trio.Event(), replace(SETTINGS, fetch_idle_timeout_s=0.4, keepalive_s=0.05)

    async def late(_: bytes) -> AsyncGenerator[bytes]:
        requested.set()
        await trio.sleep(3 * settings.fetch_idle_timeout_s)
        yield b"at last"

    async with open_libp2p_node(1, settings) as client, open_libp2p_node(2, settings) as server:
        server.responder = late
        await connect(client, server)
        assert await fetch_all(client.network, server.peer, b"log") == b"at last"


async def test_fetch_fails_if_the_server_disconnects() -> None:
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


async def test_concurrent_fetches_per_peer_are_limited() -> None:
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


async def test_port_in_use_raises_user_error() -> None:
    async with open_libp2p_node(1) as first:
        with pytest.raises(UserError, match="cannot listen") as caught:
            async with open_libp2p_node(2, replace(SETTINGS, listen=first.network.addresses())):
                pytest.fail("two daemons on one port")
        assert "another" in caught.value.hint


async def test_announced_addresses_replace_bound_addresses() -> None:
    async with open_libp2p_node(1) as plain:
        assert plain.network.addresses() == (f"/ip4/127.0.0.1/tcp/{plain.libp2p.ports()[0]}",)
        assert plain.libp2p.ports()[0] != 0
    async with open_libp2p_node(1, replace(SETTINGS, announce=("/dns4/localhost/tcp/7411",))) as announced:
        assert announced.network.addresses() == ("/dns4/localhost/tcp/7411",)


async def test_callback_exception_outside_a_peers_stream_stops_the_network() -> None:
    class Bug(Exception):
        pass

    async def broken(stimulus: Stimulus) -> None:
        if isinstance(stimulus, PeerConnected):
            raise Bug

    async with open_libp2p_node(2) as other:
        node = NetworkNode()

        async def run() -> None:
            async with open_network(make_node_key(1), SETTINGS, broken, node.serve, node.is_member) as network:
                other.network.keep_connected(network.peer_id, network.addresses())
                await trio.sleep_forever()

        with trio.fail_after(DEADLINE_S), pytest.raises(Bug):
            await run()


async def test_exception_in_the_with_block_propagates_unwrapped() -> None:
    with pytest.raises(ZeroDivisionError):
        async with open_libp2p_node(1):
            raise ZeroDivisionError


async def test_cancellation_is_prompt() -> None:
    async with open_libp2p_node(1) as remaining:
        started_at = float("inf")
        with trio.move_on_after(DEADLINE_S) as scope:
            async with open_libp2p_node(2, LONG_CLOSE_SETTINGS) as departing:
                await connect(remaining, departing)
                started_at = trio.current_time()
                scope.cancel()
                await trio.sleep_forever()
        assert trio.current_time() - started_at < LONG_CLOSE_SETTINGS.close_timeout_s
        await remaining.wait_until(lambda: bool(remaining.get_stimuli(PeerDisconnected)))


async def test_shutdown_waits_until_a_busy_peer_has_read_the_last_frames() -> None:
    async def resume_when_idle() -> None:
        await trio.testing.wait_all_tasks_blocked(0.2)
        remaining.delivery_enabled.set()

    async with open_libp2p_node(1) as remaining, trio.open_nursery() as nursery:
        async with open_libp2p_node(2, replace(LONG_CLOSE_SETTINGS, flush_timeout_s=60.0)) as departing:
            await connect(remaining, departing)
            remaining.delivery_enabled = trio.Event()
            departing.network.post(remaining.peer, b"released")
            nursery.start_soon(resume_when_idle)
        assert remaining.get_frames() == [b"released"]


async def test_shutdown_flushes_queued_frames_and_leaks_no_tasks() -> None:
    before = trio.lowlevel.current_statistics().tasks_living
    async with open_libp2p_node(1) as remaining:
        async with open_libp2p_node(2, LONG_CLOSE_SETTINGS) as departing:
            await connect(remaining, departing)
            departing.responder = reject_request
            for n in range(50):
                departing.network.post(remaining.peer, bytes([n]))
            started_at = trio.current_time()
        assert trio.current_time() - started_at < LONG_CLOSE_SETTINGS.close_timeout_s
        await remaining.wait_until(lambda: len(remaining.get_frames()) == 50)
        await remaining.wait_until(lambda: bool(remaining.get_stimuli(PeerDisconnected)))
    await poll_until(lambda: trio.lowlevel.current_statistics().tasks_living <= before)
