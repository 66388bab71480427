"""A cloned disk, and a founder that is gone for good: real daemons, as their users see it."""

import shutil
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie_with_recovery_key, join
from coterie.client.calls.client import Document
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie, until

QUIET = {"public_network": False, "local_discovery": False, "port_mapping": False}
ONE_MACHINE = {"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0}
LOOK = "on: push\njobs: {look: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n"


@pytest.fixture
def office(tmp_path: Path) -> DaemonProcess:
    """A founder that runs nothing itself."""
    _, key = init_coterie_with_recovery_key(tmp_path / "office", "office")
    (tmp_path / "paper").write_text(key)
    return DaemonProcess(tmp_path / "office", settings={**QUIET, "slots": 0})


def invited(office: DaemonProcess, name: str) -> DaemonProcess:
    """Another machine, which has not started yet."""
    join(office.data_dir.parent / name, office.client.invite(ONE_MACHINE)["token"], name, (), 1)
    return DaemonProcess(office.data_dir.parent / name, settings={**QUIET, "slots": 1})


def others(members: Document) -> set[str]:
    """The names of those that are here, but for the machine itself."""
    return {member["name"] for member in members["members"] if member["state"] == "alive"}


def test_a_machine_and_its_copy_notice_each_other_and_go_on_once_one_has_a_key_of_its_own(
    office: DaemonProcess,
) -> None:
    with kill_on_exit(office):
        office.start().wait_until_ready()
        desk = invited(office, "desk")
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
                file.write_text(LOOK)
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
                until(office.client.members, lambda it: others(it) == {"desk", "copy"}, 30)


def test_a_coterie_whose_founder_is_gone_gets_another_admin_by_the_recovery_key(
    office: DaemonProcess, tmp_path: Path
) -> None:
    with kill_on_exit(office):
        founder = office.start().wait_until_ready()["peer"]
        desk = invited(office, "desk")
        with kill_on_exit(desk):
            address = desk.start().wait_until_ready()["addresses"][0]
            office.stop()
            shutil.rmtree(office.data_dir)
            assert run_coterie("join", (tmp_path / "paper").read_text(), "--data-dir", tmp_path / "new").code == 0
            new = DaemonProcess(tmp_path / "new", settings={**QUIET, "bootstrap": [address]})
            with kill_on_exit(new):
                new.start().wait_until_ready()
                removed = new.run_command("peer", "remove", founder, "--yes")
                assert removed.code == 0, removed.stderr
                until(desk.client.members, lambda it: len(it["members"]) == 2, 30)
                assert new.run_command("invite").code == 0
