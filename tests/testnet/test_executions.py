"""Tests that engine executions survive a restart of the daemon."""

import os
import signal
from pathlib import Path

import pytest

from coterie.app.init_and_join import init_coterie
from support.executions_harness import make_shell_step, make_workflow_document
from support.real_daemon import DaemonProcess, kill_on_exit, until

STEPS = 12
RUN_S_MAX = 90.0


@pytest.mark.daemons
def test_killed_daemon_resumes_and_retries_only_the_running_step(tmp_path: Path) -> None:
    daemon = DaemonProcess(tmp_path / "alpha")
    daemon.data_dir.mkdir()
    init_coterie(daemon.data_dir, "home")
    marks = tmp_path / "marks"
    marks.touch()
    chain = [
        make_shell_step(f"s{number}", f"echo {number} >> {marks}; sleep 0.1", *([f"s{number - 1}"] if number else []))
        for number in range(STEPS)
    ]
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        execution = daemon.client.execute({"document": make_workflow_document(*chain), "key": "once"})
        until(lambda: len(marks.read_text().split()), lambda count: count > 3, RUN_S_MAX)
        os.kill(daemon.pid, signal.SIGKILL)
        daemon.wait_for_exit()
        daemon.start().wait_until_ready()
        assert (
            daemon.client.execute({"document": make_workflow_document(*chain), "key": "once"})["id"] == execution["id"]
        )
        updates = [
            document
            for event, document in daemon.client.execution_events(execution["id"], RUN_S_MAX)
            if event == "execution"
        ]
        assert (updates[-1]["status"], updates[-1]["counts"]) == ("completed", {"completed": STEPS})
        executed = marks.read_text().split()
        retried = [step["id"] for step in daemon.client.all_steps(execution["id"]) if step["attempt"] > 1]
        assert sorted(set(executed), key=int) == [str(number) for number in range(STEPS)]
        assert len(executed) <= STEPS + 1
        assert len(retried) == 1
        assert daemon.stop().code == 0


@pytest.mark.daemons
def test_execution_resumes_after_a_graceful_stop(tmp_path: Path) -> None:
    daemon = DaemonProcess(tmp_path / "alpha")
    daemon.data_dir.mkdir()
    init_coterie(daemon.data_dir, "home")
    pid_file = tmp_path / "pid"
    script = f'echo $$ > {pid_file}; test "$COTERIE_ATTEMPT" -gt 1 || sleep 60'
    with kill_on_exit(daemon):
        daemon.start().wait_until_ready()
        execution = daemon.client.execute({"document": make_workflow_document(make_shell_step("a", script))})
        until(pid_file.exists, bool, RUN_S_MAX)
        pid = int(until(pid_file.read_text, bool, RUN_S_MAX))
        assert daemon.stop().code == 0
        assert not Path(f"/proc/{pid}").exists()
        daemon.start().wait_until_ready()
        updates = [
            document
            for event, document in daemon.client.execution_events(execution["id"], RUN_S_MAX)
            if event == "execution"
        ]
        assert updates[-1]["status"] == "completed"
        assert daemon.stop().code == 0
