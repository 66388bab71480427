"""Newcomers with short tokens, before real daemons."""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie, join
from coterie_protocols.errors import UserError
from support.real_daemon import DaemonProcess, kill_on_exit, run_coterie, until

ONE_MACHINE = {"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0}


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[tuple[DaemonProcess, DaemonProcess]]:
    """The founder, and a member that it has invited."""
    init_coterie(tmp_path / "one", "office")
    one, two = DaemonProcess(tmp_path / "one"), DaemonProcess(tmp_path / "two")
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        join(two.data_dir, one.client.invite(ONE_MACHINE)["token"], "two", (), 2)
        two.start().wait_until_ready()
        until(one.client.members, lambda it: all(member["addresses"] for member in it["members"]), 30)
        yield one, two


def newcomer(folder: Path, name: str, token: str) -> DaemonProcess:
    """Has joined on the command line, as a person would, and runs."""
    ended = run_coterie("join", f"coterie join {token}.", "--data-dir", folder / name, "--name", name)
    assert ended.code == 0, ended.stderr
    assert "invited to office" in ended.stderr
    return DaemonProcess(folder / name).start()


def still_looks(newcomer: DaemonProcess) -> bool:
    """Does it answer that no member has let it in yet?"""
    try:
        newcomer.client.status()
    except UserError as error:
        return error.exit_code == 75
    return False


def test_any_member_lets_a_newcomer_in_and_who_comes_second_is_refused(
    tmp_path: Path, pair: tuple[DaemonProcess, DaemonProcess]
) -> None:
    one, two = pair
    token = one.client.invite(ONE_MACHINE)["token"]
    assert len(token) < 300
    one.stop()
    three = newcomer(tmp_path, "three", token)
    with kill_on_exit(three):
        assert three.wait_until_ready()["coterie_name"] == "office"
        until(lambda: {each.client.clock()["digest"] for each in (two, three)}, lambda it: len(it) == 1, 30)
        late = newcomer(tmp_path, "late", token)
        with kill_on_exit(late):
            late.wait_for_exit().assert_error(
                4, "the invitation is used up: it was already used by three", "coterie invite"
            )
        assert two.client.status()["members"] == 3


def test_who_finds_nobody_says_so_and_goes_on_when_somebody_comes(
    tmp_path: Path, pair: tuple[DaemonProcess, DaemonProcess]
) -> None:
    one, two = pair
    token = one.client.invite(ONE_MACHINE)["token"]
    address, _, _ = one.client.status()["addresses"][0].partition("/p2p/")
    one.stop()
    two.stop()
    three = newcomer(tmp_path, "three", token)
    with kill_on_exit(three):
        until(lambda: still_looks(three), bool, 30)
        three.run_command("status").assert_error(
            75, "still looking for a member of office", "no response from", "coterie up"
        )
        one.listen = address
        one.start().wait_until_ready()
        three.wait_until_ready()
        until(three.client.status, lambda it: it["members"] == 3, 30)


def test_a_newcomer_that_still_looks_can_be_stopped(tmp_path: Path) -> None:
    init_coterie(tmp_path / "one", "office")
    with kill_on_exit(one := DaemonProcess(tmp_path / "one")):
        one.start().wait_until_ready()
        token = one.client.invite(ONE_MACHINE)["token"]
    three = newcomer(tmp_path, "three", token)
    with kill_on_exit(three):
        until(lambda: still_looks(three), bool, 30)
        assert three.stop(signal.SIGINT).code == 0
        three.start()
        until(lambda: still_looks(three), bool, 30)
        assert three.run_command("down").code == 0
        assert three.wait_for_exit().code == 0
