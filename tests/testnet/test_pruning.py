"""Tests clock pruning on real daemons: reclaiming disk space, restarting, and state transfer to new members."""

import shlex
from pathlib import Path

import pytest

from coterie.app.init_and_join import join
from support.daemon_with_history import OFFLINE_SETTINGS, OLD_EVENTS, RETENTION_DAYS, make_pruning_daemon
from support.hint_follower import Output
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons
PRUNE_S_MAX = 180.0
AGREE_S_MAX = 60.0


def test_pruning_reclaims_space_and_new_members_get_the_remaining_history(tmp_path: Path) -> None:
    one = make_pruning_daemon(tmp_path / "one")
    two = DaemonProcess(tmp_path / "two", settings={**OFFLINE_SETTINGS, "slots": 0, "keep": "all"})
    before = (tmp_path / "one/coterie.db").stat().st_size
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        until(one.client.clock, lambda it: it["forgotten_until"] and it["events"] < OLD_EVENTS / 2, PRUNE_S_MAX)
        assert "history: runs since 20" in one.run_command("disk").stdout
        one.assert_store_valid()
        one.stop()
        assert (tmp_path / "one/coterie.db").stat().st_size < before / 2

        one.settings = {**one.settings, "keep": {"days": 30}}
        one.start().wait_until_ready()
        token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(tmp_path / "two", token, "two", (), 0)
        for _ in range(2):
            two.start().wait_until_ready()
            until(lambda: one.client.clock()["digest"] == two.client.clock()["digest"], bool, AGREE_S_MAX)
            two.assert_store_valid()
            two.stop()
        assert one.client.clock()["pending"] == 0


@pytest.mark.nightly
def test_offline_member_blocks_pruning_until_it_is_removed(tmp_path: Path) -> None:
    one = make_pruning_daemon(tmp_path / "one", keep={"days": 30})
    two = DaemonProcess(tmp_path / "two", settings={**OFFLINE_SETTINGS, "slots": 0})
    with kill_on_exit(one, two):
        one.start().wait_until_ready()
        token = one.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(tmp_path / "two", token, "two", (), 0)
        two.start().wait_until_ready()
        until(lambda: one.client.clock()["digest"] == two.client.clock()["digest"], bool, AGREE_S_MAX)
        two.stop()
        one.stop()

        one.settings = {**one.settings, "keep": {"days": RETENTION_DAYS}}
        one.start().wait_until_ready()
        until(one.client.status, lambda it: it["old_runs"], PRUNE_S_MAX)
        for command in ("status", "clock", "disk"):
            assert "two has been offline" in one.run_command(command).stdout
        hint = Output(0, one.run_command("status").stdout).find("coterie peer remove")
        removed = one.run_command(*shlex.split(hint)[1:], "--yes")
        assert removed.code == 0, removed.stderr
        until(one.client.clock, lambda it: it["forgotten_until"] and it["events"] < OLD_EVENTS / 2, PRUNE_S_MAX)
        assert not one.client.status()["old_runs"]
