"""Tests for validating dial and listen addresses and filtering addresses from untrusted peers."""

import socket

import pytest

from coterie.node.network.addresses import (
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
UNUSABLE = (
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
def test_tcp_addresses_are_dialable_with_or_without_a_peer_id(text: str) -> None:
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
def test_invalid_or_unsupported_addresses_are_not_dialable(text: str) -> None:
    assert parse_dialable_untrusted(text, PEER) is None


def test_relay_address_is_dialable() -> None:
    text = f"/ip4/192.0.2.9/tcp/4001/p2p/{OTHER}/p2p-circuit"
    assert str(parse_dialable_untrusted(text, PEER)) == text
    assert str(parse_dialable_untrusted(f"{text}/p2p/{PEER}", PEER)) == text
    assert extract_relay_id(text) == OTHER


@pytest.mark.parametrize("text", ["", "7411", "/ip4/127.0.0.1", "/dns4/localhost/tcp/1", "/ip4/1.2.3/tcp/1"])
def test_invalid_listen_address_is_rejected_with_an_example(text: str) -> None:
    with pytest.raises(UserError, match="invalid listen address") as caught:
        parse_listen_addresses([text])
    assert "/ip4/0.0.0.0/tcp/7411" in caught.value.hint


def test_port_is_in_use_even_with_so_reuseport() -> None:
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = Multiaddr(f"/ip4/127.0.0.1/tcp/{taken.getsockname()[1]}")
        with pytest.raises(UserError, match="in use"):
            require_free(address)
    require_free(address)


def test_non_local_listen_address_gets_a_hint() -> None:
    with pytest.raises(UserError) as caught:
        require_free(Multiaddr("/ip4/192.0.2.1/tcp/7411"))
    assert "no local interface" in caught.value.hint


def test_wildcards_expand_to_local_addresses() -> None:
    expanded = [str(address) for address in expand_wildcards([Multiaddr("/ip4/0.0.0.0/tcp/7411")])]
    assert expanded
    assert all(
        address.startswith("/ip4/") and address.endswith("/tcp/7411") and "0.0.0.0" not in address
        for address in expanded
    )
    assert expand_wildcards([Multiaddr("/ip4/127.0.0.1/tcp/1")]) == [Multiaddr("/ip4/127.0.0.1/tcp/1")]


def filter_addresses(*addresses: str, local: bool = False) -> tuple[str, ...]:
    """Return the addresses that pass the filter for untrusted peers."""
    return filter_untrusted_addresses(PeerInfo(PEER, addresses), local=local).addresses


def test_only_global_addresses_are_kept_by_default() -> None:
    assert filter_addresses(*LOCAL, *GLOBAL, *UNUSABLE) == GLOBAL


def test_only_local_addresses_are_kept_in_local_mode() -> None:
    assert filter_addresses(*GLOBAL, *LOCAL, *UNUSABLE, local=True) == LOCAL


@pytest.mark.parametrize("disguised", ["::ffff:192.168.1.1", "2002:c0a8:0101::1", "64:ff9b::c0a8:101", "::192.168.1.1"])
def test_private_ipv4_address_embedded_in_ipv6_is_rejected(disguised: str) -> None:
    assert filter_addresses(f"/ip6/{disguised}/tcp/80") == ()


def test_address_count_is_limited() -> None:
    assert len(filter_addresses(*(f"/ip4/45.7.7.{n}/tcp/1" for n in range(99)))) == ADDRESSES_MAX
