"""A real daemon of release 0.6.0 puts its coterie on hold, and cannot join a newer one."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from bench.installations import install_versions
from coterie.app.init_and_join import init_coterie, join
from support.real_daemon import START_S_MAX, DaemonProcess, kill_on_exit, make_isolated_env, until

pytestmark = pytest.mark.daemons

SETTINGS = {"slots": 1, "isolation": "host"}
INVITATION = {"roles": ["work", "submit"], "uses": 1, "valid_s": 600.0}
WORKFLOW = "on: push\njobs: {a: {runs-on: self-hosted, steps: [run: 'true']}}"


@pytest.fixture(scope="module")
def old_python(tmp_path_factory) -> Path:
    return install_versions(tmp_path_factory.mktemp("release"), "0.6.0")[1].python


def call_old(daemon: DaemonProcess, call: str) -> None:
    program = f"import pathlib, sys, coterie.app.init_and_join as app; data = pathlib.Path(sys.argv[1]); app.{call}"
    subprocess.run([daemon.python, "-I", "-c", program, daemon.data_dir], check=True)


def run_upgrade(top: Path, socket: Path, *hosts: str) -> str:
    """Return the output of a failing `peer upgrade`. Each host is the daemon whose directory in `top` has its name."""
    ssh = top / "bin/ssh"
    ssh.parent.mkdir(exist_ok=True)
    ssh.write_text(f'#!/bin/sh\nshift $(($# - 2))\nHOME="{top}/home-$1" COTERIE_SOCKET="{top}/$1/s" exec sh\n')
    ssh.chmod(0o755)
    env = {**make_isolated_env(top), "PATH": f"{ssh.parent}:{os.environ['PATH']}"}
    command = [sys.executable, "-m", "coterie.cli", "--socket", socket, "peer", "upgrade", *hosts]
    ended = subprocess.run(command, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False)
    assert ended.returncode == 1, ended.stderr
    return ended.stdout + ended.stderr


def test_work_starts_once_the_member_is_upgraded(old_python: Path, tmp_path: Path) -> None:
    old = DaemonProcess(tmp_path / "earlier", settings=SETTINGS, python=old_python)
    new = DaemonProcess(tmp_path / "current", settings=SETTINGS)
    call_old(old, "init_coterie(data, 'a')")
    (workflow := tmp_path / "a.yml").write_text(WORKFLOW)
    with kill_on_exit(old, new):
        old.start().wait_until_ready()
        join(new.data_dir, old.client.invite(INVITATION)["token"], "current", (), 1)
        new.start().wait_until_ready()
        until(new.client.status, lambda status: status["to_upgrade"] == ["earlier"], START_S_MAX)

        refusal = new.run_command("submit", workflow)
        refusal.assert_error(75, "earlier runs 0.6", "coterie peer upgrade", "coterie peer remove earlier")
        assert "run 0.7 or later: earlier" in new.run_command("doctor", "--json").stdout

        for asked in (new, old):
            output = run_upgrade(tmp_path, asked.socket, "current")
            assert "nothing was upgraded, because no work would start" in output
            assert "run 0.7 or later too: earlier" in output
        # With every older member, it gets as far as the next check.
        assert "started neither by" in run_upgrade(tmp_path, new.socket, "current", "earlier")
        assert not list(tmp_path.glob("home-*"))
        assert not new.client.status()["draining"]

        assert old.stop().code == 0
        old.python = None
        old.start().wait_until_ready()
        until(new.client.status, lambda status: not status["to_upgrade"], START_S_MAX)
        assert new.wait_until_finished(new.submit(workflow))["status"] == "success"


def test_it_is_told_why_it_cannot_join_and_can_after_an_upgrade(old_python: Path, tmp_path: Path) -> None:
    old = DaemonProcess(tmp_path / "earlier", settings=SETTINGS, python=old_python)
    new = DaemonProcess(tmp_path / "current", settings=SETTINGS)
    init_coterie(new.data_dir, "a")
    with kill_on_exit(old, new):
        new.start().wait_until_ready()
        token = new.client.invite(INVITATION)["token"]
        call_old(old, f"join(data, {token!r}, 'earlier', (), 1)")
        result = old.start().wait_for_exit()
        assert result.code != 0
        assert "its release of Coterie is too old; install 0.7 or later" in result.stderr
        assert new.client.status()["members"] == 1

        old.python = None
        join(old.data_dir, token, "earlier", (), 1)
        old.start().wait_until_ready()
        assert new.client.status()["members"] == 2
