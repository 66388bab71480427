"""The views of others tell what kind of gateway is between us."""

import pytest

from coterie.network.reachability.observed import (
    OBSERVATION_AGE_S_MAX,
    OBSERVATIONS_MAX,
    Endpoint,
    Observations,
    parse_endpoint_untrusted,
)
from coterie_protocols.identity import PeerId

GATEWAY = "198.51.100.7"
SEEN = Endpoint(GATEWAY, 7411)
OWN = {"192.168.1.2"}


def peer(number: int) -> PeerId:
    """A name."""
    return PeerId(f"peer {number}")


def observed(*sightings: tuple[str, Endpoint]) -> Observations:
    """Notes the addresses at which peers on these hosts saw us."""
    observations = Observations()
    for number, (host, endpoint) in enumerate(sightings):
        observations.record(peer(number), host, endpoint, now=0.0)
    return observations


def test_one_observer_may_be_wrong() -> None:
    observations = observed(("192.0.2.1", SEEN))
    assert observations.get_endpoints() == ()
    assert observations.get_endpoints(1) == (SEEN,)
    assert observations.classify_nat(OWN) == "unknown"


def test_two_who_see_the_same_port_make_it_ours() -> None:
    observations = observed(("192.0.2.1", SEEN), ("192.0.2.2", SEEN))
    assert observations.get_endpoints() == (SEEN,)
    assert observations.classify_nat(OWN) == "cone"
    assert SEEN.multiaddr == "/ip4/198.51.100.7/tcp/7411"


def test_two_behind_one_address_are_one_observer() -> None:
    assert observed(("192.0.2.1", SEEN), ("192.0.2.1", SEEN)).get_endpoints() == ()
    assert observed(("2001:db8::1", SEEN), ("2001:db8:0:7::9", SEEN)).get_endpoints() == ()
    assert observed(("2001:db8::1", SEEN), ("2001:db8:7::1", SEEN)).get_endpoints() == (SEEN,)


def test_another_port_for_everybody() -> None:
    observations = observed(("192.0.2.1", Endpoint(GATEWAY, 50_001)), ("192.0.2.2", Endpoint(GATEWAY, 50_002)))
    assert observations.get_endpoints() == ()
    assert observations.classify_nat(OWN) == "symmetric"


@pytest.mark.parametrize("said", ["/dns4/a.lan/tcp/80", "/ip4/198.51.100.7/udp/7411", "/ip4/198.51.100.7/tcp/0", ""])
def test_what_is_no_endpoint_is_none(said: str) -> None:
    """A name among them would end whoever dials what was seen."""
    assert parse_endpoint_untrusted(said) is None
    assert parse_endpoint_untrusted(SEEN.multiaddr) == SEEN


def test_nothing_is_between() -> None:
    assert observed(("192.0.2.1", Endpoint("192.168.1.2", 7411))).classify_nat(OWN) == "open"


def test_a_liar_among_the_honest() -> None:
    observations = observed(("192.0.2.1", SEEN), ("192.0.2.2", SEEN), ("192.0.2.3", Endpoint("203.0.113.1", 22)))
    assert observations.get_endpoints() == (SEEN,)
    assert observations.classify_nat(OWN) == "cone"


def test_old_sightings_are_forgotten_and_new_ones_replace_them() -> None:
    observations = observed(("192.0.2.1", SEEN), ("192.0.2.2", SEEN))
    moved = Endpoint("203.0.113.1", 7411)
    observations.record(peer(0), "192.0.2.1", moved, now=1.0)
    assert observations.get_endpoints() == ()
    observations.record(peer(0), "192.0.2.1", moved, now=OBSERVATION_AGE_S_MAX + 0.5)
    assert observations.get_endpoints(1) == (moved,)
    observations.clear()
    assert observations.classify_nat(OWN) == "unknown"


def test_many_observers_take_no_more_room() -> None:
    observations = observed(*((f"192.0.2.{n}", Endpoint(GATEWAY, n)) for n in range(OBSERVATIONS_MAX + 9)))
    assert len(observations.get_endpoints(1)) == OBSERVATIONS_MAX
