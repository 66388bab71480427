"""Tests leaving a coterie and removing members, on real daemons."""

import os
import signal
import socket
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

OFFLINE_SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}
SLOW = """
on: push
jobs:
  deploy:
    runs-on: ubuntu-latest
    steps: [{run: 'test "$KEY" || exit 1; test -e go || sleep 30', env: {KEY: '${{ secrets.DEPLOY_KEY }}'}}]
"""


@pytest.fixture
def office(tmp_path: Path) -> DaemonProcess:
    """An admin without slots."""
    init_coterie(tmp_path / "office", "office")
    return DaemonProcess(tmp_path / "office", settings={**OFFLINE_SETTINGS, "slots": 0})


def invite_member(office: DaemonProcess, name: str) -> DaemonProcess:
    token = office.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
    join(office.data_dir.parent / name, token, name, (), 1)
    return DaemonProcess(office.data_dir.parent / name, settings={**OFFLINE_SETTINGS, "slots": 1})


def test_daemon_keeps_running_under_systemd_after_leaving(
    office: DaemonProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with kill_on_exit(office), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify_socket:
        office.start().wait_until_ready()
        desk = invite_member(office, "desk")
        notify_socket.bind(str(tmp_path / "notify"))
        notify_socket.settimeout(30)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        with kill_on_exit(desk):
            desk.start().wait_until_ready()
            socket_file = desk.socket.stat()
            assert desk.run_command("leave", "--yes").code == 0
            messages = iter(lambda: notify_socket.recv(4096).decode(), "")
            assert next(message for message in messages if "STOPPING" in message or "left" in message).startswith(
                "STATUS="
            )
            next(message for message in messages if "READY=1" in message)
            assert desk.socket.stat().st_ctime_ns == socket_file.st_ctime_ns  # `coterie down` always finds the daemon


def get_member_names(members: Document) -> set[str]:
    return {member["name"] for member in members["members"]}


def get_running_peer(run: Document) -> str | None:
    """Return the peer that is running the run's only job, if any."""
    peer: str | None = run["jobs"][0]["peer"]
    return peer if run["jobs"][0]["status"] == "running" else None


def test_machine_removed_during_a_job_can_rejoin_with_a_new_invitation(office: DaemonProcess) -> None:
    with kill_on_exit(office):
        office.start().wait_until_ready()
        office.client.set_value("secret", "DEPLOY_KEY", "", "hunter2")
        machines = [invite_member(office, name) for name in ("desk", "laptop")]
        with kill_on_exit(*machines):
            peers = {machine.start().wait_until_ready()["peer"]: machine for machine in machines}
            until(office.client.members, lambda it: sum(member["connected"] for member in it["members"]) == 3, 30)
            (office.data_dir.parent / "ci.yml").write_text(SLOW)
            run = office.submit(office.data_dir.parent / "ci.yml")
            first = get_running_peer(
                until(lambda: office.client.run(run), lambda it: get_running_peer(it) is not None, 30)
            )
            assert first is not None
            removed_machine, other = peers.pop(first), next(iter(peers.values()))

            removed = office.run_command("peer", "remove", removed_machine.data_dir.name, "--reason", "stolen", "--yes")
            assert (removed.code, removed.stdout) == (0, "DEPLOY_KEY, set on office\n"), removed.stderr
            for machine in (office, other):
                until(machine.client.members, lambda it: removed_machine.data_dir.name not in get_member_names(it), 10)
            until(lambda: office.client.run(run), lambda it: get_running_peer(it) not in (None, first), 30)
            until(
                lambda: removed_machine.run_command("status"), lambda it: "office removed this machine" in it.stderr, 10
            )
            removed_machine.run_command("peer", "list").assert_error(4, "stolen", "coterie join TOKEN")

            removed_machine.stop()
            removed_machine.start()  # the removal is stored locally
            until(
                lambda: removed_machine.run_command("status"), lambda it: "office removed this machine" in it.stderr, 30
            )
            removed_machine.stop()
            invite_member(office, removed_machine.data_dir.name)
            assert list(removed_machine.data_dir.glob("former-*/coterie.db"))
            assert removed_machine.start().wait_until_ready()["peer"] != first

            assert office.run_command("leave", "--yes").code == 2  # the only admin cannot leave
            assert other.run_command("leave", "--yes").code == 0
            until(office.client.members, lambda it: other.data_dir.name not in get_member_names(it), 10)
            until(lambda: other.run_command("status"), lambda it: "this machine left the coterie" in it.stderr, 30)


def test_sigterm_stops_a_daemon_that_is_learning_of_its_removal(office: DaemonProcess) -> None:
    with kill_on_exit(office):
        office.start().wait_until_ready()
        desk = invite_member(office, "desk")
        with kill_on_exit(desk):
            desk.start().wait_until_ready()
            until(desk.client.status, lambda status: status["connected"] == 1, 30)
            os.kill(desk.pid, signal.SIGSTOP)
            assert office.run_command("peer", "remove", "desk", "--yes").code == 0
            os.kill(desk.pid, signal.SIGTERM)
            os.kill(desk.pid, signal.SIGCONT)
            assert desk.wait_for_exit(30).code == 0
