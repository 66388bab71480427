"""Tests for members behind NATs, connected by hole punching or through a relay."""

from collections.abc import Generator
from pathlib import Path

import pytest

from namespaces.lab import Lab, require_lab
from namespaces.scattered import NamespaceCluster, peer_of, wait_until_all_connected
from support.real_daemon import DaemonProcess, until

pytestmark = pytest.mark.daemons

FLOW = """
on: push
jobs:
  there:
    runs-on: [self-hosted, far]
    steps: [{run: "sleep SECONDS; echo greetings from afar"}]
"""


@pytest.fixture
def scattered(tmp_path: Path) -> Generator[NamespaceCluster]:
    """Yield an empty cluster, and kill its daemons afterward."""
    require_lab()
    with Lab() as lab:
        members = NamespaceCluster(lab, tmp_path)
        try:
            yield members
        finally:
            members.end()


def runs_afar(daemon: DaemonProcess, directory: Path, seconds: int = 0) -> None:
    """Check that a job submitted to `daemon` succeeds in one attempt on the `far` member and that its log is
    readable.
    """
    workflow = directory / "flow.yml"
    workflow.write_text(FLOW.replace("SECONDS", str(seconds)))
    run = daemon.submit(workflow)
    result = daemon.wait_until_finished(run, 60.0)
    assert (result["status"], result["jobs"][0]["attempt"]) == ("success", 1)
    assert "greetings from afar" in daemon.run_command("workflow", "logs", run).stdout


def relayed(daemon: DaemonProcess) -> list[str]:
    """Return the peers that `daemon` reaches only through a relay."""
    peers: list[str] = daemon.client.network()["report"]["relay"]["peers"]
    return peers


def wait_for_nat_report(daemon: DaemonProcess, reachable: str, nat: str) -> None:
    """Wait until the daemon reports the given reachability and NAT type."""
    until(
        lambda: daemon.client.network()["report"]["nat"],
        lambda report: (report["reachable"], report["nat"]) == (reachable, nat),
        60,
    )


def test_hole_punching_connects_members_behind_cone_nats(scattered: NamespaceCluster, tmp_path: Path) -> None:
    relay = scattered.in_public("relay", slots=0)
    near, far = scattered.at_home("near"), scattered.at_home("far", labels=["far"])
    wait_until_all_connected(relay, near, far)
    runs_afar(near, tmp_path)
    until(lambda: relayed(near) + relayed(far), lambda peers: not peers, 20.0)
    relay.kill()
    runs_afar(near, tmp_path)


def test_symmetric_nat_falls_back_to_relays_with_failover(scattered: NamespaceCluster, tmp_path: Path) -> None:
    relays = [scattered.in_public(name, slots=0) for name in ("one", "two")]
    near, far = scattered.at_home("near"), scattered.at_home("far", "symmetric", labels=["far"])
    wait_until_all_connected(*relays, near, far)
    runs_afar(near, tmp_path)
    assert relayed(near) == [peer_of(far)]
    wait_for_nat_report(relays[0], "yes", "open")
    wait_for_nat_report(near, "no", "cone")
    wait_for_nat_report(far, "no", "symmetric")
    relays[0].kill()
    runs_afar(near, tmp_path)


@pytest.mark.nightly
def test_peer_dialed_from_another_port_is_redialed_from_the_listen_port(scattered: NamespaceCluster) -> None:
    """Only connections from the listen port reveal the NAT type."""
    relays = [scattered.in_public(name, slots=0) for name in ("one", "two")]
    far = scattered.at_home("far", "symmetric")
    wait_until_all_connected(*relays, far)
    machine = scattered.machines["far"]
    far.stop()
    machine.run("nft", "add table inet port; add chain inet port out { type filter hook output priority 0; }")
    machine.run("nft", "add rule inet port out tcp sport 7411 reject with tcp reset")
    wait_until_all_connected(far.start(), *relays)
    assert far.client.network()["report"]["nat"]["observed"] == []
    machine.run("nft", "delete table inet port")
    wait_for_nat_report(far, "no", "symmetric")
