"""Tests for the output and exit codes of `coterie task`, which scripts rely on."""

import io
import sys
from collections.abc import Generator
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.cluster.tasks.views import NextRequest, TaskRequest
from support.cli_runner import Cli, open_cli
from support.fake_daemon import FakeDaemon, serve_fake_daemon
from support.fake_tasks import TASK, FakeTasks


@pytest.fixture
def tasks() -> FakeTasks:
    return FakeTasks()


@pytest.fixture
def cli(
    tasks: FakeTasks, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, tasks=tasks), capsys, monkeypatch) as call:
        yield call


def test_submit_prints_only_the_id(cli: Cli, tasks: FakeTasks) -> None:
    words = ("--name", "resize", "--tag", "a", "--tag", "b", "--priority", "1", "--retries", "2", "--key", "k")
    assert cli("task", "submit", *words, "--input", '{"x": [1]}').out == f"{TASK}\n"
    assert tasks.requests == [TaskRequest("resize", {"x": [1]}, ("a", "b"), 1.0, 2, key="k")]


def test_submit_with_wait_prints_the_output_or_fails(cli: Cli, tasks: FakeTasks) -> None:
    assert cli("task", "submit", "--name", "n", "--wait").out == '[1,"ä"]\n'
    tasks.outcome = replace(tasks.outcome, status="failure", reason="no such file")
    failed = cli("task", "submit", "--name", "n", "--wait")
    assert (failed.code, failed.out) == (1, "")
    assert "no such file" in failed.err


def test_input_may_come_from_stdin(cli: Cli, tasks: FakeTasks, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO("[1, 2]\n"))
    cli("task", "submit", "--name", "n", "--input", "-")
    assert tasks.tasks[TASK].input == [1, 2]


def test_rejects_invalid_json_with_a_hint(cli: Cli, tasks: FakeTasks) -> None:
    result = cli("task", "submit", "--name", "n", "--input", "text")
    assert (result.code, tasks.requests) == (2, [])
    assert """--input '"text"'""" in result.err


def test_next_prints_id_and_input_for_a_shell_to_read(cli: Cli, tasks: FakeTasks) -> None:
    assert cli("task", "next", "--tag", "images", "--lease", "30").out == f'{TASK} {{"file":"a.png"}}\n'
    assert tasks.requests == [NextRequest(("images",), 0.0, 30.0, for_parent=True)]
    none = cli("task", "next", "--wait", "0.01")
    assert (none.code, none.out) == (75, "")
    assert cli("task", "next", "--json").json()["task"] is None


def test_wait_without_a_value_is_unbounded(cli: Cli, tasks: FakeTasks) -> None:
    assert cli("task", "next", "--wait", "--tag", "images").code == 0
    (request,) = tasks.requests
    assert isinstance(request, NextRequest)
    assert request.wait_s == 86_400.0


def test_worker_cannot_update_a_task_after_completing_it(cli: Cli, tasks: FakeTasks) -> None:
    cli("task", "next", "--tag", "images")
    assert cli("task", "heartbeat", TASK).code == 0
    assert cli("task", "complete", TASK, "--output", "7").code == 0
    assert tasks.tasks[TASK].output == 7
    assert cli("task", "heartbeat", TASK).code == 4
    assert cli("task", "fail", TASK, "--reason", "late").code == 4


def test_tasks_are_listed_shown_and_cancelled(cli: Cli, tasks: FakeTasks) -> None:
    assert "resize" in cli("task", "list").out
    assert '{"file":"a.png"}' in cli("task", "show", TASK).out
    assert cli("task", "status", TASK, "--json").json()["schema"] == "coterie.task/1"
    assert cli("task", "cancel", TASK, "--reason", "enough").code == 0
    assert tasks.tasks[TASK].reason == "enough"
    assert cli("task", "show", "nothing").code == 5
