"""Tests that no command forwards terminal control sequences from a daemon or a workflow."""

import io
import json
import re
import sys
import zipfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import quote, quote_plus

import click
import pytest

from coterie.cli.cluster.membership import confirm
from coterie.cli.main import coterie
from coterie.cli.render.log_text import print_markdown
from coterie.cli.render.output import print_json, print_text
from coterie.cli.workflow.typed_values import prompt_form
from coterie.client.calls import connection
from coterie.cluster.audit_log import JobAuditLog, ServedJob
from coterie.cluster.members.views import FormerMemberView
from coterie.cluster.secrets.views import EnvironmentView
from coterie.cluster.views import JobStepsView, StepView
from coterie.features.dashboard.dashboard import Dashboard
from coterie_protocols.scheduling.tasks.step_records import Annotation
from support.cli_runner import CliResult, open_cli, run_command
from support.fake_daemon import (
    OTHER,
    PEER,
    RUN,
    T0,
    T1,
    FakeDaemon,
    FakeDisk,
    make_job_view,
    make_run_view,
    serve_fake_daemon,
)
from support.fake_execution_api import (
    EX,
    FORM,
    FakeExecutionApi,
    make_execution_document,
    make_step_document,
    serve_fake_execution_api,
)
from support.fake_membership import FakeMembership
from support.fake_notifier import FakeNotifier
from support.fake_tasks import RESIZE, FakeTasks
from support.fake_triggers import FakeTriggers

CODES = "\x1b]0;mine\x07\x1b[2J\x1b[35m\u202e\u2067\u200f\x9b5n"
CONTROL_SEQUENCES = re.compile("\x1b(?!\\[[0-9;]*m)|[\x07\x9b\u202e\u2067\u200f]")
"""Matches every escape sequence except colors, which are harmless, and bidirectional controls."""
ENUM_KEYS = frozenset(
    (
        *("schema", "status", "state", "outcome", "conclusion", "level", "type", "code", "placement", "token"),
        *("source", "reach", "required", "mode"),
    )
)
"""Keys whose values are protocol constants."""
TIME = re.compile(r"\d{4}-\d\d-\d\dT.*Z")

RUNNING = "47qrdlgfe6putx4solk72pycww"
DAEMON_COMMANDS = {
    "secret list": "",
    "secret set": "TOKEN --file value",
    "secret remove": "TOKEN --environment prod",
    "variable list": "",
    "variable set": "REGION eu",
    "variable remove": "REGION",
    "environment list": "",
    "environment set": "prod --branch main",
    "environment remove": "prod",
    "repository add": ".",
    "repository remove": "/srv/app",
    "repository list": "",
    "repository migrate": "acme/app",
    "repository watch": ".",
    "repository unwatch": "/srv/app",
    "github status": "",
    "notify": "",
    "notify list": "",
    "notify test": "",
    "status": "",
    "top": "",
    "dashboard": "--no-browser",
    "invite": "",
    "policy log": "",
    "peer list": "--all",
    "peer remove": "laptop --yes",
    "peer replace": "laptop --yes",
    "peer role": "laptop work",
    "peer heir": "laptop",
    "peer drain": "",
    "recovery new": "",
    "recovery status": "",
    "leave": "--yes",
    "disk": "",
    "disk free": "1GiB",
    "clock": "",
    "store verify": "",
    "network status": "",
    "task submit": "--name n --wait",
    "task next": "--wait 1 --tag images",
    "task heartbeat": RUNNING,
    "task complete": RUNNING,
    "task fail": RUNNING,
    "task list": "",
    "task show": RUNNING,
    "task status": RUNNING,
    "task cancel": RUNNING,
    "workflow submit": "ci.yml",
    "workflow list": "",
    "workflow status": RUN,
    "workflow watch": RUN,
    "workflow logs": RUN,
    "workflow explain": RUN,
    "workflow cancel": RUN,
    "workflow approve": RUN,
    "workflow rerun": RUN,
    "workflow keep": RUN,
    "workflow artifacts": RUN,
    "workflow download": f"{RUN} built",
    "workflow summary": RUN,
    "workflow register": "ci.yml",
    "workflow registered": "",
    "workflow unregister": "nightly",
    "workflow trigger": "push",
    "p2p workflow submit": "ci.yml",
    "p2p workflow assign": "",
    "p2p workflow status": f"{RUN}{CODES}",
    "p2p workflow list": "",
    "p2p workflow update": f"{RUN}{CODES} cancelled",
    "p2p peer add": "mars",
    "p2p peer list": "",
    "p2p stats": "",
}
EXECUTION_COMMANDS = {
    "workflow list": "",
    "workflow status": EX,
    "workflow watch": EX,
    "workflow logs": EX,
    "workflow explain": EX,
    "workflow cancel": EX,
    "workflow rerun": EX,
    "workflow answer": f"{EX} approve{CODES} ok=true",
    "workflow signal": f"{EX} go",
    "workflow pause": EX,
    "workflow resume": EX,
    "workflow retry": EX,
    "workflow skip": f"{EX} fetch",
    "workflow timeline": EX,
    "workflow metrics": EX,
}
STEP_TIMING = {"step": "fetch", "queue_wait_s": 1.0, "duration_s": 2.0, "items": 1, "retries": 0}
METRICS = {
    **dict.fromkeys(("wall_s", "work_s", "queue_wait_s", "queue_wait_max_s", "critical_path_s"), 1.0),
    "parallel_efficiency": None,
    "steps": 2,
    "lost": 0,
    "retries": 0,
    "critical_path": [STEP_TIMING, STEP_TIMING],
    "by_step": [
        {
            **STEP_TIMING,
            **dict.fromkeys(("duration_p50_s", "duration_max_s", "queue_wait_p50_s", "queue_wait_max_s"), 1.0),
        }
    ],
}
FILE_COMMANDS = {
    "workflow run": "ci.yml",
    "workflow plan": "ci.yml",
    "workflow tags": "",
    "policy check": "ci.yml",
    "act": "push --list",
}
COTERIE_COMMANDS = frozenset(
    {
        "secret share",
        "variable share",
        "environment share",
        "oidc",
        "image set",
        "image list",
        "image remove",
        "workflow link",
        "workflow shell",
        "voters list",
        "voters set",
        "voters reset",
        "state list",
        "state download",
        "state upload",
        "state remove",
        "peer add",
        "peer upgrade",
        "p2p peer upgrade",
        "exec",
        "output",
    }
)
"""Commands that need a real coterie. They print only through functions that the other commands cover."""
LOCAL_COMMANDS = frozenset(
    (
        *("backup", "restore", "completion", "config", "doctor", "init", "join", "up", "down", "workflow schema"),
        *(
            "github app",
            "restart",
            "service allow-sandbox",
            "service install",
            "service status",
            "service uninstall",
            "blob get",
            "blob put",
            "blob remove",
            "peer renew",
        ),
        *("p2p peer remove", "p2p-workflow status", "p2p-workflow submit", "p2p-workflow next"),
        *("p2p-workflow complete", "p2p-workflow check-tags", "p2p-workflow clock"),
        *("github p2p-discover once", "github p2p-discover monitor", "github autoscaler"),
        *("github discover", "github runners", "mcp", "mcp start", "state save"),  # covered by their own tests
        *("bootstrap history", "bootstrap run", "testnet up", "testnet down", "testnet run", "testnet status"),
    )
)
FILE = f"""
name: {json.dumps(CODES + "ci")}
on: push
jobs:
  it:
    name: {json.dumps(CODES + "job")}
    runs-on: any
    steps:
      - name: {json.dumps(CODES + "step")}
        run: {json.dumps("echo '::error title=" + CODES + "::" + CODES + "'")}
      - run: {json.dumps("echo '" + CODES + "' | tee $GITHUB_STEP_SUMMARY")}
  other:
    needs: it
    if: false
    name: {json.dumps(CODES + "other")}
    runs-on: any
    steps: [{{run: "exit 1"}}]
"""


def iter_commands(group: click.Group, prefix: str = "") -> Iterator[str]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group) and command.invoke_without_command:
            yield prefix + name
        if isinstance(command, click.Group) and command.list_commands(context):
            yield from iter_commands(command, f"{prefix}{name} ")
        else:
            yield prefix + name


def make_zip(name: str) -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w") as archive:
        archive.writestr(name, "x")
    return data.getvalue()


def inject_codes(document: Any, key: str = "") -> Any:
    """Return a copy of a document with control sequences appended to every string."""
    if isinstance(document, str):
        return document if key in ENUM_KEYS or TIME.fullmatch(document) else document + CODES
    if isinstance(document, dict):
        open_ended = key in ("outputs", "inputs", "refused")
        return {
            name + CODES * open_ended: inject_codes(value, "" if open_ended else name)
            for name, value in document.items()
        }
    return [inject_codes(item, key) for item in document] if isinstance(document, list) else document


@pytest.fixture
def terminal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a color terminal, and inject control sequences into every string in the daemon's responses."""
    document, events, exchange = connection._read_document, connection._iter_server_sent_events, connection._exchange

    def send_request(channel: Any, method: str, target: str, *rest: Any) -> Any:
        return exchange(
            channel, method, target.replace(quote(CODES, safe=""), "").replace(quote_plus(CODES), ""), *rest
        )

    monkeypatch.setattr(connection, "_exchange", send_request)
    monkeypatch.setattr(connection, "_read_document", lambda response: inject_codes(document(response)))
    monkeypatch.setattr(
        connection,
        "_iter_server_sent_events",
        lambda *args: ((name, inject_codes(data)) for name, data in events(*args)),
    )
    monkeypatch.delenv("NO_COLOR", raising=False)
    monkeypatch.setenv("CLICOLOR_FORCE", "1")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("TERM", "dumb")  # disables the live view, which has its own test
    monkeypatch.chdir(tmp_path)
    (tmp_path / "ci.yml").write_text(FILE)
    (tmp_path / "value").write_text("x")


def assert_no_codes(result: CliResult) -> None:
    assert result.code in (0, 1), result.err  # 1: the run failed
    assert CONTROL_SEQUENCES.findall(result.out + result.err) == [], ascii(result.out + result.err)


def test_every_command_is_covered() -> None:
    assert {*DAEMON_COMMANDS, *EXECUTION_COMMANDS, *FILE_COMMANDS, *LOCAL_COMMANDS} == set(
        iter_commands(coterie)
    ) - COTERIE_COMMANDS


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize("command", DAEMON_COMMANDS)
def test_daemon_responses_cannot_control_the_terminal(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    daemon = FakeDaemon()
    annotation = Annotation("warning", "too long", "title", "src/a.py", 7, None, None, None)
    failed = StepView(1, "Test", "failure", "failure", T0, T1, "exit code 1", (annotation,), "# Summary\n")
    jobs = (
        make_job_view("build", "failure", reason="exit code 1", outputs={"a": "b"}),
        make_job_view("lint", "skipped", reason="if"),
    )
    daemon.run_views = {RUN: make_run_view(RUN, "failure", jobs)}
    daemon.job_steps = (JobStepsView("build", (failed,), ""), JobStepsView("lint", (), "no peer has it"))
    daemon.job_logs = {name: f"{T0} {CODES}\n{T0} ##[error]{CODES}\n".encode() for name in ("build", "lint")}
    daemon.artifact_contents = {"built": make_zip("a")}
    daemon.former_member_views = (FormerMemberView(PEER, "laptop", OTHER, T0, "stolen"),)
    daemon.problems = ("an event is missing",)
    daemon.environments.set(EnvironmentView("prod", "", ("main",), (), (PEER,)))
    daemon.secrets.entries = daemon.variables.entries = {("prod", "TOKEN"): "x", ("", "REGION"): "y"}
    tasks = FakeTasks()
    tasks.tasks[RUNNING] = replace(RESIZE, task=RUNNING, status="running", worker=PEER, worker_name="here")
    served_job = ServedJob(T0, RUN, "build", 1, (PEER,), "CI", "push", "github.com/a/b", "refs/x", ("TOKEN",))
    monkeypatch.setattr(JobAuditLog, "list_recent", lambda *_: (served_job,))
    audit_log = JobAuditLog(tmp_path / "jobs", lambda: 0)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    dashboard = Dashboard("127.0.0.1:0", enabled=False)
    serving = serve_fake_daemon(
        daemon,
        tmp_path,
        FakeTriggers(),
        audit_log=audit_log,
        tasks=tasks,
        dashboard=dashboard,
        notifier=FakeNotifier(),
        membership=FakeMembership(),
        disk=FakeDisk(),
    )
    with open_cli(serving, capsys, monkeypatch) as cli:
        assert_no_codes(cli(*command.split(), *DAEMON_COMMANDS[command].split()))


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize("command", EXECUTION_COMMANDS)
def test_execution_responses_cannot_control_the_terminal(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    api = FakeExecutionApi()
    input_request = {"step": "approve", "form": FORM, "deadline_at": None}
    api.executions[EX] = make_execution_document(
        "failed", reason="no such table", asks=[input_request], outputs={"a": "b"}, inputs={"c": 1}
    )
    api.steps = [
        make_step_document("fetch", 0),
        make_step_document("process", 1, "failed", reason="no such table", needs=["fetch"]),
    ]
    api.explanations = [{"step": "fetch", "state": "failed", "attempt": 1, "why": "it failed", "history": []}]
    api.metrics = METRICS
    api.logs = {"fetch": f"{T0} {CODES}\n".encode(), "process": b""}
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    with open_cli(serve_fake_execution_api(api, tmp_path), capsys, monkeypatch) as cli:
        assert_no_codes(cli(*command.split(), *EXECUTION_COMMANDS[command].split()))


@pytest.mark.usefixtures("terminal")
@pytest.mark.parametrize("command", [*FILE_COMMANDS, "workflow run --dry-run", "act --dryrun", "act"])
def test_workflow_names_cannot_control_the_terminal(
    command: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / ".github" / "workflows").mkdir(parents=True)
    (tmp_path / ".github" / "workflows" / "ci.yml").write_text(FILE)
    arguments = FILE_COMMANDS.get(command, "ci.yml" if "run" in command.split() else "push")
    assert_no_codes(run_command(capsys, *command.split(), *arguments.split()))


def test_json_escapes_what_could_control_the_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    document = {"name": "\x1b[2J \x9b2J \x7f \u202e \u061c ü"}
    print_json(document)
    printed = capsys.readouterr().out
    assert printed.removesuffix("\n").isprintable()
    assert json.loads(printed) == document


@pytest.mark.usefixtures("terminal")
def test_markdown_entities_cannot_reorder_the_line(capsys: pytest.CaptureFixture[str]) -> None:
    print_markdown("a&#x202e;b&rlm;c\u2067d")
    assert "abcd" in capsys.readouterr().out


def test_right_to_left_text_and_emoji_stay_intact(capsys: pytest.CaptureFixture[str]) -> None:
    text = "\u05e9\u05dc\u05d5\u05dd \u0645\u06cc\u200c\u0631\u0648\u0645 \U0001f469\u200d\U0001f4bb \u2764\ufe0f"
    print_text(f"\u061c\u200e\u200f\u202a\u202b\u202c\u202d\u202e{text}\u2066\u2067\u2068\u2069")
    assert capsys.readouterr().out == f"{text}\n"


def test_form_prompts_cannot_control_the_terminal(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO("yes\n\n\n\n"))
    note = {"title": "note", "type": "string", "default": "fine"}
    answer = prompt_form(inject_codes({**FORM, "properties": {**FORM["properties"], "note": note}}), "approve")
    assert answer == {"ok": True, "count": 2, "note": f"fine{CODES}"}
    captured = capsys.readouterr()
    assert "  note5n (text) [fine5n]: " in captured.err
    assert CONTROL_SEQUENCES.findall(captured.out + captured.err) == []


def test_a_question_cannot_control_the_terminal(capsys, monkeypatch) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO("y\n"))
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    confirm(f"Run {CODES}?", yes=False)
    assert CONTROL_SEQUENCES.findall(capsys.readouterr().err) == []
