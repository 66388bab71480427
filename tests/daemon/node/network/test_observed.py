"""Tests for classifying the NAT from the addresses that other peers observe."""

import pytest

from coterie.node.network.reachability.observed import (
    OBSERVATION_AGE_S_MAX,
    OBSERVATIONS_MAX,
    Endpoint,
    Observations,
    parse_endpoint_untrusted,
)
from coterie_protocols.identity import PeerId

GATEWAY = "198.51.100.7"
OBSERVED = Endpoint(GATEWAY, 7411)
LOCAL_HOSTS = {"192.168.1.2"}


def make_peer_id(number: int) -> PeerId:
    return PeerId(f"peer {number}")


def make_observations(*reports: tuple[str, Endpoint]) -> Observations:
    """Build observations from (observer host, observed endpoint) pairs."""
    observations = Observations()
    for number, (host, endpoint) in enumerate(reports):
        observations.record(make_peer_id(number), host, endpoint, now=0.0)
    return observations


def test_one_observer_is_not_sufficient() -> None:
    observations = make_observations(("192.0.2.1", OBSERVED))
    assert observations.get_endpoints() == ()
    assert observations.get_endpoints(1) == (OBSERVED,)
    assert observations.classify_nat(LOCAL_HOSTS) == "unknown"


def test_two_matching_observations_indicate_a_cone_nat() -> None:
    observations = make_observations(("192.0.2.1", OBSERVED), ("192.0.2.2", OBSERVED))
    assert observations.get_endpoints() == (OBSERVED,)
    assert observations.classify_nat(LOCAL_HOSTS) == "cone"
    assert OBSERVED.multiaddr == "/ip4/198.51.100.7/tcp/7411"


def test_observers_in_one_network_count_once() -> None:
    assert make_observations(("192.0.2.1", OBSERVED), ("192.0.2.1", OBSERVED)).get_endpoints() == ()
    assert make_observations(("2001:db8::1", OBSERVED), ("2001:db8:0:7::9", OBSERVED)).get_endpoints() == ()
    assert make_observations(("2001:db8::1", OBSERVED), ("2001:db8:7::1", OBSERVED)).get_endpoints() == (OBSERVED,)


def test_different_ports_indicate_a_symmetric_nat() -> None:
    observations = make_observations(("192.0.2.1", Endpoint(GATEWAY, 50_001)), ("192.0.2.2", Endpoint(GATEWAY, 50_002)))
    assert observations.get_endpoints() == ()
    assert observations.classify_nat(LOCAL_HOSTS) == "symmetric"


@pytest.mark.parametrize("address", ["/dns4/a.lan/tcp/80", "/ip4/198.51.100.7/udp/7411", "/ip4/198.51.100.7/tcp/0", ""])
def test_invalid_endpoint_is_rejected(address: str) -> None:
    """A DNS name would crash the code that dials observed endpoints."""
    assert parse_endpoint_untrusted(address) is None
    assert parse_endpoint_untrusted(OBSERVED.multiaddr) == OBSERVED


def test_observing_a_local_address_indicates_no_nat() -> None:
    assert make_observations(("192.0.2.1", Endpoint("192.168.1.2", 7411))).classify_nat(LOCAL_HOSTS) == "open"


def test_one_false_observation_is_outvoted() -> None:
    observations = make_observations(
        ("192.0.2.1", OBSERVED), ("192.0.2.2", OBSERVED), ("192.0.2.3", Endpoint("203.0.113.1", 22))
    )
    assert observations.get_endpoints() == (OBSERVED,)
    assert observations.classify_nat(LOCAL_HOSTS) == "cone"


def test_observations_are_replaced_and_expire() -> None:
    observations = make_observations(("192.0.2.1", OBSERVED), ("192.0.2.2", OBSERVED))
    moved = Endpoint("203.0.113.1", 7411)
    observations.record(make_peer_id(0), "192.0.2.1", moved, now=1.0)
    assert observations.get_endpoints() == ()
    observations.record(make_peer_id(0), "192.0.2.1", moved, now=OBSERVATION_AGE_S_MAX + 0.5)
    assert observations.get_endpoints(1) == (moved,)
    observations.clear()
    assert observations.classify_nat(LOCAL_HOSTS) == "unknown"


def test_observation_count_is_limited() -> None:
    observations = make_observations(*((f"192.0.2.{n}", Endpoint(GATEWAY, n)) for n in range(OBSERVATIONS_MAX + 9)))
    assert len(observations.get_endpoints(1)) == OBSERVATIONS_MAX
