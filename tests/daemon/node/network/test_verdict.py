"""Tests for the human-readable network diagnosis."""

from dataclasses import replace

import pytest

from coterie.node.network.own_addresses import OwnAddress
from coterie.node.network.path_advice import Member
from coterie.node.network.report import (
    ConnectionsReport,
    DialReport,
    MappingReport,
    NatReport,
    NetworkReport,
    PathReport,
    PublicIpReport,
    RelayReport,
    UnreachedReport,
)
from coterie.node.network.verdict import Reach, build_verdict

LOOPBACK = OwnAddress("/ip4/127.0.0.1/tcp/7411", "listened")
LOCAL = OwnAddress("/ip4/192.168.7.2/tcp/7411", "listened")
GLOBAL = OwnAddress("/ip4/9.9.9.9/tcp/7411", "listened")
MAPPED = OwnAddress("/ip4/9.9.9.9/tcp/7412", "mapped", "by PCP")
MAPPED_TO_ANOTHER = OwnAddress("/ip4/10.0.0.3/tcp/7411", "mapped", "by UPnP")
NAMED = OwnAddress("/dns/example.org/tcp/7411", "configured")
RELAYED = OwnAddress("/ip4/9.9.9.1/tcp/4001/p2p/12D3KooWRelay/p2p-circuit", "relayed")

CLOSED = MappingReport("192.168.7.1", None, None, None, "PCP timed out")
OPEN = MappingReport("192.168.7.1", "PCP", "9.9.9.9:7412", 500.0, "")
OPEN_TO_ANOTHER = MappingReport("192.168.7.1", "UPnP", "10.0.0.3:7411", 500.0, "")
UNREACHABLE = NatReport("no", "cone", 3, ())
REACHABLE = NatReport("yes", "cone", 3, ())
BOB = Member("12D3KooWBob", "bob")
IPV6 = OwnAddress("/ip6/2620:fe::9/tcp/7411", "listened")
RELAYS = RelayReport(("12D3KooWRelay",), (), None)


def make_report(
    *addresses: OwnAddress,
    mapping: MappingReport | None = CLOSED,
    nat: NatReport | None = None,
    relay: RelayReport | None = None,
) -> NetworkReport:
    """Return the network report of a peer with one connected member."""
    connections = ConnectionsReport(("12D3KooWBob",), 0)
    return NetworkReport(addresses, connections, None, mapping, nat, relay, dht=None, bootstrap=None)


def make_cgnat_report() -> NetworkReport:
    """Return a report in which the router's external address looks public but differs from the public IP."""
    base = make_report(MAPPED, LOCAL, mapping=OPEN, nat=UNREACHABLE)
    return replace(base, public_ip=PublicIpReport("9.9.9.1", None, 1.0, ""))


@pytest.mark.parametrize(
    ("report", "reach", "how", "fix"),
    [
        (make_report(LOOPBACK), "nobody", "only from this machine", ""),
        (
            replace(make_report(LOOPBACK), connections=ConnectionsReport((), 0)),
            "nobody",
            "only from this machine",
            "set `listen`",
        ),
        (
            make_report(LOCAL),
            "nearby",
            "only from the local network",
            "forward TCP port 7411 on the router to 192.168.7.2; then set `announce: [/ip4/PUBLIC_IP/tcp/7411, /ip4/",
        ),
        (
            make_report(LOCAL, nat=replace(UNREACHABLE, observed=("9.9.9.9:7411",))),
            "nearby",
            "only from the local network",
            "to 192.168.7.2; or enable UPnP; or add a relay on port 443",
        ),
        (make_report(LOCAL, IPV6), "nearby", "only from the local network", "forward TCP port 7411"),
        (make_report(LOCAL, IPV6, nat=REACHABLE), "anywhere", "only over IPv6", ""),
        (make_report(LOCAL, mapping=replace(CLOSED, reason="")), "nearby", "only from the local network", ""),
        (make_report(LOCAL, mapping=None), "nearby", "only from the local network", "or set `port_mapping: true`"),
        (
            make_report(LOCAL, mapping=replace(CLOSED, gateway=None)),
            "nearby",
            "only from the local network",
            "check the output of `ip route`",
        ),
        (
            make_report(MAPPED_TO_ANOTHER, LOCAL, mapping=OPEN_TO_ANOTHER),
            "nearby",
            "only from the local network",
            "on the outer router too",
        ),
        (
            make_report(MAPPED, LOCAL, mapping=OPEN),
            "likely",
            "probably reachable from anywhere: the router forwards",
            "",
        ),
        (
            make_report(MAPPED, LOCAL, mapping=OPEN, nat=REACHABLE),
            "anywhere",
            "the router forwards a port to this machine",
            "",
        ),
        (
            make_report(MAPPED, LOCAL, mapping=OPEN, nat=UNREACHABLE),
            "nearby",
            "only from the local network",
            "7411 in this machine's firewall",
        ),
        (make_cgnat_report(), "nearby", "only from the local network", "on the outer router too"),
        (
            make_report(GLOBAL, nat=UNREACHABLE),
            "nearby",
            "only from the local network",
            "7411 in this machine's firewall",
        ),
        (make_report(GLOBAL), "likely", "this machine has a public address", ""),
        (make_report(NAMED, mapping=None), "likely", "the address set in `announce`", ""),
        (
            make_report(NAMED, mapping=None, nat=UNREACHABLE),
            "nearby",
            "only from the local network",
            "no firewall blocks it",
        ),
        (
            make_report(LOCAL, RELAYED, relay=RELAYS, nat=UNREACHABLE),
            "relayed",
            "through relays",
            "enable UPnP",
        ),
    ],
)
def test_verdict_gives_reachability_and_a_fix(report: NetworkReport, reach: Reach, how: str, fix: str) -> None:
    verdict = build_verdict(report, [BOB], "ME")
    assert verdict.reach == reach
    assert how in verdict.how
    assert fix in "".join(trouble.fix for trouble in verdict.troubles)
    assert bool(fix) == bool(verdict.troubles)


def test_no_connections_is_a_problem_only_if_other_members_exist() -> None:
    alone = replace(make_report(GLOBAL), connections=ConnectionsReport((), 7))
    assert build_verdict(alone, [], "ME").troubles == ()
    (trouble,) = build_verdict(alone, [BOB], "ME").troubles
    assert trouble.fix.startswith("run `coterie bootstrap history`")


def test_network_key_mismatch_is_reported() -> None:
    mismatched = replace(make_report(GLOBAL), connections=ConnectionsReport((), 0, other_keys=3))
    assert [trouble.fix for trouble in build_verdict(mismatched, [BOB], "ME").troubles][-1].startswith(
        "install the same swarm.key on all machines"
    )


TIMEOUT = "no response within 5 s"
PRIVATE = DialReport("/ip4/192.168.1.2/tcp/7411", False, TIMEOUT)
PUBLIC = DialReport("/ip4/9.9.9.1/tcp/7411", False, TIMEOUT)
REFUSED = replace(PUBLIC, error="Connection refused")
NATED = make_report(LOCAL)
WITH_RELAY = make_report(LOCAL, relay=RelayReport(("12D3KooWRelay",), (), None))


@pytest.mark.parametrize(
    ("report", "dials", "is_alive", "what", "fix"),
    [
        (NATED, [PRIVATE], True, "only private addresses on another network (192.168.1.2:7411)", "add a relay"),
        (NATED, [PRIVATE], False, "only private addresses", "start bob; if it is running: add a relay"),
        (NATED, [replace(PRIVATE, error="Connection refused")], True, "only private addresses", "add a relay"),
        (NATED, [], True, "no direct address", "add a relay"),
        (make_report(GLOBAL, IPV6), [PRIVATE], True, "private", "on bob, add /ip4/9.9.9.9/tcp/7411/p2p/ME to the"),
        (
            make_report(GLOBAL, IPV6),
            [DialReport("/ip6/2620:fe::1/tcp/7411", False, TIMEOUT)],
            True,
            "[2620:fe::1]:7411 failed",
            "on bob, add /ip6/2620:fe::9/tcp/7411/p2p/ME to the",
        ),
        (NATED, [PRIVATE, REFUSED], False, "nothing listens at 9.9.9.1:7411", "run `coterie up` on bob"),
        (NATED, [REFUSED], True, "Connection refused", "allow TCP port 7411 in the firewall of bob"),
        (NATED, [PUBLIC], True, TIMEOUT, "allow TCP port 7411 in the firewall of bob; if its address has changed"),
        (NATED, [replace(PRIVATE, is_local=True)], True, TIMEOUT, "allow TCP port 7411 in the firewall of bob"),
        (NATED, [replace(PUBLIC, error="Network is unreachable")], True, "no route to", "if this network has a proxy"),
        (NATED, [PUBLIC, replace(PUBLIC, error="status 403", is_proxied=True)], True, "403", "add a relay on port 443"),
        (NATED, [DialReport("/dns/r.example/tcp/443", False, "status 407", True)], True, "407", "check HTTPS_PROXY"),
        (WITH_RELAY, [PRIVATE], False, "directly or through the relay", "start bob"),
    ],
)
def test_missing_path_is_explained(
    report: NetworkReport, dials: list[DialReport], is_alive: bool, what: str, fix: str
) -> None:
    connections = ConnectionsReport((), 0, unreached=(UnreachedReport(BOB.peer, tuple(dials)),))
    others = [replace(BOB, is_alive=is_alive), Member("12D3KooWRelay", "relay")]
    trouble = build_verdict(replace(report, connections=connections), others, "ME").troubles[-1]
    assert what in trouble.what
    assert trouble.fix.startswith(fix)


def test_public_relay_is_reported() -> None:
    path = PathReport(BOB.peer, "limited", "12D3KooWKubo", False, 0.1, 0, 0)
    report = replace(make_report(GLOBAL), connections=ConnectionsReport((BOB.peer,), 1, paths=(path,)))
    (trouble,) = build_verdict(report, [BOB], "ME").troubles
    assert ("bob" in trouble.what, "Run a relay" in trouble.fix) == (True, True)


RELAY = Member("12D3KooWRelay", "vps")
ON_443 = DialReport("/ip4/9.9.9.1/tcp/443", False, TIMEOUT)
THROUGH_RELAY = DialReport(RELAYED.address, False, TIMEOUT)


def list_troubles(report: NetworkReport, dials: dict[Member, list[DialReport]], is_joining: bool = False) -> list[str]:
    unreached = tuple(UnreachedReport(member.peer, tuple(dials[member])) for member in dials)
    report = replace(report, connections=ConnectionsReport((), 0, unreached=unreached))
    troubles = build_verdict(report, list(dials), "ME", is_joining=is_joining).troubles
    return [f"{trouble.what} {trouble.fix}" for trouble in troubles]


@pytest.mark.parametrize("is_joining", [False, True])
@pytest.mark.parametrize(("relay", "other"), [(ON_443, [PRIVATE]), (PUBLIC, [PUBLIC, THROUGH_RELAY])])
def test_lost_relay_explains_the_other_missing_paths(
    relay: DialReport, other: list[DialReport], is_joining: bool
) -> None:
    dials = {Member(name, name): other for name in "abc"} | {BOB: [replace(PRIVATE, is_local=True)], RELAY: [relay]}
    first, nearby, rest = list_troubles(NATED, dials, is_joining)
    assert first.startswith("No response from vps")
    assert nearby.startswith("No response from bob")
    assert rest.startswith("No path to a, b and c without a relay. restore the path to vps;")
    assert ("run `coterie down` here, and join" in rest) == is_joining


def test_proxy_is_blamed_only_for_its_own_errors() -> None:
    upstream = replace(ON_443, error="the proxy returned status 503, so it cannot reach that address", is_proxied=True)
    assert "HTTPS_PROXY" not in list_troubles(NATED, {RELAY: [ON_443, upstream]})[-1]
    assert "check HTTPS_PROXY" in list_troubles(NATED, {RELAY: [upstream, replace(upstream, error="status 407")]})[-1]
    assert "NO_PROXY" in list_troubles(NATED, {RELAY: [ON_443]})[-1]
    pending = replace(upstream, error="")
    assert "HTTPS_PROXY" not in list_troubles(NATED, {RELAY: [ON_443, pending]})[-1]
    assert "status 503" in list_troubles(NATED, {RELAY: [pending, upstream]})[-1]


@pytest.mark.parametrize(
    "report",
    [make_report(IPV6, LOOPBACK, mapping=None), make_report(IPV6, LOCAL, mapping=replace(CLOSED, gateway=None))],
)
def test_machine_with_only_ipv6_is_not_told_to_forward_a_port(report: NetworkReport) -> None:
    (trouble,) = build_verdict(report, [BOB], "ME").troubles
    assert trouble.fix.startswith("allow TCP port 7411 in the firewalls of this machine and its router")


SAME_RANGE = replace(PRIVATE, is_local=True)
SAME_RANGE_ERRORS = pytest.mark.parametrize("error", ["Connection refused", "No route to host"])


@SAME_RANGE_ERRORS
@pytest.mark.parametrize("is_joining", [False, True])
def test_address_in_the_local_range_may_be_on_another_network(error: str, is_joining: bool) -> None:
    """Many homes use 192.168.1.0/24, so the device at a member's address may be unrelated."""
    dials = {BOB: [replace(SAME_RANGE, error=error)]}
    assert "if it is on another network, add a relay" in list_troubles(NATED, dials, is_joining)[-1]
    hint = "if it is on another network, on bob, add /ip4/9.9.9.9/tcp/7411/p2p/ME to the `bootstrap`"
    assert hint in list_troubles(make_report(GLOBAL, LOCAL), dials, is_joining)[-1]


@SAME_RANGE_ERRORS
def test_address_in_the_local_range_does_not_hide_a_public_one(error: str) -> None:
    trouble = list_troubles(NATED, {BOB: [replace(SAME_RANGE, error=error), PUBLIC]})[-1]
    assert "192.168.1.2:7411" in trouble
    assert f"9.9.9.1:7411 failed: {TIMEOUT}" in trouble
    assert "if its address has changed" in trouble
    assert trouble.count("allow TCP port 7411") == 1


@pytest.mark.parametrize("address", [LOOPBACK.address, IPV6.address])
def test_unique_local_address_is_not_on_another_network(address: str) -> None:
    dials = {BOB: [SAME_RANGE, DialReport(address, True, "Connection refused")]}
    assert "another network" not in list_troubles(NATED, dials)[-1]


@pytest.mark.parametrize(
    "dial",
    [ON_443, REFUSED, replace(ON_443, error="status 503, so it cannot reach that address", is_proxied=True)],
)
def test_public_address_may_have_changed(dial: DialReport) -> None:
    moved = "if its address has changed, run "
    assert moved + "`coterie network status` there" in list_troubles(NATED, {RELAY: [dial]})[-1]
    assert moved + "`coterie down` here" in list_troubles(NATED, {RELAY: [dial]}, is_joining=True)[-1]


def test_isolated_machine_doubts_the_address_in_announce() -> None:
    announced = make_report(replace(GLOBAL, source="configured"), nat=REACHABLE)
    assert "update `announce`" in list_troubles(announced, {BOB: [PRIVATE]})[-1]
    assert "`announce`" not in list_troubles(make_report(GLOBAL), {BOB: [PRIVATE]})[-1]


def test_forwarded_port_must_be_announced_if_no_peer_is_left_to_find_it() -> None:
    report = make_report(LOCAL, nat=replace(UNREACHABLE, observed=("9.9.9.9:7411",)))
    trouble = list_troubles(report, {BOB: [PRIVATE]})[0]
    assert "then set `announce:" in trouble
    assert "replace unused invitations" in trouble


def test_relay_is_suggested_for_a_network_that_blocks_the_members_port() -> None:
    assert "if this network allows only web traffic, add a relay" in list_troubles(NATED, {BOB: [PUBLIC]})[-1]
