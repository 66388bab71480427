"""Tests for filtering the addresses that identify reports to each requester."""

import pytest

from coterie.node.network.host.identify import filter_for_requester

LOOPBACK, PRIVATE, GLOBAL = "/ip4/127.0.0.1/tcp/1", "/ip4/192.168.1.7/tcp/1", "/ip4/8.8.8.8/tcp/1"
GLOBAL_6, LOCAL_6, NAMED = "/ip6/2a00::1/tcp/1", "/ip6/fd00::1/tcp/1", "/dns4/ours.example/tcp/1"
ALL = [LOOPBACK, PRIVATE, GLOBAL, GLOBAL_6, LOCAL_6, NAMED]


@pytest.mark.parametrize(
    ("requester", "expected"),
    [
        ("127.0.0.1", ALL),
        ("", [GLOBAL, GLOBAL_6, NAMED]),
        ("192.168.1.9", [PRIVATE, GLOBAL, GLOBAL_6, LOCAL_6, NAMED]),
        ("fd00::2", [PRIVATE, GLOBAL, GLOBAL_6, LOCAL_6, NAMED]),
        ("9.9.9.9", [GLOBAL, GLOBAL_6, NAMED]),
        ("2a00::2", [GLOBAL, GLOBAL_6, NAMED]),
    ],
)
def test_private_addresses_are_hidden_from_outside_requesters(requester: str, expected: list[str]) -> None:
    assert filter_for_requester(ALL, requester) == expected
