"""Tests group key rotation after a removal, including members that were offline or were invited earlier."""

from collections.abc import Callable
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie.client.calls.client import Document
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons

OFFLINE_SETTINGS = {"public_network": False, "local_discovery": False, "port_mapping": False}


def create_invitation(office: DaemonProcess) -> str:
    invitation: str = office.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
    return invitation


def join_member(directory: Path, name: str, invitation: str) -> DaemonProcess:
    join(directory / name, invitation, name, (), 1)
    return DaemonProcess(directory / name, settings={**OFFLINE_SETTINGS, "slots": 1})


def is_connected_to(*names: str) -> Callable[[Document], bool]:
    """Return a predicate that is true when all the named members are connected and online."""

    def are_all_connected(members: Document) -> bool:
        connected = {
            member["name"] for member in members["members"] if member["connected"] and member["state"] == "alive"
        }
        return {*names} <= connected

    return are_all_connected


def test_members_reconnect_with_the_new_group_key_after_a_removal(tmp_path: Path) -> None:
    init_coterie(tmp_path / "office", "office")
    office = DaemonProcess(tmp_path / "office", settings={**OFFLINE_SETTINGS, "slots": 0})
    with kill_on_exit(office):
        office.start().wait_until_ready()
        early_invitation = create_invitation(office)
        desk, gone = (join_member(tmp_path, name, create_invitation(office)) for name in ("desk", "gone"))
        with kill_on_exit(desk, gone):
            for machine in (desk, gone):
                machine.start().wait_until_ready()
            until(office.client.members, is_connected_to("desk", "gone"), 60)
            desk.stop()
            assert office.run_command("peer", "remove", "gone", "--yes").code == 0
            office.stop()
            office.start().wait_until_ready()  # the new key was persisted
            desk.start().wait_until_ready()
            until(office.client.members, is_connected_to("desk"), 60)
            late = join_member(tmp_path, "late", early_invitation)
            with kill_on_exit(late):
                late.start().wait_until_ready()
                until(desk.client.members, is_connected_to("office", "late"), 60)
