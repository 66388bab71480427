"""`coterie network status`, against a real control socket."""

import json
from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.network.own_addresses import OwnAddress
from coterie.network.report import (
    BootstrapReport,
    ConnectionsReport,
    DhtReport,
    MappingReport,
    NatReport,
    NetworkReport,
    PublicIpReport,
    RelayReport,
)
from support.cli_runner import Cli, open_cli
from support.fake_daemon import OTHER, FakeDaemon, FakeNetworkReporter, serve_fake_daemon

GOOD = NetworkReport(
    addresses=(
        OwnAddress("/ip4/9.9.9.9/tcp/7411", "mapped", "by PCP"),
        OwnAddress("/ip4/192.168.7.2/tcp/7411", "listened"),
        OwnAddress("/ip6/fd00::2/tcp/7411", "listened"),
        OwnAddress(f"/ip4/9.9.9.1/tcp/4001/p2p/{OTHER}/p2p-circuit", "relayed"),
    ),
    connections=ConnectionsReport((OTHER,), 12),
    public_ip=PublicIpReport("9.9.9.9", None, 300.0, ""),
    mapping=MappingReport("192.168.7.1", "PCP", "9.9.9.9:7411", 540.0, ""),
    nat=NatReport("yes", "cone", 3, ("9.9.9.9",)),
    relay=RelayReport((OTHER,), (OTHER,), 2),
    dht=DhtReport("client", 57, 200.0, 1),
    bootstrap=BootstrapReport("idle", "all that were wanted are connected", 100.0, None),
)
BAD = NetworkReport(
    addresses=(OwnAddress("/ip4/192.168.7.2/tcp/7411", "listened"),),
    connections=ConnectionsReport((), 0),
    public_ip=PublicIpReport(None, None, 10.0, "no service answered"),
    mapping=MappingReport(
        "192.168.7.1", None, None, None, "PCP is not spoken there; NAT-PMP is not spoken there; UPnP gets no answer"
    ),
    nat=None,
    relay=None,
    dht=DhtReport("client", 0, None, 0),
    bootstrap=BootstrapReport("waiting", "reached nobody, too few members", 10.0, 21.0),
)


@pytest.fixture
def network() -> FakeNetworkReporter:
    return FakeNetworkReporter()


@pytest.fixture
def cli(
    network: FakeNetworkReporter, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, reporter=network), capsys, monkeypatch) as call:
        yield call


def test_a_peer_that_all_can_reach(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = GOOD
    lines = cli("network", "status").out.splitlines()
    assert lines[0] == "● Reachable from anywhere: the router forwards a port to it"
    assert lines[1].split() == ["addresses", "9.9.9.9:7411", "forwarded", "by", "the", "router,", "by", "PCP"]
    assert [line.split()[0] for line in lines[2:5]] == ["192.168.7.2:7411", "[fd00::2]:7411", "through"]
    text = "\n".join(lines)
    assert "192.168.7.1 forwards 9.9.9.9:7411, 9 min more unless renewed" in text
    assert "1 of 1 connected: beta (through a relay)" in text
    assert "fix:" not in text


def test_an_invitation_that_is_of_no_use_elsewhere_says_so(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = GOOD
    assert "network status" not in cli("invite").err
    network.current_report = BAD
    result = cli("invite")
    assert (result.code, result.out) == (0, "coterie-token\n")
    assert "only machines near this one can find it now" in result.err


def test_a_peer_that_nobody_outside_can_reach(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = BAD
    lines = cli("network", "status").out.splitlines()
    assert lines[0] == "● Reachable from its own network alone"
    assert lines[-4:] == [
        "! The router 192.168.7.1 lets nobody in, and opens no port when asked.",
        "  fix: forward TCP port 7411 there to 192.168.7.2, or switch on UPnP",
        "! No other member is connected.",
        "  fix: see whom it tried, and why that failed: coterie bootstrap history",
    ]
    assert "  search     reached nobody, too few members; again in 21 s" in lines


def test_one_screen_of_eighty_columns(cli: Cli, network: FakeNetworkReporter) -> None:
    for told in (GOOD, BAD):
        network.current_report = told
        lines = cli("network", "status").out.splitlines()
        assert len(lines) <= 24
        assert max(map(len, lines)) <= 85  # the longest are folded where there is a terminal


def test_machines_read_the_same(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = GOOD
    document = json.loads(cli("network", "status", "--json").out)
    assert (document["schema"], document["verdict"]["reach"]) == ("coterie.network/1", "anywhere")
    assert document["report"]["mapping"]["protocol"] == "PCP"
    assert document["report"]["addresses"][0]["address"] == "/ip4/9.9.9.9/tcp/7411"


def test_other_commands_refer_to_it(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = GOOD
    assert "reachable from anywhere" in cli("status").out
