"""Tests for the human-readable network diagnosis."""

from dataclasses import replace

import pytest

from coterie.network.own_addresses import OwnAddress
from coterie.network.report import (
    ConnectionsReport,
    MappingReport,
    NatReport,
    NetworkReport,
    PublicIpReport,
    RelayReport,
)
from coterie.network.verdict import Reach, build_verdict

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
        (make_report(LOOPBACK), "nobody", "only from this machine", "set `listen`"),
        (
            make_report(LOCAL),
            "nearby",
            "only from the local network",
            "forward TCP port 7411 on the router to 192.168.7.2, or enable",
        ),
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
    verdict = build_verdict(report, others=1)
    assert verdict.reach == reach
    assert how in verdict.how
    assert fix in "".join(trouble.fix for trouble in verdict.troubles)
    assert bool(fix) == bool(verdict.troubles)


def test_no_connections_is_a_problem_only_if_other_members_exist() -> None:
    alone = replace(make_report(GLOBAL), connections=ConnectionsReport((), 7))
    assert build_verdict(alone, others=0).troubles == ()
    (trouble,) = build_verdict(alone, others=2).troubles
    assert trouble.fix.startswith("run `coterie bootstrap history`")


def test_network_key_mismatch_is_reported() -> None:
    mismatched = replace(make_report(GLOBAL), connections=ConnectionsReport((), 0, other_keys=3))
    assert [trouble.fix for trouble in build_verdict(mismatched, 1).troubles][-1].startswith(
        "install the same swarm.key on all members"
    )
