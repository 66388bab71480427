"""Tests joining real daemons with short invitation tokens."""

import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie_protocols.errors import UserError
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, run_coterie, until

pytestmark = pytest.mark.daemons

OFFLINE = {"public_network": False, "local_discovery": False, "port_mapping": False, "container_engine": "none"}
ONE_MACHINE = {"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0}


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[DaemonProcess, DaemonProcess]]:
    """The founder and a member that it invited."""
    init_coterie(tmp_path / "one", "office")
    one, two = DaemonProcess(tmp_path / "one"), DaemonProcess(tmp_path / "two")
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        join(two.data_dir, one.client.invite(ONE_MACHINE)["token"], "two", (), 2)
        two.start().wait_until_ready()
        until(one.client.members, lambda it: all(member["addresses"] for member in it["members"]), 30)
        yield one, two


def join_and_start(directory: Path, name: str, token: str) -> DaemonProcess:
    """Join through the command line, as a user would, and start the daemon."""
    result = run_coterie("join", f"coterie join {token}.", "--data-dir", directory / name, "--name", name)
    assert result.code == 0, result.stderr
    assert "invited to office" in result.stderr
    return DaemonProcess(directory / name).start()


def is_joining(daemon: DaemonProcess) -> bool:
    """Return whether the daemon reports that it has not been admitted yet."""
    try:
        daemon.client.status()
    except UserError as error:
        return error.exit_code == 75
    return False


def test_any_member_admits_a_peer_and_a_used_invitation_is_rejected(
    tmp_path: Path, pair: tuple[DaemonProcess, DaemonProcess]
) -> None:
    one, two = pair
    token = one.client.invite(ONE_MACHINE)["token"]
    assert len(token) < 300
    one.stop()
    three = join_and_start(tmp_path, "three", token)
    with kill_on_exit(three):
        assert three.wait_until_ready()["coterie_name"] == "office"
        until(lambda: {daemon.client.clock()["digest"] for daemon in (two, three)}, lambda it: len(it) == 1, 30)
        late = join_and_start(tmp_path, "late", token)
        with kill_on_exit(late):
            late.wait_for_exit().assert_error(
                4, "the invitation is used up: it was already used by three", "coterie invite"
            )
        assert two.client.status()["members"] == 3


def test_joining_peer_waits_until_a_member_is_reachable(
    tmp_path: Path, pair: tuple[DaemonProcess, DaemonProcess]
) -> None:
    one, two = pair
    token = one.client.invite(ONE_MACHINE)["token"]
    address, _, _ = one.client.status()["addresses"][0].partition("/p2p/")
    one.stop()
    two.stop()
    three = join_and_start(tmp_path, "three", token)
    with kill_on_exit(three):
        until(lambda: is_joining(three), bool, 30)
        until(three.client.network, lambda view: "nothing listens" in view["verdict"]["troubles"][0]["what"], 30)
        three.run_command("status").assert_error(
            75, "still looking for a machine in office", "no response from", "coterie up"
        )
        assert "waiting to join" in three.run_command("network", "status").stdout
        assert three.run_command("bootstrap", "history").code == 0
        changed = three.run_command("config", "set", "slots", "7", "--config", tmp_path / "three.yaml")
        assert "needs no restart" in changed.stderr
        one.listen = address
        one.start().wait_until_ready()
        three.wait_until_ready()
        until(three.client.status, lambda it: (it["members"], it["slots"]) == (3, 7), 30)


def test_joining_peer_restarts_with_a_bootstrap_address(tmp_path: Path) -> None:
    init_coterie(tmp_path / "one", "office")
    one = DaemonProcess(tmp_path / "one", settings=OFFLINE)
    # A restart repeats the command line, so this daemon cannot come from the fork server.
    three = DaemonProcess(tmp_path / "three", settings=OFFLINE, python=Path(sys.executable))
    with kill_on_exit(one, three):
        one.start().wait_until_ready()
        join(three.data_dir, one.client.invite(ONE_MACHINE)["token"], "three", (), 2)
        one.stop()
        one.listen = "/ip4/127.0.0.2/tcp/0"
        three.start()
        address = one.start().wait_until_ready()["addresses"][0]
        until(lambda: is_joining(three), bool, START_S_MAX)
        three.run_command("status").assert_error(75, "`bootstrap`", "coterie restart")
        changed = three.run_command("config", "set", "bootstrap", address, "--config", tmp_path / "three.yaml")
        assert "to apply the change, run: coterie restart" in changed.stderr
        assert "restarted" in three.run_command("restart").stderr
        assert three.wait_until_ready()["members"] == 2


def test_joining_peer_can_be_stopped(tmp_path: Path) -> None:
    init_coterie(tmp_path / "one", "office")
    with kill_on_exit(one := DaemonProcess(tmp_path / "one")):
        one.start().wait_until_ready()
        token = one.client.invite(ONE_MACHINE)["token"]
    three = join_and_start(tmp_path, "three", token)
    with kill_on_exit(three):
        until(lambda: is_joining(three), bool, 30)
        assert three.stop(signal.SIGINT).code == 0
        three.start()
        until(lambda: is_joining(three), bool, 30)
        assert three.run_command("down").code == 0
        assert three.wait_for_exit().code == 0
