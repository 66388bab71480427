"""A machine is removed while it runs a job with a secret: real daemons, as their users see it."""

import socket
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from support.real_daemon import DaemonProcess, kill_on_exit, until

QUIET = {"public_network": False, "local_discovery": False, "port_mapping": False}
SLOW = """
on: push
jobs:
  deploy:
    runs-on: ubuntu-latest
    steps: [{run: 'test "$KEY" || exit 1; test -e go || sleep 30', env: {KEY: '${{ secrets.DEPLOY_KEY }}'}}]
"""


@pytest.fixture
def office(tmp_path: Path) -> DaemonProcess:
    """An admin that runs nothing itself."""
    init_coterie(tmp_path / "office", "office")
    return DaemonProcess(tmp_path / "office", settings={**QUIET, "slots": 0})


def invited(office: DaemonProcess, name: str) -> DaemonProcess:
    token = office.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
    join(office.data_dir.parent / name, token, name, (), 1)
    return DaemonProcess(office.data_dir.parent / name, settings={**QUIET, "slots": 1})


def test_who_left_goes_on_for_systemd(office: DaemonProcess, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with kill_on_exit(office), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notified:
        office.start().wait_until_ready()
        desk = invited(office, "desk")
        notified.bind(str(tmp_path / "notify"))
        notified.settimeout(30)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        with kill_on_exit(desk):
            desk.start().wait_until_ready()
            assert desk.run_command("leave", "--yes").code == 0
            told = iter(lambda: notified.recv(4096).decode(), "")
            assert next(message for message in told if "STOPPING" in message or "left" in message).startswith("STATUS=")


def names(members: Document) -> set[str]:
    return {member["name"] for member in members["members"]}


def worker(run: Document) -> str | None:
    """The peer that runs the one job."""
    peer: str | None = run["jobs"][0]["peer"]
    return peer if run["jobs"][0]["status"] == "running" else None


def test_a_machine_is_removed_while_it_works_and_comes_back_by_another_invitation(office: DaemonProcess) -> None:
    with kill_on_exit(office):
        office.start().wait_until_ready()
        office.client.set_value("secret", "DEPLOY_KEY", "", "hunter2")
        machines = [invited(office, name) for name in ("desk", "laptop")]
        with kill_on_exit(*machines):
            peers = {machine.start().wait_until_ready()["peer"]: machine for machine in machines}
            until(office.client.members, lambda it: sum(each["connected"] for each in it["members"]) == 3, 30)
            (office.data_dir.parent / "ci.yml").write_text(SLOW)
            run = office.submit(office.data_dir.parent / "ci.yml")
            first = worker(until(lambda: office.client.run(run), lambda it: worker(it) is not None, 30))
            assert first is not None
            gone, other = peers.pop(first), next(iter(peers.values()))

            removed = office.run_command("peer", "remove", gone.data_dir.name, "--reason", "stolen", "--yes")
            assert (removed.code, removed.stdout) == (0, "DEPLOY_KEY, set on office\n"), removed.stderr
            for machine in (office, other):
                until(machine.client.members, lambda it: gone.data_dir.name not in names(it), 10)
            until(lambda: office.client.run(run), lambda it: worker(it) not in (None, first), 30)
            until(lambda: gone.run_command("status"), lambda it: "office removed this machine" in it.stderr, 10)
            gone.run_command("peer", "list").assert_error(4, "stolen", "coterie join TOKEN")

            gone.stop()
            gone.start()  # it knows without asking anybody
            until(lambda: gone.run_command("status"), lambda it: "office removed this machine" in it.stderr, 30)
            gone.stop()
            invited(office, gone.data_dir.name)
            assert list(gone.data_dir.glob("former-*/coterie.db"))
            assert gone.start().wait_until_ready()["peer"] != first

            assert office.run_command("leave", "--yes").code == 2  # nobody else could invite
            assert other.run_command("leave", "--yes").code == 0
            until(office.client.members, lambda it: other.data_dir.name not in names(it), 10)
            until(lambda: other.run_command("status"), lambda it: "this machine left the coterie" in it.stderr, 30)
