"""Real daemons after removals: all that remain hear each other, and who slept or was invited before gets in."""

from collections.abc import Callable
from pathlib import Path

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from support.real_daemon import DaemonProcess, kill_on_exit, until

QUIET = {"public_network": False, "local_discovery": False, "port_mapping": False}


def token(office: DaemonProcess) -> str:
    made: str = office.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
    return made


def joined(folder: Path, name: str, invitation: str) -> DaemonProcess:
    join(folder / name, invitation, name, (), 1)
    return DaemonProcess(folder / name, settings={**QUIET, "slots": 1})


def hears(*names: str) -> Callable[[Document], bool]:
    """Is a daemon connected to all of these, and believes that they are there?"""

    def all_heard(members: Document) -> bool:
        heard = {each["name"] for each in members["members"] if each["connected"] and each["state"] == "alive"}
        return {*names} <= heard

    return all_heard


def test_after_a_removal_the_others_find_each_other_under_another_name(tmp_path: Path) -> None:
    init_coterie(tmp_path / "office", "office")
    office = DaemonProcess(tmp_path / "office", settings={**QUIET, "slots": 0})
    with kill_on_exit(office):
        office.start().wait_until_ready()
        before = token(office)
        desk, gone = (joined(tmp_path, name, token(office)) for name in ("desk", "gone"))
        with kill_on_exit(desk, gone):
            for machine in (desk, gone):
                machine.start().wait_until_ready()
            until(office.client.members, hears("desk", "gone"), 60)
            desk.stop()
            assert office.run_command("peer", "remove", "gone", "--yes").code == 0
            office.stop()
            office.start().wait_until_ready()  # it has kept the key
            desk.start().wait_until_ready()
            until(office.client.members, hears("desk"), 60)
            late = joined(tmp_path, "late", before)
            with kill_on_exit(late):
                late.start().wait_until_ready()
                until(desk.client.members, hears("office", "late"), 60)
