"""Tests for `coterie workflow run` with the embedded engine, whose executions can be resumed."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

from coterie.app.local.store import directories
from support.cli_runner import Cli, open_cli
from support.fake_execution_api import FakeExecutionApi, serve_fake_execution_api

WAIT_S = 20.0
FILE = """
coterie: 1
id: flow
name: A flow
inputs:
  count: {type: integer, required: true}
steps:
  number: {type: process, expression: "inputs.count"}
  check: {type: shell, needs: number, run: "echo checking; test -e go"}
  ask:
    type: input
    needs: check
    prompt: Sure?
    fields: [{name: ok, type: boolean, required: true}]
  give: {type: output, needs: [ask, number], values: {count: "${{ steps.number.result }}"}}
"""
NAP = """
coterie: 1
id: nap
steps:
  first: {type: process, expression: "1"}
  nap: {type: shell, needs: first, run: "echo asleep; test -e go || sleep 60"}
"""


@pytest.fixture
def cli(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Generator[Cli]:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("sys.stdin.isatty", lambda: False, raising=False)
    monkeypatch.chdir(tmp_path)  # this repository has workflows of its own
    with open_cli(serve_fake_execution_api(FakeExecutionApi(), tmp_path), capsys, monkeypatch) as call:
        yield call


@pytest.fixture
def workflow_file(tmp_path: Path) -> Path:
    path = tmp_path / "tree" / "flow.yaml"
    path.parent.mkdir()
    path.write_text(FILE)
    return path


def test_runs_a_file_to_completion(cli: Cli, workflow_file: Path) -> None:
    (workflow_file.parent / "go").touch()
    result = cli("workflow", "run", str(workflow_file), "--input", "count=3", "--answer", "ask.ok=yes")
    assert (result.code, result.err) == (0, "")
    assert "check | checking" in result.lines
    assert "ask: waiting for input: Sure? (ok)" in result.lines
    assert result.lines[-3].endswith("4 steps")
    assert result.lines[-1].split() == ["count", "3"]


def test_json_output_is_one_document(cli: Cli, workflow_file: Path) -> None:
    (workflow_file.parent / "go").touch()
    document = cli(
        "workflow", "run", str(workflow_file), "--input", "count=3", "--answer", "ask.ok=no", "--json"
    ).json()
    assert (document["schema"], document["status"], document["outputs"]) == (
        "coterie.execution/1",
        "completed",
        {"count": 3},
    )


def test_failed_execution_is_explained_and_can_be_resumed(cli: Cli, workflow_file: Path) -> None:
    failed = cli("workflow", "run", str(workflow_file), "--input", "count=3")
    assert failed.code == 1
    assert "✗ failed  check" in failed.lines
    assert "coterie run --resume ex-" in failed.err
    (workflow_file.parent / "go").touch()
    workflow_file.write_text(FILE.replace("Sure?", "Really?"))
    needs_input = cli("workflow", "run", str(workflow_file), "--resume", "last")
    assert needs_input.code == 2
    assert "has changed; resuming with the original plan" in needs_input.err
    assert "ask is waiting for input, but there is no terminal; fields: ok (yes | no)" in needs_input.err
    name = needs_input.err.partition("--resume ")[2].split()[0]
    completed = cli("workflow", "run", "--resume", name, "--answer", "ask.ok=yes")
    assert completed.code == 0
    assert not any(line.startswith(("number: running", "check: running")) for line in completed.lines)
    again = cli("workflow", "run", "--resume", "last")
    assert (again.code, "has already completed" in again.err) == (0, True)


def test_store_option_selects_the_state_directory(cli: Cli, workflow_file: Path, tmp_path: Path) -> None:
    store = tmp_path / "mine"
    assert cli("workflow", "run", str(workflow_file), "--input", "count=3", "--store", str(store)).code == 1
    assert (store / "engine.db").exists()
    assert not directories.get_runs_dir().exists()
    assert cli("workflow", "run", "--resume", "last", "--store", str(store)).code == 1


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        ([], 2, "no FILE was specified"),
        (["--resume", "last"], 5, "no local runs in"),
        (["--resume", "ex-0000"], 5, "no run ID in"),
        (["--resume", "last", "--input", "a=b"], 2, "--input cannot be used with --resume"),
        (["FLOW"], 65, "'count' is required"),
        (["FLOW", "--input", "count=x"], 65, "input count must be an integer"),
        (["FLOW", "--input", "count=1", "--answer", "ok=yes"], 2, "does not name a field"),
        (["ACTIONS"], 65, "ci.yml:2:7: "),
        (["ACTIONS", "--store", "x"], 2, "--store applies only to"),
        (["FLOW", "--job", "x"], 2, "--job applies only to"),
        (["BROKEN"], 65, "broken.yaml:4:"),
        (["CYCLE"], 65, "a -> b -> a"),
    ],
)
def test_rejects_invalid_files_and_options(
    cli: Cli, workflow_file: Path, arguments: list[str], code: int, words: str
) -> None:
    files = {
        "ACTIONS": ("ci.yml", "on: push\njobs: {}\n"),
        "BROKEN": ("broken.yaml", "coterie: 1\nsteps:\n  a:\n    type: nothing\n"),
        "CYCLE": (
            "cycle.yaml",
            "coterie: 1\nsteps:\n  a: {type: wait, seconds: 1, needs: b}\n  b: {type: wait, seconds: 1, needs: a}\n",
        ),
    }
    resolved: list[str] = []
    for argument in arguments:
        if argument in files:
            name, text = files[argument]
            (workflow_file.parent / name).write_text(text)
        else:
            name = "flow.yaml"
        resolved.append(str(workflow_file.parent / name) if argument.isupper() else argument)
    result = cli("workflow", "run", *resolved)
    assert (result.code, words in result.err.replace("'", "").replace("`", "") or words in result.err) == (code, True)
    assert not any(directories.get_runs_dir().glob("*")) or code == 5


@pytest.mark.slow
def test_ctrl_c_stops_the_execution_and_suggests_resume(tmp_path: Path) -> None:
    file = tmp_path / "nap.yaml"
    file.write_text(NAP)
    environment = {**os.environ, "XDG_STATE_HOME": str(tmp_path / "state")}
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run"]
    with subprocess.Popen(
        [*command, str(file)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment
    ) as process:
        assert process.stdout is not None
        try:
            while process.stdout.readline() != "nap | asleep\n":
                assert process.poll() is None
            process.send_signal(signal.SIGINT)
            _, stderr = process.communicate(timeout=WAIT_S)
        finally:
            process.kill()
    assert process.returncode == 130, stderr
    assert "to resume: coterie run --resume ex-" in stderr
    (tmp_path / "go").touch()
    resumed = subprocess.run(
        [*command, "--resume", "last", "--json"], capture_output=True, text=True, env=environment, timeout=WAIT_S
    )
    assert (resumed.returncode, json.loads(resumed.stdout)["status"]) == (0, "completed")


@pytest.mark.slow
def test_killed_execution_can_be_resumed(tmp_path: Path) -> None:
    file = tmp_path / "nap.yaml"
    file.write_text(NAP)
    environment = {**os.environ, "XDG_STATE_HOME": str(tmp_path / "state")}
    command = [sys.executable, "-m", "coterie.cli", "workflow", "run"]
    with subprocess.Popen([*command, str(file)], stdout=subprocess.PIPE, text=True, env=environment) as process:
        assert process.stdout is not None
        while process.stdout.readline() != "nap | asleep\n":
            assert process.poll() is None
        process.kill()
    (tmp_path / "go").touch()
    resumed = subprocess.run(
        [*command, "--resume", "last"], capture_output=True, text=True, env=environment, timeout=WAIT_S
    )
    assert resumed.returncode == 0, resumed.stderr
    assert "nap: running (attempt 2)" in resumed.stdout
    assert "first: running" not in resumed.stdout


def test_old_runs_are_pruned(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(directories, "FINISHED_RUNS_MAX", 3)
    runs_dir = directories.get_runs_dir()
    for number in range(5):
        (runs_dir / f"2026010{number}T000000-abcdef").mkdir(parents=True)
        directories.write_run_metadata(
            runs_dir / f"2026010{number}T000000-abcdef", f"ex-000{number}", ended=number != 1
        )
    (runs_dir / "rubbish").mkdir()
    new = directories.create_run_dir()
    with directories.prune_in_background():
        pass
    assert directories.find_local_run("ex-0001").id == "ex-0001"
    assert directories.find_local_run("last").id == "ex-0004"
    remaining = {directory.name[:8] for directory in runs_dir.iterdir()} - {new.name[:8], "rubbish"}
    assert remaining == {"20260101", "20260102", "20260103", "20260104"}
