"""Tests for mDNS discovery. All multicast traffic stays on loopback."""

import contextlib
from dataclasses import replace

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from contracts.libp2p_node import SETTINGS, make_node_key, open_libp2p_node, wait_until_connected
from coterie.node.network.addresses import ADDRESSES_MAX, PeerInfo
from coterie.node.network.discovery.mdns import decode_txt_record_untrusted, encode_txt_record
from coterie_protocols.effects import Aliases
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.stimuli import HandshakeCompleted

pytestmark = pytest.mark.libp2p
MDNS_SETTINGS = replace(SETTINGS, mdns="loopback")

PEER, OTHER = make_node_key(1).peer_id, make_node_key(2).peer_id
ADDRESSES = ("/ip4/192.168.1.2/tcp/7411", "/ip6/fd00::1/tcp/7411")


@pytest.mark.slow
async def test_members_discover_each_other_without_configuration() -> None:
    started_at = trio.current_time()
    async with open_libp2p_node(1, MDNS_SETTINGS) as local, open_libp2p_node(2, MDNS_SETTINGS) as remote:
        await wait_until_connected(local, remote)
        await wait_until_connected(remote, local)
        print("found after", trio.current_time() - started_at)
        await local.wait_until(lambda: local.get_stimuli(HandshakeCompleted) == [HandshakeCompleted(remote.peer)])


@pytest.mark.slow
async def test_peers_of_another_coterie_are_ignored() -> None:
    async with open_libp2p_node(1, MDNS_SETTINGS) as local:
        local.non_members.add(make_node_key(2).peer_id)
        async with open_libp2p_node(2, replace(MDNS_SETTINGS, coterie=Cid("another"))) as neighbor:
            neighbor.non_members |= {local.peer, make_node_key(3).peer_id}
            async with open_libp2p_node(3, MDNS_SETTINGS) as remote:
                remote.non_members.add(neighbor.peer)
                await wait_until_connected(local, remote)
                assert neighbor.stimuli == []
                assert neighbor.libp2p.counters().dials == 0


@pytest.mark.slow
async def test_member_with_only_an_older_alias_is_discovered() -> None:
    by_key = replace(MDNS_SETTINGS, aliases=Aliases(("new",), ("new",)))
    async with open_libp2p_node(1, by_key) as local, open_libp2p_node(2, MDNS_SETTINGS) as sleeper:
        await wait_until_connected(sleeper, local)


@pytest.mark.slow
async def test_shutdown_is_prompt() -> None:
    async with open_libp2p_node(1, MDNS_SETTINGS):
        started_at = trio.current_time()
    assert trio.current_time() - started_at < 30


def encode_strings(*texts: str) -> bytes:
    """Encode strings as DNS character-strings."""
    return b"".join(bytes([len(text)]) + text.encode() for text in texts)


def test_txt_record_round_trips() -> None:
    assert encode_txt_record(PEER, ADDRESSES) == encode_strings(
        *(f"dnsaddr={address}/p2p/{PEER}" for address in ADDRESSES)
    )
    assert decode_txt_record_untrusted(encode_txt_record(PEER, ADDRESSES)) == PeerInfo(PEER, ADDRESSES)


def test_unrelated_txt_strings_are_skipped() -> None:
    text = encode_strings("", "id=7", f"dnsaddr={ADDRESSES[0]}/p2p/{PEER}", "dnsaddr=/ip4/192.168.1.2/tcp/1", "x")
    assert decode_txt_record_untrusted(text) == PeerInfo(PEER, ADDRESSES[:1])


@pytest.mark.parametrize(
    "text",
    [b"", b"\xff", encode_strings(f"dnsaddr=/ip4/1.1.1.1/tcp/1/p2p/{PEER}", f"dnsaddr=/ip4/1.1.1.1/tcp/1/p2p/{OTHER}")],
)
def test_txt_record_must_name_exactly_one_peer(text: bytes) -> None:
    with pytest.raises(BadMessage):
        decode_txt_record_untrusted(text)


def test_long_address_list_is_truncated() -> None:
    many = [f"/ip4/192.168.1.{n}/tcp/7411" for n in range(99)]
    assert decode_txt_record_untrusted(encode_txt_record(PEER, many)) == PeerInfo(PEER, tuple(many[:ADDRESSES_MAX]))


@given(st.binary(max_size=600))
def test_garbage_raises_only_bad_message(text: bytes) -> None:
    with contextlib.suppress(BadMessage):
        decode_txt_record_untrusted(text)
