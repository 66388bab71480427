"""People are told in words about their network, for each way in which it can be good or bad."""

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

CLOSED = MappingReport("192.168.7.1", None, None, None, "PCP does not answer")
OPEN = MappingReport("192.168.7.1", "PCP", "9.9.9.9:7412", 500.0, "")
OPEN_TO_ANOTHER = MappingReport("192.168.7.1", "UPnP", "10.0.0.3:7411", 500.0, "")
SHUT_OUT = NatReport("no", "cone", 3, ())
LET_IN = NatReport("yes", "cone", 3, ())
RELAYS = RelayReport(("12D3KooWRelay",), (), None)


def report(
    *addresses: OwnAddress,
    mapping: MappingReport | None = CLOSED,
    nat: NatReport | None = None,
    relay: RelayReport | None = None,
) -> NetworkReport:
    """The report of a peer with one connected member."""
    company = ConnectionsReport(("12D3KooWBob",), 0)
    return NetworkReport(addresses, company, None, mapping, nat, relay, dht=None, bootstrap=None)


def behind_provider() -> NetworkReport:
    """The router's address looks public, and is not the one that the world sees."""
    told = report(MAPPED, LOCAL, mapping=OPEN, nat=SHUT_OUT)
    return replace(told, public_ip=PublicIpReport("9.9.9.1", None, 1.0, ""))


@pytest.mark.parametrize(
    ("told", "reach", "how", "fix"),
    [
        (report(LOOPBACK), "nobody", "from this machine alone", "set `listen`"),
        (
            report(LOCAL),
            "nearby",
            "own network alone",
            "forward TCP port 7411 there to 192.168.7.2, or switch on",
        ),
        (report(LOCAL, mapping=replace(CLOSED, reason="")), "nearby", "own network alone", ""),
        (report(LOCAL, mapping=None), "nearby", "own network alone", "or set `port_mapping: true`"),
        (report(LOCAL, mapping=replace(CLOSED, gateway=None)), "nearby", "own network alone", "see: ip route"),
        (report(MAPPED_TO_ANOTHER, LOCAL, mapping=OPEN_TO_ANOTHER), "nearby", "own network alone", "there too"),
        (report(MAPPED, LOCAL, mapping=OPEN), "likely", "probably reachable from anywhere: the router forwards", ""),
        (report(MAPPED, LOCAL, mapping=OPEN, nat=LET_IN), "anywhere", "the router forwards a port to it", ""),
        (report(MAPPED, LOCAL, mapping=OPEN, nat=SHUT_OUT), "nearby", "own network alone", "7411 pass the firewall"),
        (behind_provider(), "nearby", "own network alone", "there too"),
        (report(GLOBAL, nat=SHUT_OUT), "nearby", "own network alone", "7411 pass the firewall"),
        (report(GLOBAL), "likely", "it has a public address", ""),
        (report(NAMED, mapping=None), "likely", "the address that `announce` names", ""),
        (report(NAMED, mapping=None, nat=SHUT_OUT), "nearby", "own network alone", "no firewall stops it"),
        (report(LOCAL, RELAYED, relay=RELAYS, nat=SHUT_OUT), "relayed", "through other peers", "switch on UPnP"),
    ],
)
def test_reach_and_what_to_do(told: NetworkReport, reach: Reach, how: str, fix: str) -> None:
    verdict = build_verdict(told, others=1)
    assert verdict.reach == reach
    assert how in verdict.how
    assert fix in "".join(each.fix for each in verdict.troubles)
    assert bool(fix) == bool(verdict.troubles)


def test_being_alone_is_a_trouble_where_there_are_others() -> None:
    alone = replace(report(GLOBAL), connections=ConnectionsReport((), 7))
    assert build_verdict(alone, others=0).troubles == ()
    (trouble,) = build_verdict(alone, others=2).troubles
    assert trouble.fix.endswith("coterie bootstrap history")


def test_who_has_another_network_key_is_told_apart_from_nobody() -> None:
    apart = replace(report(GLOBAL), connections=ConnectionsReport((), 0, other_keys=3))
    assert [trouble.fix for trouble in build_verdict(apart, 1).troubles][-1].startswith(
        "give all members the same swarm.key"
    )
