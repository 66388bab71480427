"""Tests for PCP and NAT-PMP messages, with bytes written out from the RFCs."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from itertools import count
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coterie.node.network.reachability.port_mapping import nat_pmp, pcp
from coterie.node.network.reachability.port_mapping.gateways import MappingRejected, PortMapping
from coterie_protocols.errors import BadMessage

NONCE = bytes(range(12))
HOST = IPv4Address("203.0.113.5")
REQUEST = pcp.MapRequest(IPv4Address("192.168.7.2"), NONCE, 7411, 7411, 600)
PCP_MAPPING = NONCE + bytes.fromhex("06000000 1cf3 1cf4 00000000000000000000ffff cb007105")


def make_pcp_response(result: int = 0, opcode: int = 1, version: int = 2) -> bytes:
    return bytes((version, 0x80 | opcode, 0, result)) + bytes.fromhex("00000258 00000007") + bytes(12) + PCP_MAPPING


def test_pcp_request_matches_section_11_1() -> None:
    assert pcp.encode_map(REQUEST) == (
        bytes.fromhex("02 01 0000 00000258 00000000000000000000ffffc0a80702")
        + NONCE
        + bytes.fromhex("06 000000 1cf3 1cf3 00000000000000000000ffff00000000")
    )


def test_pcp_nonce_is_stable_across_restarts() -> None:
    """A gateway renews a mapping only for the same nonce and otherwise returns NOT_AUTHORIZED (section 11.3)."""
    seeds = count()  # each restart has a different random state

    def nonce(secret: bytes = b"ours", gateway: str = "192.168.7.1", port: int = 7411) -> bytes:
        return pcp.PcpMapper(IPv4Address(gateway), 1.0, Random(next(seeds)), secret).derive_nonce(port)

    assert nonce() == nonce()
    assert len({nonce(), nonce(b"theirs"), nonce(gateway="10.0.0.1"), nonce(port=7412)}) == 4


def test_pcp_success_response_is_decoded() -> None:
    assert pcp.decode_map_response_untrusted(make_pcp_response(), REQUEST) == PortMapping(7411, HOST, 7412, 600, 7)


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (make_pcp_response(result=8), "is out of resources"),
        (make_pcp_response(result=99), "returned PCP error 99"),
        (bytes.fromhex("00 81 0001 00000007"), "does not support PCP"),
    ],
)
def test_pcp_error_response_is_decoded(data: bytes, reason: str) -> None:
    assert pcp.decode_map_response_untrusted(data, REQUEST) == MappingRejected(reason)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        make_pcp_response()[:30],
        make_pcp_response(opcode=2),
        make_pcp_response().replace(NONCE, bytes(12)),
        make_pcp_response().replace(bytes.fromhex("1cf3"), bytes.fromhex("1cf0")),
        make_pcp_response().replace(bytes.fromhex("ffffcb00"), bytes.fromhex("2001cb00")),
        make_pcp_response() + bytes(1100),
        pcp.encode_map(REQUEST),
    ],
)
def test_invalid_pcp_response_is_rejected(data: bytes) -> None:
    with pytest.raises(BadMessage):
        pcp.decode_map_response_untrusted(data, REQUEST)


def test_pcp_announcement_is_decoded() -> None:
    assert pcp.decode_announcement_untrusted(make_pcp_response(opcode=0)[:24]) == 7


def test_nat_pmp_request_matches_section_3_3() -> None:
    assert nat_pmp.encode_map(7411, 7412, 600) == bytes.fromhex("00 02 0000 1cf3 1cf4 00000258")
    assert bytes(2) == nat_pmp.ADDRESS_REQUEST


def test_nat_pmp_success_response_is_decoded() -> None:
    address = nat_pmp.decode_address_response_untrusted(bytes.fromhex("00 80 0000 00000007 cb007105"))
    assert address == nat_pmp.ExternalAddress(HOST, 7)
    response = bytes.fromhex("00 82 0000 00000007 1cf3 1cf4 00000258")
    assert nat_pmp.decode_map_response_untrusted(response, 7411, HOST) == PortMapping(7411, HOST, 7412, 600, 7)
    with pytest.raises(BadMessage):
        nat_pmp.decode_map_response_untrusted(response, 7410, HOST)


def test_nat_pmp_error_response_is_decoded() -> None:
    response = bytes.fromhex("00 82 0002 00000007")
    assert nat_pmp.decode_map_response_untrusted(response, 7411, HOST) == MappingRejected("denied the request")


DECODERS: tuple[Callable[[bytes], object], ...] = (
    partial(pcp.decode_map_response_untrusted, request=REQUEST),
    pcp.decode_announcement_untrusted,
    partial(nat_pmp.decode_map_response_untrusted, port=7411, host=HOST),
    nat_pmp.decode_address_response_untrusted,
)


@pytest.mark.parametrize("decode_untrusted", DECODERS)
def test_garbage_raises_only_bad_message(decode_untrusted: Callable[[bytes], object]) -> None:
    heads = st.sampled_from([b"", b"\x02\x80", b"\x02\x81", b"\x00\x80", b"\x00\x82"])

    @given(heads, st.binary(max_size=80))
    def answers(head: bytes, rest: bytes) -> None:
        with suppress(BadMessage):
            decode_untrusted(head + rest)

    answers()
