"""Tests for the commands, against a real control socket backed by a fake daemon."""

import json
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from coterie.source.project import identify_project
from coterie_protocols.workflow.run_metadata import RunMetadata
from support.cli_runner import Cli
from support.fake_daemon import OTHER, PEER, RUN, RUN_2, FakeDaemon, make_job_view, make_run_view

WORKFLOW = "on: [push, workflow_dispatch]\njobs:\n  build:\n    runs-on: ubuntu-latest\n    steps:\n      - run: make\n"
CHECKOUT = WORKFLOW.replace("- run: make", "- uses: actions/checkout@v4")
CYCLE = (
    "on: push\njobs:\n  a: {needs: b, runs-on: x, steps: [{run: y}]}\n  b: {needs: a, runs-on: x, steps: [{run: y}]}\n"
)


@pytest.fixture
def workflow(tmp_path: Path) -> Path:
    path = tmp_path / "tree" / "ci.yml"
    path.parent.mkdir()
    path.write_text(WORKFLOW)
    return path


@pytest.mark.parametrize(
    ("command", "schema"),
    [
        ("status", "status"),
        ("peer list", "members"),
        ("clock", "clock"),
        ("invite --uses 2 --valid 1h30m", "invite"),
        ("store verify", "verify"),
        ("workflow list", "runs"),
        ("workflow status abc", "run"),
        ("workflow cancel abc", "run"),
        ("workflow watch abc", "run"),
        ("workflow logs abc build", "log"),
    ],
)
def test_json_output_is_a_single_document_on_stdout(cli: Cli, command: str, schema: str) -> None:
    result = cli(*command.split(), "--json")
    assert (result.code, result.err) == (0, "")
    assert result.json()["schema"] == f"coterie.{schema}/1"


def test_status_shows_a_summary(cli: Cli) -> None:
    result = cli("status")
    assert result.code == 0
    assert "alpha is up: 1 of 1 other machines connected, 1 of 2 slots free" in result.out
    assert PEER in result.out
    assert "1,204 events" in result.out
    assert "up 1 h 2 min" in result.out
    assert "\x1b" not in result.out


@pytest.mark.slow
def test_last_refers_to_a_newer_local_run(cli: Cli, workflow: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(workflow.parent / "state"))
    assert cli("cancel", "last").out == f"{RUN}\n"
    workflow.write_text(WORKFLOW.replace("make", "exit 3"))
    assert cli("run", str(workflow), "-q").code == 1
    rejected = cli("rerun", "last", "--failed")
    assert (rejected.code, "is a local run" in rejected.err) == (2, True)


def test_peer_list_prints_a_table(cli: Cli) -> None:
    lines = cli("peer", "list").out.splitlines()
    assert lines[0].split()[:4] == ["NAME", "PEER", "ID", "STATE"]
    assert lines[2].split()[:3] == ["beta", f"…{OTHER[-8:]}", "online"]
    assert lines[3:] == ["an invitation for 1 machine admitted 2 during a network partition: alpha, beta"]


def test_invite_prints_only_the_token_on_stdout(cli: Cli, fake_daemon: FakeDaemon) -> None:
    result = cli("invite", "--role", "work", "--label", "gpu", "--valid", "1h30m")
    assert result.out == "coterie-token\n"
    assert "coterie join" in result.err
    assert fake_daemon.invitations == [(("work",), ("gpu",), 1, 5400.0)]
    assert cli("invite", "--long").out == "coterie-token\n"  # the fake daemon has only one token format


@pytest.mark.parametrize(
    ("arguments", "code", "words"),
    [
        (["statsu"], 2, "did you mean 'status'?"),
        (["workflow"], 2, ""),
        (["workflow", "list", "--limit", "0"], 2, "--limit"),
        (["status", "--nope"], 2, "--nope"),
        (["invite", "--valid", "soon"], 2, "invalid duration"),
        (["invite", "--valid", "9999d"], 2, "between one second and one year"),
        (["invite", "--uses", "9999999"], 2, "--uses"),
        (["workflow", "status", "zz"], 5, "no run begins with 'zz'"),
        (["workflow", "status", "abc"], 5, f"{RUN}, {RUN_2}"),
        (["workflow", "logs", RUN, "nope"], 5, "has no job 'nope'"),
        (["workflow", "logs", RUN, "--attempt", "2"], 2, "needs a JOB"),
        (["workflow", "plan", "/nowhere.yml"], 2, "cannot read /nowhere.yml"),
        (["workflow", "submit", "/nowhere.yml"], 2, "cannot read /nowhere.yml"),
        (["--socket", "/nowhere.sock", "status"], 69, "no daemon is listening on /nowhere.sock"),
        (["status", "--socket", "/nowhere.sock"], 69, "no daemon is listening on /nowhere.sock"),
        (["testnet", "status", "--dir", "/nowhere"], 5, "no testnet in /nowhere"),
        (["testnet", "down", "--dir", "/nowhere"], 5, "no testnet in /nowhere"),
        (["join", "rubbish", "--data-dir", "/nowhere/data"], 2, "invitation"),
    ],
)
def test_error_exit_codes(cli: Cli, fake_daemon: FakeDaemon, arguments: list[str], code: int, words: str) -> None:
    fake_daemon.run_views[RUN_2] = make_run_view(RUN_2)
    plain = cli(*arguments)
    assert (plain.code, plain.out) == (code, "")
    assert plain.err.startswith("error: ") or not words
    assert words in plain.err
    assert "Traceback" not in plain.err


@pytest.mark.parametrize(
    ("arguments", "code", "exit_code"),
    [
        (["workflow", "status", "zz"], "not-found", 5),
        (["--socket", "/nowhere.sock", "status"], "no-daemon", 69),
        (["workflow", "list", "--limit", "x"], "usage", 2),
    ],
)
def test_errors_are_json_with_the_json_option(cli: Cli, arguments: list[str], code: str, exit_code: int) -> None:
    result = cli(*arguments, "--json")
    error = json.loads(result.err)
    assert error["schema"] == "coterie.error/1"
    assert (error["error"]["code"], error["error"]["exit_code"], result.code) == (code, exit_code, exit_code)
    assert error["error"]["message"]
    assert result.out == ""


def test_permission_error_exits_with_4(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.admin = False
    result = cli("invite")
    assert result.code == 4
    assert result.err == "error: only an admin can invite\nhint: ask an admin\n"


def test_internal_daemon_error_exits_with_70(
    cli: Cli, fake_daemon: FakeDaemon, caplog: pytest.LogCaptureFixture
) -> None:
    from structlog.testing import capture_logs

    fake_daemon.broken = True
    with capture_logs():
        assert cli("status").code == 70


def test_corrupt_store_exits_with_1(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.problems = ("event 7: bad signature",)
    result = cli("store", "verify")
    assert result.code == 1
    assert "event 7: bad signature" in result.out


def test_plan_needs_no_daemon(cli: Cli, workflow: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COTERIE_SOCKET", "/nowhere.sock")
    assert cli("workflow", "plan", str(workflow), "--json").json()["stages"] == [["build"]]
    output = cli("workflow", "plan", str(workflow)).out
    assert "1 job in 1 stage" in output
    assert "ubuntu-latest" in output


def test_invalid_workflow_exits_with_65_and_lists_every_problem(cli: Cli, workflow: Path) -> None:
    workflow.write_text(CYCLE)
    for command in ("plan", "submit"):
        plain = cli("workflow", command, str(workflow))
        assert plain.code == 65
        assert f"error: {workflow}:3:" in plain.err
        error = json.loads(cli("workflow", command, str(workflow), "--json").err)["error"]
        assert error["code"] == "invalid-workflow"
        assert {(problem["line"], problem["column"]) for problem in error["problems"]} >= {(3, 14), (4, 14)}


def test_submit_sends_the_given_options(cli: Cli, fake_daemon: FakeDaemon, workflow: Path, tmp_path: Path) -> None:
    payload = tmp_path / "payload.json"
    payload.write_text('{"number": 7}')
    result = cli(
        "workflow", "submit", str(workflow), "--event", "push", "--payload", str(payload), "--priority", "critical",
        "--placement", "run", "--retries", "2", "--care", "careful",
    )  # fmt: skip
    assert (result.code, result.out) == (0, f"{RUN}\n")
    sent = fake_daemon.submitted[0]
    assert (sent.file, sent.text, sent.event, sent.payload) == ("ci.yml", WORKFLOW, "push", {"number": 7})
    assert (sent.priority, sent.placement, sent.retries, sent.care) == (1.0, "run", 2, "careful")
    assert fake_daemon.sources == []


def test_submit_sends_the_source_tree_only_for_a_checkout(cli: Cli, fake_daemon: FakeDaemon, workflow: Path) -> None:
    workflow.write_text(CHECKOUT)
    assert cli("workflow", "submit", str(workflow), "--no-source", "--json").json()["run"] == RUN
    assert fake_daemon.sources == []
    assert cli("workflow", "submit", str(workflow), "--json").json()["run"] == RUN
    assert b"ci.yml" in fake_daemon.sources[0]


def test_submit_selects_the_workflows_in_a_directory_by_event(
    cli: Cli, fake_daemon: FakeDaemon, workflow: Path
) -> None:
    (workflow.parent / "broken.yml").write_text("on: push\njobs: 1\n")
    (workflow.parent / "hourly.yml").write_text(WORKFLOW.replace("push", "workflow_call"))
    result = cli("workflow", "submit", str(workflow.parent))
    assert (result.code, result.out) == (65, f"{RUN}\n")
    assert [(sent.file, sent.event) for sent in fake_daemon.submitted] == [("ci.yml", "push")]
    assert "hourly.yml: it is not triggered by push" in result.err


def test_submit_warns_of_a_workflow_that_is_tagged_for_github(
    cli: Cli, fake_daemon: FakeDaemon, workflow: Path
) -> None:
    workflow.write_text(f"# P2P: unit-test, p2p-eligible\n{WORKFLOW}")
    result = cli("workflow", "submit", str(workflow))
    assert f"warning: {workflow}:1: the tag `unit-test` marks it as GitHub-only" in result.err
    assert "p2p-eligible" not in result.err
    assert (result.code, len(fake_daemon.submitted)) == (0, 1)


def test_submit_includes_git_metadata(cli: Cli, fake_daemon: FakeDaemon, workflow: Path) -> None:
    def git(*arguments: str) -> str:
        process = subprocess.run(["git", *arguments], cwd=workflow.parent, capture_output=True, text=True, check=True)
        return process.stdout.strip()

    git("init", "-q", "-b", "trunk")
    git("config", "user.name", "Ada")
    git("config", "user.email", "ada@example.org")
    git("remote", "add", "origin", "git@example.org:office/tools.git")
    git("add", ".")
    git("commit", "-qm", "first")
    cli("workflow", "submit", str(workflow))
    assert fake_daemon.submitted[0].git == RunMetadata(
        sha=git("rev-parse", "HEAD"),
        ref="refs/heads/trunk",
        ref_name="trunk",
        ref_type="branch",
        repository="office/tools",
        origin="example.org/office/tools",
        server_url="https://example.org",
        actor="Ada",
        title="first",
        project=identify_project(workflow.parent).encode(),
    )


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["--input", "novalue"], "NAME=VALUE"),
        (["--input", "a=b"], "a"),
        (["--event", "release"], "is not triggered by release"),
        (["--payload", "/nowhere.json"], "cannot read"),
        (["--priority", "-3"], "--priority"),
    ],
)
def test_submit_rejects_invalid_options(
    cli: Cli, fake_daemon: FakeDaemon, workflow: Path, arguments: list[str], words: str
) -> None:
    result = cli("workflow", "submit", str(workflow), *arguments)
    assert result.code == 2
    assert words in result.err
    assert fake_daemon.submitted == []


def test_status_lists_the_jobs_of_a_run(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = make_run_view(
        status="failure",
        jobs=(make_job_view("build", peer=OTHER, attempt=2), make_job_view("test", "failure", reason="exit code 3")),
    )
    lines = cli("workflow", "status", "abc").out.splitlines()
    assert lines[0].startswith("✗ failure  ci.yml")
    assert lines[5].split() == ["build", "✓", "success", "beta", "2", "3.2", "s"]
    assert lines[6].endswith("exit code 3")


def test_watch_exits_with_the_result_of_the_run(cli: Cli, fake_daemon: FakeDaemon) -> None:
    assert cli("workflow", "watch", "abc").code == 0
    fake_daemon.run_views[RUN] = make_run_view(
        status="failure", jobs=(make_job_view("build", "failure", reason="exit code 3"),)
    )
    result = cli("workflow", "watch", "abc")
    assert result.code == 1
    assert result.out.splitlines() == [
        "build: failure on alpha after 3.2 s: exit code 3",
        f"{RUN}: failure after 3.2 s",
    ]
    assert "coterie logs" in result.err


@pytest.mark.parametrize("command", ["status", "watch", "explain"])
def test_cancel_of_a_run_that_succeeded_is_shown(cli: Cli, fake_daemon: FakeDaemon, command: str) -> None:
    run = make_run_view()
    fake_daemon.run_views[RUN] = replace(run, cancelled_by=run.submitter, cancelled_at=run.submitted_at)
    result = cli("workflow", command, "abc")
    assert result.code == 0
    assert "cancelled by alpha " in result.out + result.err


def test_submit_with_watch_prints_one_json_document(cli: Cli, fake_daemon: FakeDaemon, workflow: Path) -> None:
    result = cli("workflow", "submit", str(workflow), "--watch", "--json")
    assert (result.code, result.json()["status"]) == (0, "success")
    fake_daemon.run_views[RUN] = make_run_view(status="cancelled")
    assert cli("workflow", "submit", str(workflow), "--watch", "--json").code == 1


def test_logs_of_one_job_and_of_all(cli: Cli, fake_daemon: FakeDaemon) -> None:
    stamp = "2026-11-21T12:00:01.000Z"
    fake_daemon.run_views[RUN] = make_run_view(
        jobs=(make_job_view("build"), make_job_view("test (3.12)"), make_job_view("never", "skipped", attempt=0))
    )
    fake_daemon.job_logs["test (3.12)"] = f"{stamp} ##[group]Run x\n{stamp} ##[endgroup]\n{stamp} ##[error]no".encode()
    assert cli("workflow", "logs", "abc", "bui").out == "hello\n"
    assert cli("workflow", "logs", "abc", "build", "-t").out == f"{stamp} hello\n"
    assert cli("workflow", "logs", "abc").out.splitlines() == [
        "build       | hello",
        "test (3.12) | ▸ Run x",
        "test (3.12) | error: no",
    ]
    records = [json.loads(line) for line in cli("workflow", "logs", "abc", "--json").out.splitlines()]
    assert [(record["job"], record["line"], record["time"]) for record in records][:2] == [
        ("build", "hello", stamp),
        ("test (3.12)", "##[group]Run x", stamp),
    ]


def test_logs_of_all_jobs_are_followed_to_their_end(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.run_views[RUN] = make_run_view(
        jobs=(make_job_view("build"), make_job_view("test"), make_job_view("never", "skipped", attempt=0))
    )
    fake_daemon.job_logs["test"] = b"2026-11-21T12:00:01.000Z one\n2026-11-21T12:00:02.000Z two\n"
    fake_daemon.log_finished = True
    assert sorted(cli("workflow", "logs", "abc", "-f").lines) == ["build | hello", "test  | one", "test  | two"]


@pytest.mark.slow
def test_doctor_works_with_a_daemon_and_without(cli: Cli, tmp_path: Path) -> None:
    for arguments in ((), ("--socket", str(tmp_path / "none.sock"))):
        result = cli("doctor", "--data-dir", str(tmp_path / "data"), "--json", *arguments)
        checks = {check["name"]: check for check in result.json()["checks"]}
        assert result.code == 0
        assert checks["libp2p"]["level"] == "ok"
        assert checks["daemon"]["level"] == ("warn" if arguments else "ok")
        assert checks["data directory"]["level"] == "ok"
        assert ("time" in checks) == (not arguments)
        assert all(check["fix"] for check in checks.values() if check["level"] != "ok")


def test_doctor_fails_on_a_key_that_others_can_read(cli: Cli, tmp_path: Path) -> None:
    data = tmp_path / "data"
    data.mkdir(mode=0o700)
    (data / "identity.key").write_bytes(b"secret")
    (data / "identity.key").chmod(0o644)
    result = cli("doctor", "--data-dir", str(data))
    assert result.code == 1
    assert f"chmod 600 {data / 'identity.key'}" in result.out


def test_init_creates_a_coterie_only_once(cli: Cli, tmp_path: Path) -> None:
    document = cli("init", "--data-dir", str(tmp_path / "data"), "--name", "office", "--json").json()
    assert (document["schema"], document["coterie_name"]) == ("coterie.founding/1", "office")
    assert "admin" in document["roles"]
    again = cli("init", "--data-dir", str(tmp_path / "data"))
    assert (again.code, again.out) == (2, "")
    assert "already belongs to a coterie" in again.err


def test_clock_heads_are_aligned(cli: Cli, fake_daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch) -> None:
    view = replace(fake_daemon.get_clock(), heads=("bafyhead1", "bafyhead2"))
    monkeypatch.setattr(fake_daemon, "get_clock", lambda: view)
    lines = cli("clock").lines
    first, second = (line for line in lines if "bafyhead1" in line or "bafyhead2" in line)
    assert first.index("bafyhead1") == second.index("bafyhead2")
