"""Tests for AutoNAT: serving dial-back requests and deciding reachability by majority."""

from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from math import inf

import pytest
import trio
from libp2p.host.autonat.pb.autonat_pb2 import Message
from libp2p.peer.id import ID

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import Libp2pNode, open_libp2p_node
from contracts.network_contract import DEADLINE_S, poll_until
from contracts.relay_helpers import UNDIALABLE_SETTINGS, connect_to, speed_up_relaying
from coterie.node.network.addresses import Multiaddr
from coterie.node.network.connections.links import Link
from coterie.node.network.messaging.framing import close_stream, open_stream, read_message, write_message
from coterie.node.network.reachability import monitor
from coterie.node.network.reachability.autonat import AUTONAT_PROTOCOL, RESULT_AGE_S_MAX, AutoNat, DialBackResults
from coterie_protocols.identity import PeerId

pytestmark = pytest.mark.libp2p

PUBLIC_ADDRESS = "/ip4/198.51.100.7/tcp/7411"


async def request_dial_back(peer: HostilePeer, node: Libp2pNode, addresses: Sequence[str]) -> Message.DialResponse:
    """Request a dial-back to `peer` at `addresses` and return the node's response."""
    info = Message.PeerInfo(
        id=ID.from_base58(peer.peer).to_bytes(), addrs=[Multiaddr(text).to_bytes() for text in addresses]
    )
    stream = await open_stream(await peer.dial(node), AUTONAT_PROTOCOL, DEADLINE_S)
    await write_message(stream, Message(type=Message.DIAL, dial=Message.Dial(peer=info)), DEADLINE_S)
    response = await read_message(stream, Message, DEADLINE_S)
    await close_stream(stream)
    return response.dialResponse


@pytest.mark.slow
async def test_dial_back_fails_for_a_closed_port_or_another_peer() -> None:
    async with (
        open_libp2p_node(1) as node,
        open_libp2p_node(2) as other,
        open_hostile_peer(3) as unreachable,
        open_hostile_peer(4) as impostor,
    ):
        closed_port = await request_dial_back(unreachable, node, ["/ip4/127.0.0.1/tcp/9"])
        assert closed_port.status == Message.E_DIAL_ERROR
        wrong_peer = await request_dial_back(impostor, node, other.network.addresses())
        assert wrong_peer.status == Message.E_DIAL_ERROR


async def test_dial_back_to_another_host_is_rejected() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as requester:
        with trio.fail_after(2.0):  # The node must respond without dialing.
            response = await request_dial_back(requester, node, ["/ip4/192.0.2.1/tcp/80", "/dns4/example.org/tcp/80"])
        assert response.status == Message.E_DIAL_REFUSED


@pytest.mark.slow
async def test_dial_back_is_members_only_and_rate_limited() -> None:
    async with open_libp2p_node(1) as node, open_hostile_peer(2) as non_member, open_hostile_peer(3) as member:
        first = await request_dial_back(member, node, ["/ip4/127.0.0.1/tcp/9"])
        second = await request_dial_back(member, node, ["/ip4/127.0.0.1/tcp/9"])
        assert (first.status, second.status) == (Message.E_DIAL_ERROR, Message.E_DIAL_REFUSED)
        node.non_members.add(non_member.peer)
        with pytest.raises(Exception, match="protocol"):
            await request_dial_back(non_member, node, ["/ip4/127.0.0.1/tcp/9"])


@pytest.mark.slow
async def test_members_determine_each_others_reachability(monkeypatch: pytest.MonkeyPatch) -> None:
    speed_up_relaying(monkeypatch)
    async with open_libp2p_node(1) as node, open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden:
        hidden.network.keep_connected(node.peer, node.network.addresses())
        await poll_until(lambda: _get_reachability(hidden) == "no")
        await poll_until(lambda: _get_reachability(node) == "yes")


def _get_reachability(node: Libp2pNode) -> str:
    nat = node.libp2p.report().nat
    return nat.reachable if nat else ""


def make_results(*responses: tuple[str, bool]) -> DialBackResults:
    """Build results from (address reached or "", whether the peer is a member) pairs."""
    results = DialBackResults()
    for number, (reached, from_member) in enumerate(responses):
        results.record(PeerId(f"peer {number}"), reached, from_member, now=0.0)
    return results


def test_one_member_result_is_sufficient() -> None:
    assert make_results().get_reachability() == "unknown"
    assert make_results((PUBLIC_ADDRESS, True)).get_reachability() == "yes"
    assert make_results(("", True)).get_reachability() == "no"


def test_three_non_member_results_are_required() -> None:
    assert make_results(("", False), ("", False)).get_reachability() == "unknown"
    assert make_results(("", False), ("", False), ("", False)).get_reachability() == "no"


def test_majority_decides_and_a_tie_means_reachable() -> None:
    assert make_results((PUBLIC_ADDRESS, True), ("", True)).get_reachability() == "yes"
    assert make_results((PUBLIC_ADDRESS, True), ("", True), ("", True)).get_reachability() == "no"


def test_latest_result_per_peer_counts_until_it_expires() -> None:
    results = make_results(("", True))
    results.record(PeerId("peer 0"), PUBLIC_ADDRESS, from_member=True, now=1.0)
    assert results.get_reachability() == "yes"
    results.record(PeerId("peer 1"), "", from_member=True, now=RESULT_AGE_S_MAX + 1.0)
    assert (results.get_reachability(), len(results)) == ("no", 1)


def test_only_members_confirm_addresses() -> None:
    assert make_results(
        (PUBLIC_ADDRESS, True), ("", True), (PUBLIC_ADDRESS, True), ("/ip4/198.51.100.8/tcp/1", False)
    ).get_confirmed_addresses() == (PUBLIC_ADDRESS,)


@pytest.mark.slow
async def test_recheck_notices_a_forwarded_port_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    speed_up_relaying(monkeypatch)
    reached = ""

    async def request(*_: object) -> str:
        return reached

    monkeypatch.setattr(AutoNat, "request_dial_back", request)
    monkeypatch.setattr(monitor, "RECHECK_WAIT_S_MAX", DEADLINE_S)
    # A newly observed address would cause a probe of its own.
    monkeypatch.setattr(monitor.ReachabilityMonitor, "_get_probe_addresses", lambda _: ("/ip4/127.0.0.1/tcp/9",))
    async with open_libp2p_node(1) as helper, open_libp2p_node(2, UNDIALABLE_SETTINGS) as node:
        await connect_to(node, helper)
        await poll_until(lambda: node.libp2p.report().nat.reachable == "no")
        reached = "/ip4/127.0.0.1/tcp/9"
        monkeypatch.setattr(monitor, "RECHECK_INTERVAL_S_MIN", inf)
        await node.libp2p.recheck()
        assert node.libp2p.report().nat.reachable == "no"
        monkeypatch.setattr(monitor, "RECHECK_INTERVAL_S_MIN", 0.0)
        await node.libp2p.recheck()
        assert node.libp2p.report().nat.reachable == "yes"


@pytest.mark.slow
async def test_one_peer_repeats_a_failed_test_and_the_others_confirm_a_success(monkeypatch: pytest.MonkeyPatch) -> None:
    speed_up_relaying(monkeypatch)
    reached, requests = "", Counter[PeerId]()

    async def request(_: AutoNat, link: Link, addresses: Sequence[str]) -> str:
        if addresses:
            requests[link.peer] += 1
        return reached

    def get_addresses(reachability: monitor.ReachabilityMonitor) -> tuple[str, ...]:
        return reachability._node.settings.announce  # Empty for the helpers.

    monkeypatch.setattr(AutoNat, "request_dial_back", request)
    monkeypatch.setattr(monitor, "UNREACHABLE_PROBE_INTERVAL_S", 0.0)
    monkeypatch.setattr(monitor, "RECHECK_INTERVAL_S_MIN", 0.0)
    monkeypatch.setattr(monitor.ReachabilityMonitor, "_get_probe_addresses", get_addresses)
    async with AsyncExitStack() as stack:
        node = await stack.enter_async_context(open_libp2p_node(1, UNDIALABLE_SETTINGS))
        helpers = [await stack.enter_async_context(open_libp2p_node(number)) for number in (2, 3, 4)]
        for helper in helpers:
            await connect_to(node, helper)
        await poll_until(lambda: len(requests) == len(helpers))
        before = requests[helpers[0].peer]
        await poll_until(lambda: requests[helpers[0].peer] >= before + 3)
        assert [requests[helper.peer] for helper in helpers[1:]] == [1, 1]
        reached = "/ip4/127.0.0.1/tcp/9"
        await poll_until(lambda: all(requests[helper.peer] > 1 for helper in helpers))
        await poll_until(lambda: node.libp2p.report().nat.reachable == "yes")
