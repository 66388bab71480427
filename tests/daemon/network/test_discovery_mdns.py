"""Members find each other by multicast DNS on loopback, which never leaves the machine."""

import contextlib
from dataclasses import replace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from contracts.libp2p_node import SETTINGS, make_node_key, open_libp2p_node, wait_until_connected
from coterie.network.addresses import ADDRESSES_MAX, PeerInfo
from coterie.network.discovery.mdns import decode_txt_record_untrusted, encode_txt_record
from coterie_protocols.effects import Aliases
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.stimuli import HandshakeCompleted

pytestmark = pytest.mark.libp2p
SHOWN = replace(SETTINGS, mdns="loopback")

PEER, OTHER = make_node_key(1).peer_id, make_node_key(2).peer_id
ADDRESSES = ("/ip4/192.168.1.2/tcp/7411", "/ip6/fd00::1/tcp/7411")


async def test_members_find_each_other_with_nothing_configured() -> None:
    began = trio.current_time()
    async with open_libp2p_node(1, SHOWN) as here, open_libp2p_node(2, SHOWN) as there:
        await wait_until_connected(here, there)
        await wait_until_connected(there, here)
        print("found after", trio.current_time() - began)
        await here.wait_until(lambda: here.get_stimuli(HandshakeCompleted) == [HandshakeCompleted(there.peer)])


async def test_others_on_the_network_are_left_alone() -> None:
    async with open_libp2p_node(1, SHOWN) as here:
        here.non_members.add(make_node_key(2).peer_id)
        async with open_libp2p_node(2, replace(SHOWN, coterie=Cid("another"))) as neighbour:
            neighbour.non_members |= {here.peer, make_node_key(3).peer_id}
            async with open_libp2p_node(3, SHOWN) as there:
                there.non_members.add(neighbour.peer)
                await wait_until_connected(here, there)
                assert neighbour.stimuli == []
                assert neighbour.libp2p.counters().dials == 0


async def test_a_member_is_found_that_knows_an_older_alias_alone() -> None:
    by_key = replace(SHOWN, aliases=Aliases(("new",), ("new",)))
    async with open_libp2p_node(1, by_key) as here, open_libp2p_node(2, SHOWN) as sleeper:
        await wait_until_connected(sleeper, here)


async def test_leaving_is_prompt() -> None:
    async with open_libp2p_node(1, SHOWN):
        began = trio.current_time()
    assert trio.current_time() - began < 30


def strings(*texts: str) -> bytes:
    """Encodes texts as DNS does."""
    return b"".join(bytes([len(text)]) + text.encode() for text in texts)


def test_what_we_write_others_read() -> None:
    assert encode_txt_record(PEER, ADDRESSES) == strings(*(f"dnsaddr={address}/p2p/{PEER}" for address in ADDRESSES))
    assert decode_txt_record_untrusted(encode_txt_record(PEER, ADDRESSES)) == PeerInfo(PEER, ADDRESSES)


def test_other_strings_are_passed_over() -> None:
    text = strings("", "id=7", f"dnsaddr={ADDRESSES[0]}/p2p/{PEER}", "dnsaddr=/ip4/192.168.1.2/tcp/1", "x")
    assert decode_txt_record_untrusted(text) == PeerInfo(PEER, ADDRESSES[:1])


@pytest.mark.parametrize(
    "text",
    [b"", b"\xff", strings(f"dnsaddr=/ip4/1.1.1.1/tcp/1/p2p/{PEER}", f"dnsaddr=/ip4/1.1.1.1/tcp/1/p2p/{OTHER}")],
)
def test_not_one_peer(text: bytes) -> None:
    with pytest.raises(BadMessage):
        decode_txt_record_untrusted(text)


def test_a_long_list_is_cut() -> None:
    many = [f"/ip4/192.168.1.{n}/tcp/7411" for n in range(99)]
    assert decode_txt_record_untrusted(encode_txt_record(PEER, many)) == PeerInfo(PEER, tuple(many[:ADDRESSES_MAX]))


@given(st.binary(max_size=600))
def test_garbage(text: bytes) -> None:
    with contextlib.suppress(BadMessage):
        decode_txt_record_untrusted(text)
