"""Tests that a new member runs jobs from a partial snapshot and eventually gets the full clock."""

import json
import os
import signal
from pathlib import Path

import pytest

from coterie.app.init_and_join import join
from coterie.system.wall_clock import unix_ms
from support.daemon_with_history import OFFLINE_SETTINGS, make_daemon_with_history
from support.real_daemon import DaemonProcess, kill_on_exit, until

pytestmark = pytest.mark.daemons
EVENTS = 8_000
"""Enough events for the state transfer to take a few seconds."""
DAY_MS = 86_400_000
SYNC_S_MAX = 120.0
CI = {"on": "workflow_dispatch", "jobs": {"job": {"runs-on": "new", "steps": [{"run": "true"}]}}}


@pytest.mark.nightly
def test_new_member_runs_jobs_and_completes_its_sync_after_a_crash(tmp_path: Path) -> None:
    old = make_daemon_with_history(tmp_path / "old", EVENTS, unix_ms() - DAY_MS)
    new = DaemonProcess(tmp_path / "new", settings={**OFFLINE_SETTINGS, "slots": 1, "labels": ["new"]})
    (tmp_path / "ci.yml").write_text(json.dumps(CI))
    with kill_on_exit(old, new):
        old.start().wait_until_ready()
        token = old.client.invite({"roles": ["work"], "uses": 1, "valid_s": 600.0})["token"]
        join(tmp_path / "new", token, "new", ("new",), 1)
        new.start().wait_until_ready()
        until(new.client.status, lambda it: it["is_excerpt"], SYNC_S_MAX)
        os.kill(old.pid, signal.SIGSTOP)  # the transfer must not finish before the crash
        assert "older runs are still syncing" in new.run_command("status").stdout
        new.stop(signal.SIGKILL)
        os.kill(old.pid, signal.SIGCONT)
        new.start().wait_until_ready()
        assert old.wait_until_finished(old.submit(tmp_path / "ci.yml"))["status"] == "success"
        until(lambda: old.client.clock()["digest"] == new.client.clock()["digest"], bool, SYNC_S_MAX)
        assert not new.client.status()["is_excerpt"]
        new.assert_store_valid()
