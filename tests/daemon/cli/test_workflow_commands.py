"""Tests for the commands that control executions: their requests, output and errors."""

import json
import re
from collections.abc import Generator
from pathlib import Path
from typing import Any

import click
import pytest

from coterie.cli.workflow.typed_values import parse_form_answers, prompt_form
from support.cli_runner import Cli, open_cli
from support.fake_execution_api import (
    EX,
    EX_2,
    FORM,
    RUN,
    FakeExecutionApi,
    make_execution_document,
    make_job_document,
    make_run_document,
    serve_fake_execution_api,
)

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


@pytest.mark.parametrize(
    ("arguments", "verb", "body"),
    [
        (["retry", EX], "retry", {}),
        (["retry", "etl", "process"], "retry", {"step": "process"}),
        (["rerun", "@last"], "rerun", {"failed": False}),
        (["rerun", EX, "--failed"], "rerun", {"failed": True}),
        (["rerun", EX, "process"], "rerun", {"step": "process"}),
        (["resume", EX], "resume", {}),
        (["pause", EX], "pause", {}),
        (["skip", EX, "process", "--reason", "by hand"], "skip", {"step": "process", "reason": "by hand"}),
        (["signal", EX, "go"], "signal", {"name": "go", "data": None}),
        (["signal", EX, "go", "--data", '{"by": "ada"}'], "signal", {"name": "go", "data": {"by": "ada"}}),
    ],
)
def test_each_command_sends_its_request(
    cli: Cli, api: FakeExecutionApi, arguments: list[str], verb: str, body: object
) -> None:
    result = cli("workflow", *arguments)
    assert (result.code, result.out) == (0, f"{EX_2 if verb == 'rerun' else EX}\n")
    assert api.commands == [(f"/v1/executions/{EX}/{verb}", body)]
    assert re.search("coterie (watch|resume) ex-", result.err)
    assert cli("workflow", *arguments, "--json").json()["schema"] == "coterie.execution/1"


@pytest.mark.parametrize("verb", ["retry", "resume", "pause", "timeline", "metrics"])
def test_execution_commands_reject_runs(cli: Cli, api: FakeExecutionApi, verb: str) -> None:
    api.runs = [make_run_document([make_job_document("build")])]
    result = cli("workflow", verb, RUN)
    assert result.code == 2
    assert f"{verb} applies only to executions" in result.err
    assert f"cancel {RUN[:12]}" in result.err
    assert api.commands == []


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (["rerun", EX, "process", "--failed"], 2, "--failed cannot be combined with a job or step"),
        (["rerun", EX, "process", "--job", "process"], 2, "cannot be used together"),
        (["rerun", EX, "--secret", "A=b"], 2, "executions do not use secrets"),
        (["signal", EX, "go", "--data", "{by"], 2, "not valid JSON"),
        (["answer", EX, "approve"], 2, "approve is not waiting for input"),
        (["retry", "zzzz"], 5, "no run begins with 'zzzz'"),
        (["retry", "ex-zzzz"], 5, "there is no execution"),
    ],
)
def test_rejects_invalid_arguments(
    cli: Cli, api: FakeExecutionApi, arguments: list[str], code: int, words: str
) -> None:
    result = cli("workflow", *arguments)
    assert (result.code, words in result.err) == (code, True)
    assert api.commands == []


# --- answers ---


def test_answer_is_converted_to_the_types_of_the_form(cli: Cli, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("running", asks=[INPUT_REQUEST])
    result = cli("workflow", "answer", EX, "approve", "ok=yes", "count=3", "where=prod")
    assert result.code == 0
    assert api.commands[0][1] == {"step": "approve", "value": {"ok": True, "count": 3, "where": "prod"}}


@pytest.mark.parametrize(
    ("values", "code", "words"),
    [
        (["ok=perhaps"], 65, "ok must be true or false"),
        (["ok=yes", "count=many"], 65, "count must be an integer"),
        (["ok=yes", "where=mars"], 65, "where must be one of test, prod"),
        (["ok=yes", "who=ada"], 2, "no field 'who'"),
        (["count=1"], 2, "missing required fields: ok"),
        (["ok"], 2, "NAME=VALUE"),
        (["ok=yes", "ok=no"], 2, "ok is specified twice"),
        ([], 2, "no terminal to prompt in"),
        (["ok=yes", "--json-file", "x.json"], 2, "cannot be used together"),
        (["--json-file", "/nowhere.json"], 2, "cannot read"),
    ],
)
def test_rejects_invalid_answers(
    cli: Cli, api: FakeExecutionApi, values: list[str], code: int, words: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.executions[EX] = make_execution_document("running", asks=[INPUT_REQUEST])
    monkeypatch.setattr("sys.stdin.isatty", lambda: False, raising=False)
    result = cli("workflow", "answer", EX, "approve", *values)
    assert (result.code, words in result.err) == (code, True)
    assert api.commands == []


def test_answering_the_wrong_step_names_the_waiting_step(cli: Cli, api: FakeExecutionApi) -> None:
    api.executions[EX] = make_execution_document("running", asks=[INPUT_REQUEST])
    assert f"coterie answer {SHORT} approve" in cli("workflow", "answer", EX, "fetch").err


def test_an_answer_from_a_file(cli: Cli, api: FakeExecutionApi, tmp_path: Path) -> None:
    api.executions[EX] = make_execution_document("running", asks=[INPUT_REQUEST])
    (tmp_path / "answer.json").write_text(json.dumps({"ok": False}))
    assert cli("workflow", "answer", EX, "approve", "--json-file", str(tmp_path / "answer.json")).code == 0
    assert api.commands[0][1]["value"] == {"ok": False}
    (tmp_path / "answer.json").write_text("{")
    assert (
        "is not valid JSON"
        in cli("workflow", "answer", EX, "approve", "--json-file", str(tmp_path / "answer.json")).err
    )


def test_prompts_until_the_answer_is_valid(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    inputs = iter(["perhaps", "yes", "0", "7", "mars", ""])
    labels: list[str] = []

    def prompt(label: str, *, default: str | None, **_: Any) -> str:
        labels.append(label)
        return next(inputs)

    monkeypatch.setattr(click, "prompt", prompt)
    assert prompt_form(FORM, "approve") == {"ok": True, "count": 7}
    assert labels[0] == "  Go ahead (yes | no)"
    assert labels[-1] == "  where (test | prod)"
    stderr = capsys.readouterr().err
    assert stderr.startswith("Release?\n")
    for words in ("ok must be true or false", "count must be at least 1", "where must be one of"):
        assert words in stderr


@pytest.mark.parametrize(
    ("schema", "text", "value"),
    [
        ({"type": "number"}, "3", 3),
        ({"type": "number"}, "2.5", 2.5),
        ({"type": "integer"}, "-4", -4),
        ({"type": "string"}, "3", "3"),
        ({"type": "array"}, "[1, 2]", [1, 2]),
        ({"type": "object"}, '{"a": 1}', {"a": 1}),
        ({"enum": [1, True, "x"]}, "1", 1),
        ({"enum": [1, True, "x"]}, "true", True),
    ],
)
def test_parses_typed_values(schema: dict[str, Any], text: str, value: object) -> None:
    assert parse_form_answers({"properties": {"a": schema}}, {"a": text}) == {"a": value}


@pytest.mark.parametrize(
    ("type_", "text"), [("number", "nan"), ("number", "x"), ("integer", "2.5"), ("array", "{}"), ("object", "{")]
)
def test_rejects_text_of_the_wrong_type(type_: str, text: str) -> None:
    from coterie.cli.workflow.typed_values import WrongType

    with pytest.raises(WrongType, match="a must be"):
        parse_form_answers({"properties": {"a": {"type": type_}}}, {"a": text})
