"""`coterie network status`, against a real control socket."""

import json
import re
from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.node.network.own_addresses import OwnAddress
from coterie.node.network.report import (
    BootstrapReport,
    ConnectionsReport,
    DhtReport,
    MappingReport,
    NatReport,
    NetworkReport,
    PathReport,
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
        OwnAddress(f"/ip6/2620:fe::1/tcp/4001/p2p/{OTHER}/p2p-circuit", "relayed"),
    ),
    connections=ConnectionsReport(
        (OTHER,), 12, paths=(PathReport(OTHER, "relayed", "12D3KooWRelay", False, 0.04, 2048, 9),)
    ),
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


def test_publicly_reachable_peer(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = GOOD
    lines = cli("network", "status").out.splitlines()
    assert lines[0] == "● Reachable from anywhere: the router forwards a port to this machine"
    assert lines[1].split() == ["addresses", "9.9.9.9:7411", "forwarded", "by", "the", "router,", "by", "PCP"]
    assert [line.split()[0] for line in lines[2:5]] == ["192.168.7.2:7411", "[fd00::2]:7411", "via"]
    text = "\n".join(lines)
    assert "192.168.7.1 forwards 9.9.9.9:7411, for 9 min unless renewed" in text
    assert re.search(r"1 of 1 connected\n +beta  relayed by …\w+, 40 ms, 2 KiB in, 9 bytes out", text)
    assert "fix:" not in text
    assert text.count("via beta") == 1


def test_invite_warns_if_the_peer_is_only_locally_reachable(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = GOOD
    assert "network status" not in cli("invite").err
    network.current_report = BAD
    result = cli("invite")
    assert (result.code, result.out) == (0, "coterie-token\n")
    assert "currently reachable only from the local network" in result.err
    assert "Run a relay" in " ".join(result.err.split())


def test_locally_reachable_peer(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = BAD
    lines = cli("network", "status").out.splitlines()
    assert lines[0] == "● Reachable only from the local network"
    assert lines[-8:] == [
        "! The router 192.168.7.1 blocks inbound connections, and port mapping failed.",
        "  fix: forward TCP port 7411 on the router to 192.168.7.2;",
        "       then set `announce: [/ip4/PUBLIC_IP/tcp/7411, /ip4/192.168.7.2/tcp/7411]`;",
        "       then run `coterie restart`, and replace unused invitations;",
        "       or enable UPnP;",
        '       or add a relay on port 443 (see "Run a relay" in docs/operation/network.md)',
        "! No other machine is connected.",
        "  fix: run `coterie bootstrap history` to see the failed attempts",
    ]
    assert "  discovery  reached nobody, too few members; next attempt in 21 s" in lines


def test_output_fits_on_one_screen(cli: Cli, network: FakeNetworkReporter) -> None:
    for report in (GOOD, BAD):
        network.current_report = report
        lines = cli("network", "status").out.splitlines()
        assert len(lines) <= 24
        assert max(map(len, lines)) <= 85  # the longest lines wrap on a terminal


def test_json_output(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = GOOD
    document = json.loads(cli("network", "status", "--json").out)
    assert (document["schema"], document["verdict"]["reach"]) == ("coterie.network/1", "anywhere")
    assert document["report"]["mapping"]["protocol"] == "PCP"
    assert document["report"]["addresses"][0]["address"] == "/ip4/9.9.9.9/tcp/7411"


def test_status_shows_reachability(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = GOOD
    assert "reachable from anywhere" in cli("status").out


def test_says_what_to_use_if_no_ipfs_node_responds(cli: Cli, network: FakeNetworkReporter) -> None:
    network.current_report = BAD
    assert "your own node in `bootstrap`" in cli("network", "status").out
