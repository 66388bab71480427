"""A machine that has no room for a result is set aside. Users can free the files of a run."""

import json
import os

import pytest

from coterie.app.init_and_join import init_coterie, join
from support.exec_user import WAIT_S_MAX, User, find_run, finish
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


def test_a_freed_run_loses_its_files_and_another_keeps_those_that_they_share(tmp_path) -> None:
    daemon = DaemonProcess(tmp_path / "one", settings={"isolation": "host", "slots": 1})
    init_coterie(daemon.data_dir, "freed")
    user = User(daemon, tmp_path / "ann")
    user.write("list", "a\nb\n")

    def measure() -> int:
        return sum(part["bytes"] for part in daemon.client.get("/v1/disk")["parts"] if part["name"] == "artifacts")

    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        failed = find_run(user.run("sh", "-c", "cat list; exit 3", code=3)[1])
        freed = find_run(user.run(*WRITE)[1])
        assert measure() > 12_000_000
        assert daemon.run_command("disk", "free", "--run", freed).code == 0
        until(measure, lambda size: size < 1_000_000, WAIT_S_MAX)
        assert not list((daemon.data_dir / "logs").rglob(f"*{freed}*/*"))
        _, messages = finish(user.start(freed, verb="output"), code=75)
        assert "coterie disk free --run" in messages
        assert user.run("--resume", failed, code=3)[0] == b"a\nb\n"
