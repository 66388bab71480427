"""Tests `coterie run --shell-on-failure` and `--break-before` on a terminal."""

import json
import os
import signal
import subprocess
import sys
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from support.cli_runner import run_command
from support.environment import NO_SOCKET
from support.pseudo_terminal import PseudoTerminal, start_in_terminal
from support.runner_harness import make_single_job_workflow

COMMAND = (sys.executable, "-m", "coterie.cli", "run", "--isolation", "host", "--jobs-max", "3")


def build_environment(directory: Path) -> dict[str, str]:
    return {"PATH": os.environ["PATH"], "HOME": str(directory / "home"), "COTERIE_SOCKET": NO_SOCKET}


def start(directory: Path, workflow: str, *options: str) -> AbstractContextManager[PseudoTerminal]:
    (directory / "ci.yml").write_text(workflow)
    return start_in_terminal((*COMMAND, "ci.yml", *options), directory, build_environment(directory))


def run_without_terminal(directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    env = build_environment(directory)
    return subprocess.run(
        (*COMMAND[:4], *arguments), cwd=directory, env=env, stdin=subprocess.DEVNULL, capture_output=True, text=True
    )


@pytest.mark.slow
def test_failed_jobs_get_the_terminal_in_turn_and_their_results_are_not_reused(tmp_path: Path) -> None:
    workflow = f"""
on: push
jobs:
  a: {{runs-on: ubuntu-latest, steps: [run: ech fixed]}}
  b: {{runs-on: ubuntu-latest, steps: [run: "cat {tmp_path}/go; touch {tmp_path}/done; exit 1"]}}
"""
    os.mkfifo(tmp_path / "go")
    with start(tmp_path, workflow, "--shell-on-failure") as terminal:
        terminal.expect("[a] workspace$ ")
        (tmp_path / "go").write_text("noise\n")
        terminal.resize(33, 111)
        terminal.type(
            f"until [ -e {tmp_path}/done -a \"$(stty size)\" = '33 111' ]; do sleep .01; done; echo $((6*7))\r"
        )
        assert "noise" not in terminal.expect("42\r\n")
        (tmp_path / "ci.yml").write_text(workflow.replace("ech ", "echo "))
        terminal.type("retry\r")
        terminal.expect("Updated the step 'Run echo fixed'")
        assert "noise" in terminal.expect("[b] workspace$ ")
        terminal.type("\x04")
        assert terminal.wait() == 1
    assert "✓ success  a" in terminal.output
    (tmp_path / "ci.yml").write_text(workflow.replace("ech ", "echo ").replace("cat ", "exit; "))
    resumed = json.loads(run_without_terminal(tmp_path, "--resume", "last", "--json").stdout)
    assert [(job["attempt"], job["status"]) for job in resumed["jobs"]] == [(2, "success")] * 2
    assert not resumed["is_debug"]


@pytest.mark.nightly
def test_termination_restores_the_terminal(tmp_path: Path) -> None:
    with start(tmp_path, make_single_job_workflow("- run: exit 1"), "--shell-on-failure", "--label", "any") as terminal:
        terminal.expect("workspace$ ")
        terminal.process.send_signal(signal.SIGTERM)
        terminal.expect("the job was cancelled")
        assert terminal.wait() == 130


@pytest.mark.nightly
def test_leaving_the_shell_at_a_breakpoint_runs_the_step(tmp_path: Path) -> None:
    workflow = make_single_job_workflow("- {name: 'Test ${{ github.job }}', run: cat made}")
    with start(tmp_path, workflow, "--break-before", "test it", "--label", "any") as terminal:
        terminal.expect("paused before step 'Test it'")
        terminal.type("touch made; exit\r")
        assert terminal.wait() == 0


@pytest.mark.parametrize(
    ("option", "message"),
    [("--shell-on-failure", "needs a terminal"), ("--break-before=biuld", "did you mean: build")],
)
def test_unusable_options_are_rejected_before_any_job_starts(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, option: str, message: str
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "ci.yml").write_text(make_single_job_workflow("- {id: build, run: exit 1}"))
    result = run_command(capsys, "run", str(tmp_path / "ci.yml"), option)
    assert (result.code, result.out) == (2, "")
    assert message in result.err
