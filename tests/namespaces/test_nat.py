"""Members behind gateways that let nobody in work together, through a hole in both or through a member between them."""

from collections.abc import Generator
from pathlib import Path

import pytest

from namespaces.lab import Lab, require_lab
from namespaces.scattered import Scattered, all_connected, peer_of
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
def scattered(tmp_path: Path) -> Generator[Scattered]:
    """Makes the networks, with no machine yet."""
    require_lab()
    with Lab() as lab:
        members = Scattered(lab, tmp_path)
        try:
            yield members
        finally:
            members.end()


def runs_afar(daemon: DaemonProcess, folder: Path, seconds: int = 0) -> None:
    """A job of this daemon's runs at the one with the label `far`, once, and its output comes back."""
    flow = folder / "flow.yml"
    flow.write_text(FLOW.replace("SECONDS", str(seconds)))
    run = daemon.submit(flow)
    ended = daemon.wait_until_finished(run, 60.0)
    assert (ended["status"], ended["jobs"][0]["attempt"]) == ("success", 1)
    assert "greetings from afar" in daemon.run_command("workflow", "logs", run).stdout


def relayed(daemon: DaemonProcess) -> list[str]:
    """The peers that it reaches through a relay alone."""
    peers: list[str] = daemon.client.network()["report"]["relay"]["peers"]
    return peers


def learns(daemon: DaemonProcess, reachable: str, nat: str) -> None:
    """Waits until a daemon knows whether others can dial it, and what its gateway does."""
    until(
        lambda: daemon.client.network()["report"]["nat"],
        lambda it: (it["reachable"], it["nat"]) == (reachable, nat),
        60,
    )


def test_two_at_home_find_a_hole_in_both_gateways(scattered: Scattered, tmp_path: Path) -> None:
    relay = scattered.in_public("relay", slots=0)
    near, far = scattered.at_home("near"), scattered.at_home("far", labels=["far"])
    all_connected(relay, near, far)
    runs_afar(near, tmp_path)
    until(lambda: relayed(near) + relayed(far), lambda peers: not peers, 20.0)
    relay.kill()
    runs_afar(near, tmp_path)


def test_where_there_is_no_hole_members_relay_and_stand_in_for_each_other(scattered: Scattered, tmp_path: Path) -> None:
    relays = [scattered.in_public(name, slots=0) for name in ("one", "two")]
    near, far = scattered.at_home("near"), scattered.at_home("far", "symmetric", labels=["far"])
    all_connected(*relays, near, far)
    runs_afar(near, tmp_path)
    assert relayed(near) == [peer_of(far)]
    learns(relays[0], "yes", "open")
    learns(near, "no", "cone")
    learns(far, "no", "symmetric")
    relays[0].kill()
    runs_afar(near, tmp_path)


@pytest.mark.nightly
def test_who_was_called_from_another_port_is_called_again(scattered: Scattered) -> None:
    """Else it would stay unknown what the gateway does, since only what is sent from the listening port tells."""
    relays = [scattered.in_public(name, slots=0) for name in ("one", "two")]
    far = scattered.at_home("far", "symmetric")
    all_connected(*relays, far)
    machine = scattered.machines["far"]
    far.stop()
    machine.run("nft", "add table inet port; add chain inet port out { type filter hook output priority 0; }")
    machine.run("nft", "add rule inet port out tcp sport 7411 reject with tcp reset")
    all_connected(far.start(), *relays)
    assert far.client.network()["report"]["nat"]["observed"] == []
    machine.run("nft", "delete table inet port")
    learns(far, "no", "symmetric")
