"""Tests for inspecting local runs with the same commands as cluster runs, with and without a daemon."""

import fcntl
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from coterie.app.local.store.directories import LocalRun, create_run_dir, iter_local_runs, write_run_metadata
from coterie.cli.local.local_client import LocalClient
from support.cli_runner import Cli, open_cli, run_command
from support.fake_execution_api import (
    EX,
    RUN,
    FakeExecutionApi,
    make_job_document,
    make_run_document,
    serve_fake_execution_api,
)

CI = """
name: CI
on: [push]
jobs:
  build:
    runs-on: ubuntu-latest
    steps:
      - run: |
          echo hello
          echo "# Built" >> $GITHUB_STEP_SUMMARY
  test:
    needs: build
    runs-on: ubuntu-latest
    steps:
      - run: exit 3
  last:
    needs: test
    runs-on: ubuntu-latest
    steps:
      - run: echo never
"""
ETL = """
coterie: 1
name: nightly
steps:
  fetch: {type: shell, run: "echo fetching"}
  load: {type: shell, needs: [fetch], run: "exit 4"}
"""


@pytest.fixture
def local_cli(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    """Return a command runner with no daemon available."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none.sock"))
    return partial(run_command, capsys)


def write_file(directory: Path, name: str, text: str) -> str:
    (directory / name).write_text(text)
    return str(directory / name)


@pytest.mark.slow
def test_local_run_shows_its_commit_and_the_cause_of_its_failure(local_cli: Cli, tmp_path: Path) -> None:
    tree = tmp_path / "shop"
    subprocess.run(["git", "init", "-qb", "prices", tree], check=True)
    script = "echo 'AssertionError: ${{ secrets.KEY }} is not 42'; echo done; exit 3"
    file = write_file(tree, "ci.yml", CI.replace("exit 3", f'"{script}"'))
    git = ["git", "-C", tree, "-c", "user.name=A", "-c", "user.email=a@example.org"]
    subprocess.run([*git, "commit", "--allow-empty", "-qm", "Round prices"], check=True)
    cause = "step 'Run echo 'AssertionError: *** is not 42'; echo done; exit 3': AssertionError: *** is not 42"

    assert local_cli("run", file, "--secret", "KEY=hunter22", "--json").code == 1
    listed = local_cli("list", "-R", "shop", "-b", "prices").out
    assert [
        text for text in ("shop", "prices", "Round prices", "test: AssertionError: *** is not 42") if text not in listed
    ] == []
    assert cause in local_cli("status", "last").out
    assert "no runs match" in local_cli("list", "-b", "main").err


@pytest.mark.slow
def test_output_of_a_later_step_does_not_explain_a_silent_failure(local_cli: Cli, tmp_path: Path) -> None:
    steps = 'exit 3\n      - {if: "always()", name: Clean, run: "echo unrelated; exit 1"}'
    assert local_cli("run", write_file(tmp_path, "ci.yml", CI.replace("exit 3", steps)), "-q").code == 1
    reason = "step 'Run exit 3': Process completed with exit code 3."
    assert "test: Process completed with exit code 3." in local_cli("list").out
    assert reason in local_cli("status", "last").out


@pytest.mark.slow
def test_status_suggests_the_log_of_a_called_job(local_cli: Cli, tmp_path: Path) -> None:
    (tmp_path / ".github/workflows").mkdir(parents=True)
    called = "on: workflow_call\njobs: {test: {runs-on: ubuntu-latest, steps: [{run: exit 1}]}}"
    write_file(tmp_path / ".github/workflows", "called.yml", called)
    file = write_file(tmp_path, "ci.yml", "on: push\njobs: {call: {uses: ./.github/workflows/called.yml}}")
    assert local_cli("run", file, "-q", "--source", str(tmp_path)).code == 1
    assert " 'call / test'\nrerun: " in local_cli("status", "last").out


@pytest.mark.slow
def test_inspects_a_stored_run_without_a_daemon(local_cli: Cli, tmp_path: Path) -> None:
    assert local_cli("run", write_file(tmp_path, "ci.yml", CI), "-q").code == 1
    listed = local_cli("list")
    assert (listed.code, "no daemon is listening" in listed.err) == (0, True)
    assert [line.split()[1:5] for line in listed.lines[1:]] == [["local", "✗", "failure", "CI"]]
    name = listed.lines[1].split()[0]
    result = local_cli("status", name)
    assert (result.code, "Process completed with exit code 3" in result.out) == (0, True)
    assert result.lines[-1] == f"rerun: coterie run --resume {name}"
    assert "hello" in local_cli("logs", "last", "build").lines
    assert local_cli("summary", "last").out == "# build\n\n# Built\n\n"
    assert local_cli("watch", "last").code == 1
    assert local_cli("explain", "last", "test").code == 0
    assert "no artifacts" in local_cli("artifacts", "last").err
    document = local_cli("status", "last", "--json").json()
    assert [(item["id"], item["status"]) for item in document["jobs"]] == [
        ("build", "success"), ("test", "failure"), ("last", "skipped"),
    ]  # fmt: skip
    assert [item["needs"] for item in document["jobs"]] == [[], ["build"], ["test"]]
    assert [item["labels"] for item in document["jobs"]] == [["ubuntu-latest"]] * 3
    assert [item["id"] for item in document["steps"]] == ["build", "test"]


def test_inspects_a_stored_execution(local_cli: Cli, tmp_path: Path) -> None:
    assert local_cli("run", write_file(tmp_path, "etl.yaml", ETL)).code == 1
    assert local_cli("list").lines[1].split()[1:5] == ["local", "✗", "failed", "etl"]
    assert "fetching" in local_cli("logs", "last", "fetch").lines
    assert "coterie run --resume" in local_cli("status", "last").err
    assert "exit code 4" in local_cli("explain", "last").out


@pytest.mark.slow
def test_an_execution_that_was_interrupted_is_paused(local_cli: Cli, tmp_path: Path) -> None:
    slow = ETL.replace("echo fetching", "echo fetching; sleep 60")
    command = [sys.executable, "-m", "coterie.cli", "run", write_file(tmp_path, "etl.yaml", slow)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as running:
        assert running.stdout is not None
        assert any("| fetching" in line for line in running.stdout)
        assert local_cli("list").lines[1].split()[2:4] == ["●", "running"]
        running.send_signal(signal.SIGINT)
    result = local_cli("status", "last")
    assert "0 of 2 steps" in result.out
    assert [line.split()[:3] for line in result.lines[-2:]] == [["fetch", "·", "pending"], ["load", "·", "pending"]]
    assert "coterie run --resume" in result.err


def test_commands_fail_without_a_daemon_or_local_runs(local_cli: Cli) -> None:
    for command in (["list"], ["status", "last"], ["logs", "last"], ["watch"]):
        assert local_cli(*command).code == 69


def make_interrupted_run(local_cli: Cli, tmp_path: Path) -> Path:
    """Create a run that stopped during its first job, and return its directory."""
    local_cli("run", write_file(tmp_path, "ci.yml", CI), "-q")
    run = next(iter_local_runs())
    lines = (run.directory / "run.jsonl").read_text().splitlines(keepends=True)
    (run.directory / "run.jsonl").write_text("".join(lines[:2]) + lines[2][:9])
    write_run_metadata(run.directory, run.id, ended=False)
    return run.directory


@pytest.mark.slow
def test_killed_run_is_shown_as_cancelled(local_cli: Cli, tmp_path: Path) -> None:
    make_interrupted_run(local_cli, tmp_path)
    document = local_cli("status", "last", "--json").json()
    assert (document["status"], [job["status"] for job in document["jobs"]]) == ("cancelled", ["cancelled"])


@pytest.mark.slow
def test_inspects_a_run_in_progress_in_another_process(local_cli: Cli, tmp_path: Path) -> None:
    with (make_interrupted_run(local_cli, tmp_path) / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        document = local_cli("status", "last", "--json").json()
        assert (document["status"], [job["status"] for job in document["jobs"]]) == ("running", ["running"])
        assert "hello" in local_cli("logs", "last", "build").lines
        events = LocalClient().events("last", within_s=0)
        assert next(events)[1]["status"] == "running"
        with pytest.raises(TimeoutError):
            next(events)


@pytest.mark.slow
def test_a_damaged_run_does_not_hide_the_others(local_cli: Cli, tmp_path: Path) -> None:
    (make_interrupted_run(local_cli, tmp_path) / "run.jsonl").write_text("{\n")
    local_cli("run", write_file(tmp_path, "ci.yml", CI), "-q")
    assert [line.split()[3] for line in local_cli("list").lines[1:]] == ["failure", "unreadable"]
    assert "cannot read the run" in local_cli("status", list(iter_local_runs())[1].id).err


def test_orders_runs_that_start_in_the_same_second(local_cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    for moment in range(5):
        monkeypatch.setattr(
            "coterie.app.local.store.directories.unix_ms", lambda moment=moment: 1_797_951_683_008 + moment
        )
        write_run_metadata(create_run_dir(), str(moment), ended=True)
    assert [run.id for run in iter_local_runs()] == ["4", "3", "2", "1", "0"]


def test_ambiguous_prefix_lists_the_candidates(local_cli: Cli) -> None:
    for name in ("1797951683456", "1797952371400"):
        write_run_metadata(create_run_dir(), name, ended=True)
    result = local_cli("status", "179795")
    assert result.code == 5
    assert "1797951683456" in result.err
    assert "1797952371400" in result.err


def test_finds_a_run_directory_of_an_earlier_version(local_cli: Cli) -> None:
    directory = create_run_dir()
    (directory / "execution").write_text("1797951683456\nended\n")
    assert list(iter_local_runs()) == [LocalRun(directory, "1797951683456", True, {})]


@pytest.mark.slow
def test_runs_of_both_kinds_are_listed_together(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    api = FakeExecutionApi()
    api.runs = [make_run_document([make_job_document("build")])]
    with open_cli(serve_fake_execution_api(api, tmp_path), capsys, monkeypatch) as cli:
        cli("run", write_file(tmp_path, "ci.yml", CI), "-q")
        assert {line.split()[1] for line in cli("list").lines[1:]} == {"local", "run", "execution"}
        document = cli("list", "--json").json()
        assert [len(document[key]) for key in ("runs", "local")] == [1, 1]
        name = document["local"][0]["run"]
        rejected = cli("cancel", name)
        assert (rejected.code, "is a local run" in rejected.err) == (2, True)
        assert cli("status", RUN).code == 0


@pytest.mark.slow
def test_rerun_without_a_daemon_suggests_resume(local_cli: Cli, tmp_path: Path) -> None:
    assert "--resume" not in local_cli("rerun", "last").err
    local_cli("run", write_file(tmp_path, "ci.yml", CI), "-q")
    rejected = local_cli("rerun", "last", "--failed")
    assert (rejected.code, "run --resume last" in rejected.err) == (69, True)


@pytest.mark.slow
def test_unknown_run_without_a_daemon_suggests_list(local_cli: Cli, tmp_path: Path) -> None:
    assert "coterie list" not in local_cli("logs", "lsat").err
    local_cli("run", write_file(tmp_path, "ci.yml", CI), "-q")
    rejected = local_cli("logs", "lsat")
    assert (rejected.code, "starts with 'lsat' either (see `coterie list`)" in rejected.err) == (69, True)


def test_bare_file_name_falls_back_to_the_workflows_directory(
    local_cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    workflows = tmp_path / ".github" / "workflows"
    workflows.mkdir(parents=True)
    write_file(workflows, "ci.yml", CI)
    assert "3 jobs" in local_cli("plan", "ci.yml").out
    assert "available: ci.yml" in local_cli("plan", "other.yml").err
    write_file(tmp_path, "ci.yml", CI.replace("needs: test", "needs: build"))
    assert "2 stages" in local_cli("plan", "ci.yml").out  # the file in the current directory takes precedence


def test_ambiguous_prefix_prefers_the_daemon_execution(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    api = FakeExecutionApi()
    with open_cli(serve_fake_execution_api(api, tmp_path), capsys, monkeypatch) as cli:
        write_run_metadata(create_run_dir(), f"{EX[:8]}zzzzzzzzzzzzzz", ended=True)
        assert EX in cli("status", EX[:8]).out
        assert cli("pause", EX[:8]).out == f"{EX}\n"


@pytest.mark.slow
def test_the_newest_run_is_not_silently_a_local_one(local_cli: Cli, tmp_path: Path) -> None:
    local_cli("run", write_file(tmp_path, "ci.yml", CI), "-q")
    for command in (["logs"], ["logs", "last"], ["explain"], ["workflow", "status"]):
        assert local_cli(*command).err.count("showing only local runs") == 1, command


def test_a_command_in_place_of_a_workflow_is_referred_to_exec(local_cli: Cli) -> None:
    assert "coterie exec" in local_cli("run", "echo hi").err
