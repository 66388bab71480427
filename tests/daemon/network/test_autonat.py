"""Members dial back on request, and nobody but the asker; of those asked, the most are right."""

from collections.abc import Sequence

import pytest
import trio
from libp2p.host.autonat.pb.autonat_pb2 import Message
from libp2p.peer.id import ID

from contracts.hostile_peer import HostilePeer, open_hostile_peer
from contracts.libp2p_node import Libp2pNode, open_libp2p_node
from contracts.network_contract import DEADLINE_S, poll_until
from contracts.relay_helpers import UNDIALABLE_SETTINGS, speed_up_relaying
from coterie.network.addresses import Multiaddr
from coterie.network.messaging.framing import close_stream, open_stream, read_message, write_message
from coterie.network.reachability.autonat import AUTONAT_PROTOCOL, RESULT_AGE_S_MAX, DialBackResults
from coterie_protocols.identity import PeerId

pytestmark = pytest.mark.libp2p

HERE = "/ip4/198.51.100.7/tcp/7411"


async def ask(peer: HostilePeer, station: Libp2pNode, addresses: Sequence[str]) -> Message.DialResponse:
    """Asks a station to dial `peer` at these addresses, and returns its answer."""
    info = Message.PeerInfo(
        id=ID.from_base58(peer.peer).to_bytes(), addrs=[Multiaddr(text).to_bytes() for text in addresses]
    )
    stream = await open_stream(await peer.dial(station), AUTONAT_PROTOCOL, DEADLINE_S)
    await write_message(stream, Message(type=Message.DIAL, dial=Message.Dial(peer=info)), DEADLINE_S)
    answer = await read_message(stream, Message, DEADLINE_S)
    await close_stream(stream)
    return answer.dialResponse


async def test_it_tells_whether_the_asker_answers() -> None:
    async with (
        open_libp2p_node(1) as station,
        open_libp2p_node(2) as other,
        open_hostile_peer(3) as deaf,
        open_hostile_peer(4) as liar,
    ):
        nowhere = await ask(deaf, station, ["/ip4/127.0.0.1/tcp/9"])
        assert nowhere.status == Message.E_DIAL_ERROR
        somebody_else = await ask(liar, station, other.network.addresses())
        assert somebody_else.status == Message.E_DIAL_ERROR


async def test_it_knocks_at_no_other_machine() -> None:
    async with open_libp2p_node(1) as station, open_hostile_peer(2) as pushy:
        with trio.fail_after(2.0):  # no dial is waited for
            answer = await ask(pushy, station, ["/ip4/192.0.2.1/tcp/80", "/dns4/example.org/tcp/80"])
        assert answer.status == Message.E_DIAL_REFUSED


async def test_it_dials_for_members_alone_and_not_all_the_time() -> None:
    async with open_libp2p_node(1) as station, open_hostile_peer(2) as stranger, open_hostile_peer(3) as eager:
        first = await ask(eager, station, ["/ip4/127.0.0.1/tcp/9"])
        second = await ask(eager, station, ["/ip4/127.0.0.1/tcp/9"])
        assert (first.status, second.status) == (Message.E_DIAL_ERROR, Message.E_DIAL_REFUSED)
        station.non_members.add(stranger.peer)
        with pytest.raises(Exception, match="protocol"):
            await ask(stranger, station, ["/ip4/127.0.0.1/tcp/9"])


async def test_members_tell_each_other_whether_they_can_be_dialled(monkeypatch: pytest.MonkeyPatch) -> None:
    speed_up_relaying(monkeypatch)
    async with open_libp2p_node(1) as station, open_libp2p_node(2, UNDIALABLE_SETTINGS) as hidden:
        hidden.network.keep_connected(station.peer, station.network.addresses())
        await poll_until(lambda: _reachable(hidden) == "no")
        await poll_until(lambda: _reachable(station) == "yes")


def _reachable(station: Libp2pNode) -> str:
    nat = station.libp2p.report().nat
    return nat.reachable if nat else ""


def answered(*answers: tuple[str, bool]) -> DialBackResults:
    """After peers have answered (where they reached us, whether they are members)."""
    made = DialBackResults()
    for number, (reached, from_member) in enumerate(answers):
        made.record(PeerId(f"peer {number}"), reached, from_member, now=0.0)
    return made


def test_one_member_is_enough() -> None:
    assert answered().get_reachability() == "unknown"
    assert answered((HERE, True)).get_reachability() == "yes"
    assert answered(("", True)).get_reachability() == "no"


def test_strangers_have_to_be_three() -> None:
    assert answered(("", False), ("", False)).get_reachability() == "unknown"
    assert answered(("", False), ("", False), ("", False)).get_reachability() == "no"


def test_the_most_are_right_and_a_tie_is_a_yes() -> None:
    assert answered((HERE, True), ("", True)).get_reachability() == "yes"
    assert answered((HERE, True), ("", True), ("", True)).get_reachability() == "no"


def test_the_last_answer_of_each_counts_for_a_while() -> None:
    asked = answered(("", True))
    asked.record(PeerId("peer 0"), HERE, from_member=True, now=1.0)
    assert asked.get_reachability() == "yes"
    asked.record(PeerId("peer 1"), "", from_member=True, now=RESULT_AGE_S_MAX + 1.0)
    assert (asked.get_reachability(), len(asked)) == ("no", 1)


def test_members_are_believed_about_where_they_got_through() -> None:
    assert answered(
        (HERE, True), ("", True), (HERE, True), ("/ip4/198.51.100.8/tcp/1", False)
    ).get_confirmed_addresses() == (HERE,)
