"""Tests for submitting `coterie: 1` files, and for the lazy imports of the related commands."""

import os
import subprocess
import sys
import tarfile
from collections.abc import Generator
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest

from support.cli_runner import Cli, open_cli
from support.fake_execution_api import EX, FakeExecutionApi, make_execution_document, serve_fake_execution_api

HEAVY = ("trio", "anyio", "pydantic", "fastapi", "libp2p", "httpx", "asyncio", "structlog", "jsonschema", "sqlite3")
FILE = """
coterie: 1
id: etl
inputs:
  day: {type: string, required: true}
  count: {type: integer, options: [1, 2]}
  fast: {type: boolean}
  tags: {type: array}
steps:
  fetch: {type: process, function: "jobs:fetch", args: ["${{ inputs.day }}"]}
"""
NO_FILES = """
coterie: 1
id: pause
steps:
  nap: {type: wait, seconds: 1}
"""


@pytest.fixture
def api() -> FakeExecutionApi:
    return FakeExecutionApi()


@pytest.fixture
def cli(
    api: FakeExecutionApi, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    with open_cli(serve_fake_execution_api(api, tmp_path), capsys, monkeypatch) as call:
        yield call


@pytest.fixture
def etl(tmp_path: Path) -> Path:
    path = tmp_path / "tree" / "etl.yaml"
    path.parent.mkdir()
    path.write_text(FILE)
    return path


def get_submission(api: FakeExecutionApi) -> Any:
    """Return the body of the only submission."""
    [(target, body)] = api.commands
    assert target == "/v1/executions"
    return body


def test_converts_inputs_and_uploads_the_source_tree(cli: Cli, api: FakeExecutionApi, etl: Path) -> None:
    inputs = ["day=2026-11-21", "count=2", "fast=yes", 'tags=["a"]']
    options = [word for text in inputs for word in ("--input", text)]
    result = cli("workflow", "submit", str(etl), *options, "--key", "nightly", "--priority", "high")
    assert (result.code, result.out) == (0, f"{EX}\n")
    assert f"coterie watch {EX[:16]}" in result.err
    body = get_submission(api)
    assert body["inputs"] == {"day": "2026-11-21", "count": 2, "fast": True, "tags": ["a"]}
    assert (body["key"], body["priority"], body["source"]) == ("nightly", 2.0, "tree-1")
    assert body["document"]["schema"] == "coterie.workflow/1"
    with tarfile.open(fileobj=BytesIO(api.uploads[0])) as tar:
        assert tar.getnames() == ["etl.yaml"]


def test_key_of_a_failed_execution_suggests_retry(cli: Cli, api: FakeExecutionApi, etl: Path) -> None:
    api.executions[EX] = make_execution_document("failed")
    stderr = cli("workflow", "submit", str(etl), "--input", "day=x", "--key", "nightly").err
    assert "the execution with this key has failed; nothing was started" in stderr
    assert "add --retry" in stderr
    api.requests.clear()
    assert cli("workflow", "submit", str(etl), "--input", "day=x", "--key", "nightly", "--retry").code == 0
    assert get_submission(api)["retry"] is True


def test_priority_of_the_file_applies_by_default(cli: Cli, api: FakeExecutionApi, tmp_path: Path) -> None:
    (tmp_path / "pause.yaml").write_text(NO_FILES)
    assert cli("workflow", "submit", str(tmp_path / "pause.yaml")).code == 0
    assert set(get_submission(api)) == {"document", "inputs"}


def test_no_source_option_skips_the_upload(cli: Cli, api: FakeExecutionApi, etl: Path) -> None:
    assert cli("workflow", "submit", str(etl), "--input", "day=x", "--no-source", "--json").json()["id"] == EX
    assert "source" not in get_submission(api)
    assert api.uploads == []


@pytest.mark.parametrize(("status", "code"), [("completed", 0), ("failed", 1), ("cancelled", 1)])
def test_submit_and_watch_end_with_the_result(
    cli: Cli, api: FakeExecutionApi, etl: Path, status: str, code: int
) -> None:
    api.executions[EX] = make_execution_document(status)
    result = cli("workflow", "submit", str(etl), "--input", "day=x", "--watch", "--json")
    assert (result.code, result.json()["status"]) == (code, status)
    assert cli("workflow", "submit", str(etl), "--input", "day=x", "--watch").code == code


@pytest.mark.parametrize(
    ("options", "code", "words"),
    [
        ([], 65, "'day' is required"),
        (["--input", "day=x", "--input", "nope=1"], 65, "'nope' is not an input of etl"),
        (["--input", "day=x", "--input", "count=3"], 65, "input count must be one of 1, 2"),
        (["--input", "day=x", "--input", "fast=perhaps"], 65, "input fast must be true or false"),
        (["--input", "day=x", "--event", "push"], 2, "--event applies only to GitHub Actions workflows"),
        (["--input", "day=x", "--retries", "2"], 2, "--retries applies only to GitHub Actions workflows"),
    ],
)
def test_rejects_invalid_inputs_and_options(
    cli: Cli, api: FakeExecutionApi, etl: Path, options: list[str], code: int, words: str
) -> None:
    result = cli("workflow", "submit", str(etl), *options)
    assert (result.code, words in result.err) == (code, True)
    assert api.commands == []


def test_key_option_requires_an_engine_file(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "ci.yml").write_text("on: push\njobs: {}\n")
    assert "--key applies only to" in cli("workflow", "submit", str(tmp_path / "ci.yml"), "--key", "x").err


def test_problems_include_their_location(cli: Cli, etl: Path) -> None:
    etl.write_text(FILE.replace("type: process", "type: proces"))
    result = cli("workflow", "submit", str(etl), "--input", "day=x", "--json")
    assert result.code == 65
    assert '"code": "invalid-workflow"' in result.err
    assert '"line": 10' in result.err


@pytest.mark.slow
def test_prints_the_workflow_schema(cli: Cli) -> None:
    document = cli("workflow", "schema", "--json").json()
    assert document["$schema"].endswith("2020-12/schema")
    assert cli("workflow", "schema").json() == document


@pytest.mark.parametrize(
    "arguments",
    [
        "status @last",
        "list",
        "watch @last",
        "logs @last fetch",
        "explain @last",
        "timeline @last",
        "pause @last",
        "signal @last go",
        "cancel @last",
    ],
)
def test_commands_for_the_daemon_import_no_engine(tmp_path: Path, arguments: str) -> None:
    code = (
        "import sys, atexit; from coterie.cli.main import main\n"
        f"heavy = lambda: [m for m in sys.modules if m in {HEAVY!r} or m.startswith('coterie.engine')]\n"
        "atexit.register(lambda: print(heavy(), file=sys.stderr))\n"
        f"main(['workflow', *{arguments.split()!r}])"
    )
    with serve_fake_execution_api(FakeExecutionApi(), tmp_path) as path:
        environment = {**os.environ, "COTERIE_SOCKET": str(path)}
        process = subprocess.run(
            [sys.executable, "-c", code], capture_output=True, text=True, env=environment, check=False
        )
    assert (process.returncode, process.stderr.splitlines()[-1]) == (0, "[]")


def test_names_are_completed(api: FakeExecutionApi, tmp_path: Path) -> None:
    with serve_fake_execution_api(api, tmp_path) as path:
        environment = {
            **os.environ,
            "COTERIE_SOCKET": str(path),
            "_COTERIE_COMPLETE": "bash_complete",
            "COMP_WORDS": "coterie workflow status ex",
            "COMP_CWORD": "3",
        }
        code = "from coterie.cli.main import coterie; coterie(prog_name='coterie')"
        process = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, env=environment)
    assert EX in process.stdout
