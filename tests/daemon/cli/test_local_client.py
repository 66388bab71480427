"""Runs of `coterie run` are looked at like those of the coterie, with and without a daemon."""

import fcntl
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path

import pytest

from coterie.cli.local.local_client import LocalClient
from coterie.local.store.directories import LocalRun, create_run_dir, iter_local_runs, write_run_metadata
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
def alone(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    """Commands where no daemon answers."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none.sock"))
    return partial(run_command, capsys)


def written(folder: Path, name: str, text: str) -> str:
    (folder / name).write_text(text)
    return str(folder / name)


def test_without_a_daemon_a_run_that_was_kept_can_be_looked_at(alone: Cli, tmp_path: Path) -> None:
    assert alone("run", written(tmp_path, "ci.yml", CI), "-q").code == 1
    listed = alone("list")
    assert (listed.code, "no daemon answers" in listed.err) == (0, True)
    assert [line.split()[1:5] for line in listed.lines[1:]] == [["local", "✗", "failure", "CI"]]
    name = listed.lines[1].split()[0]
    shown = alone("status", name)
    assert (shown.code, "Process completed with exit code 3" in shown.out) == (0, True)
    assert shown.lines[-1] == f"again: coterie workflow run --resume {name}"
    assert "hello" in alone("logs", "last", "build").lines
    assert alone("summary", "last").out == "# build\n\n# Built\n\n"
    assert alone("watch", "last").code == 1
    assert alone("explain", "last", "test").code == 0
    assert "no artifacts" in alone("artifacts", "last").err
    told = alone("status", "last", "--json").json()
    assert [(each["id"], each["status"]) for each in told["jobs"]] == [
        ("build", "success"), ("test", "failure"), ("last", "skipped"),
    ]  # fmt: skip
    assert [each["id"] for each in told["steps"]] == ["build", "test"]


def test_an_execution_that_was_kept_can_be_looked_at(alone: Cli, tmp_path: Path) -> None:
    assert alone("run", written(tmp_path, "etl.yaml", ETL)).code == 1
    assert alone("list").lines[1].split()[1:5] == ["local", "✗", "failed", "etl"]
    assert "fetching" in alone("logs", "last", "fetch").lines
    assert "coterie workflow run --resume" in alone("status", "last").err
    assert "exit code 4" in alone("explain", "last").out


def test_an_execution_that_was_interrupted_is_paused(alone: Cli, tmp_path: Path) -> None:
    slow = ETL.replace("echo fetching", "echo fetching; sleep 60")
    command = [sys.executable, "-m", "coterie.cli", "run", written(tmp_path, "etl.yaml", slow)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as running:
        assert running.stdout is not None
        assert any("| fetching" in line for line in running.stdout)
        assert alone("list").lines[1].split()[2:4] == ["●", "running"]
        running.send_signal(signal.SIGINT)
    shown = alone("status", "last")
    assert "0 of 2 steps" in shown.out
    assert [line.split()[:3] for line in shown.lines[-2:]] == [["fetch", "·", "pending"], ["load", "·", "pending"]]
    assert "coterie workflow run --resume" in shown.err


def test_without_a_daemon_and_without_runs_there_is_nothing_to_list(alone: Cli) -> None:
    for command in (["list"], ["status", "last"], ["logs", "last"], ["watch"]):
        assert alone(*command).code == 69


def interrupted(alone: Cli, tmp_path: Path) -> Path:
    """The folder of a run whose first job has begun."""
    alone("run", written(tmp_path, "ci.yml", CI), "-q")
    kept = next(iter_local_runs())
    lines = (kept.directory / "run.jsonl").read_text().splitlines(keepends=True)
    (kept.directory / "run.jsonl").write_text("".join(lines[:2]) + lines[2][:9])
    write_run_metadata(kept.directory, kept.id, ended=False)
    return kept.directory


def test_a_run_that_was_killed_is_no_running_one(alone: Cli, tmp_path: Path) -> None:
    interrupted(alone, tmp_path)
    told = alone("status", "last", "--json").json()
    assert (told["status"], [job["status"] for job in told["jobs"]]) == ("cancelled", ["cancelled"])


def test_a_run_that_goes_on_in_another_terminal_can_be_looked_at(alone: Cli, tmp_path: Path) -> None:
    with (interrupted(alone, tmp_path) / "lock").open() as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        told = alone("status", "last", "--json").json()
        assert (told["status"], [job["status"] for job in told["jobs"]]) == ("running", ["running"])
        assert "hello" in alone("logs", "last", "build").lines
        news = LocalClient().events("last", within_s=0)
        assert next(news)[1]["status"] == "running"
        with pytest.raises(TimeoutError):
            next(news)


def test_a_damaged_run_does_not_hide_the_others(alone: Cli, tmp_path: Path) -> None:
    (interrupted(alone, tmp_path) / "run.jsonl").write_text("{\n")
    alone("run", written(tmp_path, "ci.yml", CI), "-q")
    assert [line.split()[3] for line in alone("list").lines[1:]] == ["failure", "unreadable"]
    assert "cannot be read" in alone("status", list(iter_local_runs())[1].id).err


def test_of_runs_that_begin_in_one_second_the_last_is_the_last(alone: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    for moment in range(5):
        monkeypatch.setattr("coterie.local.store.directories.unix_ms", lambda moment=moment: 1_797_951_683_008 + moment)
        write_run_metadata(create_run_dir(), str(moment), ended=True)
    assert [run.id for run in iter_local_runs()] == ["4", "3", "2", "1", "0"]


def test_an_unclear_beginning_names_what_it_may_be(alone: Cli) -> None:
    for name in ("1797951683456", "1797952371400"):
        write_run_metadata(create_run_dir(), name, ended=True)
    result = alone("status", "1797")
    assert result.code == 5
    assert "1797951683456" in result.err
    assert "1797952371400" in result.err


def test_a_folder_of_an_earlier_version_is_still_found(alone: Cli) -> None:
    folder = create_run_dir()
    (folder / "execution").write_text("1797951683456\nended\n")
    assert list(iter_local_runs()) == [LocalRun(folder, "1797951683456", True, {})]


def test_runs_of_both_kinds_are_listed_together(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    double = FakeExecutionApi()
    double.runs = [make_run_document([make_job_document("build")])]
    with open_cli(serve_fake_execution_api(double, tmp_path), capsys, monkeypatch) as cli:
        cli("run", written(tmp_path, "ci.yml", CI), "-q")
        assert {line.split()[1] for line in cli("list").lines[1:]} == {"local", "run", "execution"}
        document = cli("list", "--json").json()
        assert [len(document[key]) for key in ("runs", "local")] == [1, 1]
        name = document["local"][0]["run"]
        refused = cli("cancel", name)
        assert (refused.code, "on this machine alone" in refused.err) == (2, True)
        assert cli("status", RUN).code == 0


def test_without_a_daemon_rerun_last_names_the_command_for_runs_of_this_machine(alone: Cli, tmp_path: Path) -> None:
    assert "--resume" not in alone("rerun", "last").err
    alone("run", written(tmp_path, "ci.yml", CI), "-q")
    refused = alone("rerun", "last", "--failed")
    assert (refused.code, "run --resume last" in refused.err) == (69, True)


def test_without_a_daemon_a_mistyped_run_is_told_where_the_runs_of_this_machine_are(alone: Cli, tmp_path: Path) -> None:
    assert "coterie list" not in alone("logs", "lsat").err
    alone("run", written(tmp_path, "ci.yml", CI), "-q")
    refused = alone("logs", "lsat")
    assert (refused.code, "begins with 'lsat': coterie list" in refused.err) == (69, True)


def test_a_bare_name_is_also_a_workflow_of_the_repository(
    alone: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    workflows = tmp_path / ".github" / "workflows"
    workflows.mkdir(parents=True)
    written(workflows, "ci.yml", CI)
    assert "3 jobs" in alone("plan", "ci.yml").out
    assert "there are: ci.yml" in alone("plan", "other.yml").err
    written(tmp_path, "ci.yml", CI.replace("needs: test", "needs: build"))
    assert "2 stages" in alone("plan", "ci.yml").out  # the file in this folder comes first


def test_the_beginning_of_an_execution_means_the_daemons(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    double = FakeExecutionApi()
    with open_cli(serve_fake_execution_api(double, tmp_path), capsys, monkeypatch) as cli:
        write_run_metadata(create_run_dir(), f"{EX[:8]}zzzzzzzzzzzzzz", ended=True)
        assert EX in cli("status", EX[:8]).out
        assert cli("pause", EX[:8]).out == f"{EX}\n"
