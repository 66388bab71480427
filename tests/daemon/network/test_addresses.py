"""Only addresses that lead to a peer are dialled and listened on, and strangers lead us to global ones alone."""

import socket

import pytest

from coterie.network.addresses import (
    ADDRESSES_MAX,
    Multiaddr,
    PeerInfo,
    expand_wildcards,
    extract_relay_id,
    filter_untrusted_addresses,
    parse_dialable_untrusted,
    parse_listen_addresses,
    require_free,
)
from coterie_protocols.errors import UserError
from coterie_protocols.identity import SigningKey

PEER = SigningKey(bytes(31) + b"\x01").peer_id
OTHER = SigningKey(bytes(31) + b"\x02").peer_id

RELAY, PEER = (SigningKey(bytes([number]) * 32).peer_id for number in (1, 2))
GLOBAL = ("/ip4/45.7.7.1/tcp/4001", "/ip6/2606:4700::1/tcp/4001", f"/ip4/45.7.7.1/tcp/4001/p2p/{RELAY}/p2p-circuit")
LOCAL = (
    "/ip4/192.168.1.1/tcp/80",
    "/ip4/127.0.0.1/tcp/7411",
    "/ip4/10.0.0.1/tcp/22",
    "/ip6/fd00::1/tcp/1",
    "/ip6/::1/tcp/1",
)
NOWHERE = (
    "/dns4/router.lan/tcp/80",
    "/ip4/224.0.0.251/tcp/5353",
    "/ip4/999.1.1.1/tcp/1",
    "/ip4",
    "",
    "192.168.1.1:80",
    "/ip4/45.7.7.1/tcp/80/ip6zone/a/b",
)


@pytest.mark.parametrize(
    "text",
    ["/ip4/127.0.0.1/tcp/7411", "/ip6/::1/tcp/7411", "/dns4/example.org/tcp/1", "/dns/example.org/tcp/65535"],
)
def test_tcp_addresses_can_be_dialled_with_or_without_the_peer(text: str) -> None:
    assert str(parse_dialable_untrusted(text, PEER)) == text
    assert str(parse_dialable_untrusted(f"{text}/p2p/{PEER}", PEER)) == text


@pytest.mark.parametrize(
    "text",
    [
        "",
        "/",
        "127.0.0.1:7411",
        "/ip4/0.0.0.0/tcp/7411",
        "/ip6/::/tcp/7411",
        "/ip4/127.0.0.1/tcp/0",
        "/ip4/127.0.0.1/tcp/65536",
        "/ip4/127.0.0.1/tcp/-1",
        "/ip4/256.0.0.1/tcp/1",
        "/ip4/127.0.0.1/udp/7411/quic-v1",
        "/ip4/127.0.0.1/tcp/7411/http",
        f"/ip4/127.0.0.1/tcp/7411/p2p/{OTHER}",
        f"/ip4/127.0.0.1/tcp/7411/p2p/{PEER}/p2p-circuit",
        f"/ip4/127.0.0.1/tcp/7411/p2p/{OTHER}/p2p-circuit/p2p/{OTHER}",
        f"/ip4/127.0.0.1/tcp/7411/p2p/{OTHER}/p2p-circuit/p2p-circuit",
        f"/ip4/0.0.0.0/tcp/7411/p2p/{OTHER}/p2p-circuit",
        "/ip4/127.0.0.1/tcp/7411/p2p-circuit",
        "/ip4/127.0.0.1/tcp/7411/p2p/nobody/p2p-circuit",
        "/p2p-circuit",
        "/unix/etc/tcp/passwd",
        "/dns4/" + "a" * 1000 + "/tcp/1",
        "/ip4/\x00/tcp/1",
    ],
)
def test_all_else_is_passed_over(text: str) -> None:
    assert parse_dialable_untrusted(text, PEER) is None


def test_an_address_may_lead_through_a_relay() -> None:
    text = f"/ip4/192.0.2.9/tcp/4001/p2p/{OTHER}/p2p-circuit"
    assert str(parse_dialable_untrusted(text, PEER)) == text
    assert str(parse_dialable_untrusted(f"{text}/p2p/{PEER}", PEER)) == text
    assert extract_relay_id(text) == OTHER


@pytest.mark.parametrize("text", ["", "7411", "/ip4/127.0.0.1", "/dns4/localhost/tcp/1", "/ip4/1.2.3/tcp/1"])
def test_what_cannot_be_listened_on_is_refused_with_an_example(text: str) -> None:
    with pytest.raises(UserError, match="Cannot listen") as caught:
        parse_listen_addresses([text])
    assert "/ip4/0.0.0.0/tcp/7411" in caught.value.hint


def test_a_listening_socket_takes_its_port_even_when_it_would_share() -> None:
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = Multiaddr(f"/ip4/127.0.0.1/tcp/{taken.getsockname()[1]}")
        with pytest.raises(UserError, match="in use"):
            require_free(address)
    require_free(address)


def test_an_address_of_another_machine_is_named_as_such() -> None:
    with pytest.raises(UserError) as caught:
        require_free(Multiaddr("/ip4/192.0.2.1/tcp/7411"))
    assert "No interface" in caught.value.hint


def test_wildcards_come_to_addresses_of_this_machine() -> None:
    expanded = [str(each) for each in expand_wildcards([Multiaddr("/ip4/0.0.0.0/tcp/7411")])]
    assert expanded
    assert all(each.startswith("/ip4/") and each.endswith("/tcp/7411") and "0.0.0.0" not in each for each in expanded)
    assert expand_wildcards([Multiaddr("/ip4/127.0.0.1/tcp/1")]) == [Multiaddr("/ip4/127.0.0.1/tcp/1")]


def fit(*addresses: str, local: bool = False) -> tuple[str, ...]:
    """The addresses of a peer that are kept."""
    return filter_untrusted_addresses(PeerInfo(PEER, addresses), local=local).addresses


def test_strangers_lead_us_to_global_addresses_alone() -> None:
    assert fit(*LOCAL, *GLOBAL, *NOWHERE) == GLOBAL


def test_on_a_local_network_to_its_own_alone() -> None:
    assert fit(*GLOBAL, *LOCAL, *NOWHERE, local=True) == LOCAL


@pytest.mark.parametrize("disguised", ["::ffff:192.168.1.1", "2002:c0a8:0101::1", "64:ff9b::c0a8:101", "::192.168.1.1"])
def test_a_local_address_in_the_dress_of_another(disguised: str) -> None:
    assert fit(f"/ip6/{disguised}/tcp/80") == ()


def test_nobody_makes_us_try_for_long() -> None:
    assert len(fit(*(f"/ip4/45.7.7.{n}/tcp/1" for n in range(99)))) == ADDRESSES_MAX
