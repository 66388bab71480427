"""Tests for `coterie github autoscaler`, which divides one machine between GitHub jobs and worker tasks."""

import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from coterie.features.runners.autoscaler import AutoscalerStatus
from coterie.features.runners.p2p_autoscaler import count_runnable_tasks
from coterie.features.runners.p2p_command import format_report
from coterie.p2p import GitHubRunnerAutoscaler, P2PTask, P2PWorkflowScheduler
from coterie_protocols.errors import UserError
from support.fake_forge.runner_program import install_fake_runner
from support.fake_forge.scale_set_server import serve_fake_scale_set
from support.real_daemon import make_isolated_env

TASKS = {"pending_tasks": 3, "assigned_tasks": 2}


def make_status(**changes: object) -> AutoscalerStatus:
    """Return the status of a queue with four jobs, on a machine with eight runners."""
    defaults = {
        "listening": True,
        "silent_s": 0.0,
        "demand": 4,
        "capacity": 5,
        "waiting": 1,
        "running": 3,
        "problem": "",
    }
    return AutoscalerStatus(**{**defaults, **changes})  # type: ignore[arg-type]


def test_report_covers_github_and_p2p() -> None:
    assert format_report(make_status(), TASKS, 8, no_p2p=False) == (
        "GitHub: 4 jobs, 3 running, 5 runners; peer to peer: 3 pending, 2 assigned, 3 runners"
    )
    assert format_report(make_status(), TASKS, 8, no_p2p=True) == "GitHub: 4 jobs, 3 running, 5 runners"
    assert format_report(make_status(problem="no token"), TASKS, 8, no_p2p=False) == "GitHub: no token"


@pytest.mark.daemons
@pytest.mark.parametrize(("options", "capacity"), [((), 2), (("--no-p2p", "--json"), 4)])
def test_waiting_tasks_keep_half_of_the_runners(options: tuple[str, ...], capacity: int, tmp_path: Path) -> None:
    scheduler = P2PWorkflowScheduler("cli-peer", data_dir=tmp_path / "state", socket=tmp_path / "none")
    for number in range(5):
        scheduler.submit_task(P2PTask(str(number)))
    install_fake_runner(tmp_path / "actions-runner")
    with serve_fake_scale_set(poll_s=0.5) as scale_set:
        environment = {
            **make_isolated_env(tmp_path),
            "COTERIE_SOCKET": str(tmp_path / "none"),
            "P2P_DATA_DIR": str(tmp_path / "state"),
            "GITHUB_API_URL": scale_set.url,
            "GH_TOKEN": "secret-token",
            "PATH": os.defpath,
        }
        command = [sys.executable, "-m", "coterie.cli", "github", "autoscaler", "--owner", "acme", "--max-runners", "4"]
        process = subprocess.Popen(
            [*command, *options], env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        try:
            scale_set.wait_until(lambda: scale_set.capacity == capacity, 60.0)
            scale_set.queue_jobs(1)
            scale_set.wait_until(scale_set.are_all_jobs_completed, 60.0)
        finally:
            process.send_signal(signal.SIGINT)
        stdout, stderr = process.communicate(timeout=60)
    assert process.returncode == 0, stderr
    assert "Traceback" not in stderr
    if "--json" not in options:
        assert f"{capacity} runners" in stderr
        return
    rounds = [document for document in map(json.loads, stdout.splitlines()) if "tasks" in document]
    assert capacity in {document_["queue"]["capacity"] for document_ in rounds}
    assert {document_["tasks"]["pending_tasks"] for document_ in rounds} == {5}


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Isolate this process from the user's daemon, settings and token."""
    for name in os.environ.keys() - make_isolated_env(tmp_path).keys():
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("COTERIE_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    monkeypatch.setenv("GH_TOKEN", "secret-token")
    monkeypatch.setattr("coterie.features.runners.p2p_autoscaler.use_program_log", lambda: None)
    return tmp_path


@pytest.mark.daemons
def test_class_runs_jobs_in_a_thread_until_it_is_stopped(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    install_fake_runner(home / "runner")
    scaler = GitHubRunnerAutoscaler("acme", poll_interval=60, max_runners=4, enable_p2p=True, runner_dir="~/runner")
    scaler.p2p_scheduler.submit_task(P2PTask("waiting"))
    with serve_fake_scale_set(poll_s=0.5) as scale_set, ThreadPoolExecutor(1) as thread:
        monkeypatch.setenv("GITHUB_API_URL", scale_set.url)
        started = thread.submit(scaler.start)
        try:
            scale_set.wait_until(lambda: scale_set.capacity == 3, 60.0)
            scale_set.queue_jobs(1)
            scale_set.wait_until(scale_set.are_all_jobs_completed, 60.0)
            status = scaler.get_status()
        finally:
            scaler.stop()
            started.result(60)
    assert (status["running"], status["tasks"]["pending_tasks"]) == (True, 1)
    assert (scaler.running, scaler.get_status()["queue"]) == (False, None)


def test_class_reports_invalid_arguments_and_a_missing_runner(home: Path) -> None:
    for invalid in (0, "2"):
        with pytest.raises(ValueError, match="max_runners must be"):
            GitHubRunnerAutoscaler("acme", max_runners=invalid)
        with pytest.raises(ValueError, match="poll_interval must be"):
            GitHubRunnerAutoscaler("acme", poll_interval=invalid)
    scaler = GitHubRunnerAutoscaler("acme", enable_p2p=False, runner_dir=str(home))
    with pytest.raises(UserError, match="no runner program found"):
        scaler.start()
    assert not scaler.running


def test_denied_workflows_reserve_runners_only_while_a_worker_is_active() -> None:
    assert count_runnable_tasks({"pending_tasks": 3, "assigned_tasks": 0}, denied=2) == 1
    assert count_runnable_tasks({"pending_tasks": 3, "assigned_tasks": 1}, denied=2) == 3
