"""A machine that has no room for a result is set aside. That is never the failure of an item."""

import json
import os

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.exec_user import WAIT_S_MAX, User
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = [pytest.mark.daemons, pytest.mark.slow]

WRITE = ("--each", "list", "--output", "out", "sh", "-c", 'head -c 6000000 /dev/urandom >"out/$0"')


def test_a_machine_at_its_quota_gives_its_item_back(tmp_path) -> None:
    settings = {"isolation": "host", "slots": 1}
    large = DaemonProcess(tmp_path / "large", settings=settings)
    small = DaemonProcess(tmp_path / "small", settings={**settings, "policy": {"limits": {"disk": "4MiB"}}})
    init_coterie(large.data_dir, "full")
    user = User(large, tmp_path / "ann")
    user.write("list", "a\nb\nc\nd\n")
    with kill_on_exit(large), kill_on_exit(small):
        large.start().wait_until_ready()
        token = large.client.invite({"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0})["token"]
        join(small.data_dir, token, "small", (), 2)
        small.start().wait_until_ready()
        until(large.client.status, lambda status: status["connected"] == 1, WAIT_S_MAX)

        stdout, messages = user.run("--on", "small", "--json", *WRITE, code=1)
        assert "small: cannot store an item's output" in messages
        assert {json.loads(line)["status"] for line in stdout.splitlines()} == {"unfinished"}
        user.run(*WRITE)
        assert sorted(os.listdir(user.tree / "out")) == ["a", "b", "c", "d"]
