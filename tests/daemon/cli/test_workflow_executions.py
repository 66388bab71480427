"""Tests for `list`, `status`, `watch`, `logs` and `cancel` with executions."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from support.cli_runner import Cli, open_cli
from support.fake_execution_api import (
    EX,
    EX_2,
    FORM,
    RUN,
    T1,
    FakeExecutionApi,
    make_execution_document,
    make_job_document,
    make_run_document,
    make_step_document,
    serve_fake_execution_api,
)

WAIT_S = 10.0
SHORT = EX[:16]
INPUT_REQUEST = {"step": "approve", "form": FORM, "deadline_at": None}


@pytest.fixture
def api() -> FakeExecutionApi:
    return FakeExecutionApi()


@pytest.fixture
def cli(
    api: FakeExecutionApi, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_execution_api(api, tmp_path), capsys, monkeypatch) as call:
        yield call


def test_list_shows_runs_and_executions_newest_first(cli: Cli, api: FakeExecutionApi) -> None:
    api.runs = [make_run_document([make_job_document("build", "running")])]
    api.executions[EX_2] = make_execution_document(
        "running", EX_2, counts={"completed": 1, "pending": 2}, asks=[INPUT_REQUEST]
    )
    lines = cli("workflow", "list").lines
    assert lines[0].split()[:4] == ["RUN", "KIND", "STATUS", "WORKFLOW"]
    assert [line.split()[:4] for line in lines[1:]] == [
        [RUN[:12], "run", "●", "running"],
        [EX_2[:16], "execution", "?", "waiting"],
        [SHORT, "execution", "✓", "completed"],
    ]
    assert "1 of 3 steps" in lines[2]
    assert "2 steps" in lines[3]
    assert len(cli("workflow", "list", "--limit", "2").lines) == 3


def test_json_list_adds_executions_to_the_runs_document(cli: Cli) -> None:
    document = cli("workflow", "list", "--json").json()
    assert (document["schema"], document["runs"]) == ("coterie.runs/1", [])
    assert [execution["id"] for execution in document["executions"]] == [EX]


def test_nothing_to_list(cli: Cli, api: FakeExecutionApi) -> None:
    api.executions.clear()
    assert "no runs yet" in cli("workflow", "list").err


@pytest.mark.parametrize("name", [EX, SHORT, "@last", "@last-failed", "etl"])
def test_an_execution_with_its_steps(cli: Cli, api: FakeExecutionApi, name: str) -> None:
    api.executions[EX] = make_execution_document("failed", reason="process failed: no such table", counts={"failed": 1})
    api.steps[1] = make_step_document("process", 1, "failed", attempt=3, reason="no such table\nmore", type="shell")
    result = cli("workflow", "status", name)
    lines = result.lines
    assert result.code == 0
    assert lines[0] == f"✗ failed  ETL pipeline  {EX}"
    assert lines[1].startswith("  etl, submitted")
    assert lines[1].endswith("took 3.2 s, 1 step")
    assert lines[2].strip() == "process failed: no such table"
    assert lines[5].split() == ["fetch", "✓", "completed", "process", "3.2", "s"]
    assert lines[6].split() == ["process", "✗", "failed", "shell", "3", "3.2", "s", "no", "such", "table"]
    assert f"coterie explain {SHORT}" in result.err
    assert f"coterie retry {SHORT}" in result.err


def test_status_shows_input_requests_and_how_to_answer(cli: Cli, api: FakeExecutionApi) -> None:
    changes: dict[str, Any] = {
        "outputs": {"total": 3, "where": "s3"},
        "code_changed": ["etl:fetch"],
        "key": "nightly",
        "origin": EX_2,
    }
    api.executions[EX] = make_execution_document(
        "running", asks=[{**INPUT_REQUEST, "deadline_at": T1}], submitter="ada", **changes
    )
    result = cli("workflow", "status", EX)
    assert "? approve is waiting for input: Release? (ok, count, where), until" in result.out
    assert f"to answer: coterie answer {SHORT} approve" in result.out
    assert "by ada" in result.out
    assert f"rerun of {EX_2}, key nightly" in result.out
    assert "  total  3\n  where  s3\n" in result.out
    assert "the code of etl:fetch has changed" in result.err


def test_status_shows_fifty_steps_or_all(cli: Cli, api: FakeExecutionApi) -> None:
    api.steps = [make_step_document(f"s{number}", number) for number in range(120)]
    api.executions[EX] = make_execution_document(counts={"completed": 120})
    api.page_size = 30
    lines = cli("workflow", "status", EX).lines
    assert lines[-1] == "... and 70 more; use --all to see all steps"
    assert sum(line.startswith("s") for line in lines) == 50
    everything = cli("workflow", "status", EX, "--all").lines
    assert sum(line.startswith("s") for line in everything) == 120
    assert len(cli("workflow", "status", EX, "--all", "--json").json()["steps"]) == 120


def test_runs_take_precedence_and_unknown_prefixes_are_not_found(cli: Cli, api: FakeExecutionApi) -> None:
    api.runs = [make_run_document([make_job_document("build")])]
    assert cli("workflow", "status", RUN[:4], "--json").json()["schema"] == "coterie.run/1"
    missing = cli("workflow", "status", "zz")
    assert (missing.code, missing.err) == (5, "error: no run begins with 'zz'\n")


@pytest.mark.parametrize(
    ("status", "verb"), [("paused", "resume"), ("cancelled", "retry"), ("running", "watch"), ("failed", "explain")]
)
def test_status_names_the_next_command(cli: Cli, api: FakeExecutionApi, status: str, verb: str) -> None:
    api.executions[EX] = make_execution_document(status)
    assert f"coterie {verb} {SHORT}" in cli("workflow", "status", EX).err


def test_cancel_waits_and_suggests_retry(cli: Cli, api: FakeExecutionApi) -> None:
    assert "nothing to cancel: it finished" in cli("workflow", "cancel", "@last").err
    api.executions[EX] = make_execution_document("running")
    result = cli("workflow", "cancel", "@last", "--reason", "wrong input")
    assert (result.code, result.out) == (0, f"{EX}\n")
    assert f"coterie retry {SHORT}" in result.err
    assert api.commands == [(f"/v1/executions/{EX}/cancel", {"reason": "wrong input"})]
    api.runs = [make_run_document([make_job_document("build")])]
    assert cli("workflow", "cancel", RUN, "--json").json()["status"] == "cancelled"


# --- watch ---


def test_watch_prints_each_transition_and_the_result(cli: Cli, api: FakeExecutionApi) -> None:
    running = make_execution_document("running", counts={"running": 1, "pending": 1})
    api.steps = [make_step_document("fetch", 0, "running"), make_step_document("process", 1, "pending")]
    api.events = [
        ("execution", running),
        ("step", make_step_document("fetch", 0)),
        ("step", make_step_document("process", 1, "ready")),
        ("step", make_step_document("process", 1, "running")),
        ("step", make_step_document("process", 1, "pending", attempt=1, due_at=T1, reason="connection refused")),
        ("step", make_step_document("process", 1, "running", attempt=2)),
        ("execution", {**running, "asks": [INPUT_REQUEST]}),
        ("execution", {**running, "asks": [INPUT_REQUEST], "counts": {"completed": 1, "running": 1}}),
        ("step", make_step_document("process", 1, "failed", attempt=2, reason="gone\ntrace")),
        ("execution", make_execution_document("failed", reason="process failed", counts={"completed": 1, "failed": 1})),
    ]
    result = cli("workflow", "watch", EX)
    lines = result.lines
    assert result.code == 1
    assert lines[:3] == ["fetch: running", "fetch: completed after 3.2 s", "process: running"]
    assert lines[3].startswith("process: pending: retrying at ")
    assert lines[3].endswith(": connection refused")
    assert lines[4:] == [
        "process: running (attempt 2)",
        f"approve: waiting for input: Release? (ok, count, where); to answer: coterie answer {SHORT} approve",
        "process: failed (attempt 2) after 3.2 s: gone",
        f"{EX}: failed after 3.2 s, 2 steps: process failed",
    ]


def test_watching_a_finished_execution_shows_a_limited_number_of_steps(cli: Cli, api: FakeExecutionApi) -> None:
    api.steps = [make_step_document(f"s{number}", number) for number in range(60)]
    lines = cli("workflow", "watch", EX).lines
    assert (lines[0], lines[50]) == ("s0: completed after 3.2 s", "... and 10 more started steps")
    assert lines[-1] == f"{EX}: completed after 3.2 s, 2 steps"


def test_watch_as_json_is_a_line_for_each_change(cli: Cli, api: FakeExecutionApi) -> None:
    api.events = [
        ("execution", make_execution_document("running")),
        ("execution", make_execution_document("running")),
        ("step", make_step_document("a", 0)),
    ]
    api.events += [("execution", make_execution_document("failed"))]
    result = cli("workflow", "watch", EX, "--json")
    assert (result.code, [json.loads(line)["status"] for line in result.lines]) == (1, ["running", "failed"])


def test_lost_daemon_exits_with_75(cli: Cli, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("running")
    result = cli("workflow", "watch", EX)
    assert (result.code, "the daemon has stopped" in result.err) == (75, True)
    api.drops_connection = True
    assert cli("workflow", "watch", EX).code == 75
    api.events = []
    assert cli("workflow", "watch", EX).code == 75


def test_ctrl_c_detaches_without_cancelling_the_execution(api: FakeExecutionApi, tmp_path: Path) -> None:
    api.executions[EX] = make_execution_document("running")
    api.steps = [make_step_document("fetch", 0, "running")]
    api.stream_released.clear()
    with serve_fake_execution_api(api, tmp_path) as path:
        with subprocess.Popen(
            [sys.executable, "-m", "coterie.cli", "--socket", str(path), "workflow", "watch", EX],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=os.environ,
        ) as process:
            assert process.stdout is not None
            try:
                first = process.stdout.readline()
                process.send_signal(signal.SIGINT)
                _, stderr = process.communicate(timeout=WAIT_S)
            finally:
                process.kill()
    assert first == "fetch: running\n"
    assert process.returncode == 130, stderr
    assert f"coterie watch {SHORT}" in stderr
    assert f"coterie cancel {SHORT}" in stderr
    assert api.commands == []


# --- logs ---


def test_logs_of_a_step_and_of_all(cli: Cli, api: FakeExecutionApi) -> None:
    api.logs["process"] = b"one\ntwo"
    assert cli("workflow", "logs", EX, "process").out == "one\ntwo\n"
    assert cli("workflow", "logs", EX, "process", "-f").out == "one\ntwo\n"
    assert cli("workflow", "logs", EX, "process", "--attempt", "1").out == "one\ntwo\n"
    assert ("GET", f"/v1/executions/{EX}/logs/process?offset=0&follow=false&attempt=1", None) in api.requests
    assert cli("workflow", "logs", EX).lines == ["fetch   | hello", "process | one", "process | two"]
    records = [json.loads(line) for line in cli("workflow", "logs", EX, "--json").lines]
    assert (records[0]["run"], records[0]["job"], records[0]["line"]) == (EX, "fetch", "hello")
    assert sorted(cli("workflow", "logs", EX, "-f").lines) == ["fetch   | hello", "process | one", "process | two"]


def test_missing_step_output_is_an_error_only_if_requested(cli: Cli, api: FakeExecutionApi) -> None:
    both = cli("workflow", "logs", EX)
    assert (both.code, both.err) == (0, "")
    for follow in ((), ("-f",)):
        assert cli("workflow", "logs", EX, "process", *follow).code == 5
    assert cli("workflow", "logs", EX, "nope", "-f").code == 5
