"""Tests recovery from a cloned disk and from the permanent loss of the founder, on real daemons."""

import shutil
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie_with_recovery_key, join
from coterie.client.calls.client import Document
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie, until

pytestmark = pytest.mark.daemons

OFFLINE_SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}
ONE_MACHINE = {"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0}
WORKFLOW = "on: push\njobs: {look: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n"


@pytest.fixture
def office(tmp_path: Path) -> DaemonProcess:
    """A founder without slots."""
    _, key = init_coterie_with_recovery_key(tmp_path / "office", "office")
    (tmp_path / "paper").write_text(key)
    return DaemonProcess(tmp_path / "office", settings={**OFFLINE_SETTINGS, "slots": 0})


def invite_member(office: DaemonProcess, name: str) -> DaemonProcess:
    """Invite another machine and return its daemon, not yet started."""
    join(office.data_dir.parent / name, office.client.invite(ONE_MACHINE)["token"], name, (), 1)
    return DaemonProcess(office.data_dir.parent / name, settings={**OFFLINE_SETTINGS, "slots": 1})


def get_online_names(members: Document) -> set[str]:
    """Return the names of the online members, excluding the local machine."""
    return {member["name"] for member in members["members"] if member["state"] == "alive"}


def test_duplicate_identity_is_detected_and_resolved_by_renewing_the_key(
    office: DaemonProcess,
) -> None:
    with kill_on_exit(office):
        office.start().wait_until_ready()
        desk = invite_member(office, "desk")
        with kill_on_exit(desk):
            desk.start().wait_until_ready()
            desk.stop()
            copy = DaemonProcess(desk.data_dir.with_name("copy"), settings=desk.settings)
            shutil.copytree(desk.data_dir, copy.data_dir, ignore=shutil.ignore_patterns("s"))
            with kill_on_exit(copy):
                assert desk.start().wait_until_ready()["peer"] == copy.start().wait_until_ready()["peer"]
                for one, other in ((desk, "copy"), (copy, "desk")):
                    until(one.client.status, lambda it, other=other: it["twin"].startswith(other), 30)
                    assert "another machine is using this machine's key" in one.run_command("peer", "list").stderr
                file = office.data_dir.parent / "ci.yml"
                file.write_text(WORKFLOW)
                run = office.submit(file)
                copy.stop()
                renewed = run_coterie("peer", "renew", "--data-dir", copy.data_dir)
                renewed.assert_error(2, "did not join as an admin", "coterie peer renew TOKEN")
                token = office.client.invite(ONE_MACHINE)["token"]
                assert run_coterie("peer", "renew", token, "--data-dir", copy.data_dir).code == 0
                assert copy.start().wait_until_ready()["peer"] != desk.client.status()["peer"]
                until(desk.client.status, lambda it: not it["twin"], 30)
                (job,) = office.wait_until_finished(run)["jobs"]
                assert (job["status"], job["attempt"]) == ("success", 1)
                until(office.client.members, lambda it: get_online_names(it) == {"desk", "copy"}, 30)


def test_recovery_key_creates_an_admin_after_the_founder_is_lost(office: DaemonProcess, tmp_path: Path) -> None:
    with kill_on_exit(office):
        founder = office.start().wait_until_ready()["peer"]
        desk = invite_member(office, "desk")
        with kill_on_exit(desk):
            address = desk.start().wait_until_ready()["addresses"][0]
            office.stop()
            shutil.rmtree(office.data_dir)
            assert run_coterie("join", (tmp_path / "paper").read_text(), "--data-dir", tmp_path / "new").code == 0
            new = DaemonProcess(tmp_path / "new", settings={**OFFLINE_SETTINGS, "bootstrap": [address]})
            with kill_on_exit(new):
                new.start().wait_until_ready()
                removed = new.run_command("peer", "remove", founder, "--yes")
                assert removed.code == 0, removed.stderr
                until(desk.client.members, lambda it: len(it["members"]) == 2, 30)
                assert new.run_command("invite").code == 0
