"""Tests for `coterie policy`, and for the policy check of `doctor`."""

from collections.abc import Generator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from coterie.cli.admin.doctor_checks import check_policy
from coterie.cluster.audit_log import JobAuditLog, ServedJob, ShellAccess
from coterie.settings.policy_setting import PolicyConfig
from support.cli_runner import Cli, open_cli, run_command
from support.fake_daemon import OTHER, PEER, FakeDaemon, serve_fake_daemon

WORKFLOW = """on: [push, workflow_dispatch]
jobs:
  test: {name: test (web-scraping), runs-on: [self-hosted, gpu], steps: [{uses: actions/checkout@v4}]}
  deploy: {needs: test, runs-on: ubuntu-latest, steps: [{uses: acme/deploy@v1}]}
"""
JOB = ServedJob(
    "2026-11-21T12:00:00.000Z",
    "abcdefghijklmnopqrstuvwxyz",
    "test",
    1,
    (OTHER, PEER),
    "CI",
    "push",
    "github.com/a/b",
    "refs/x",
    ("TOKEN",),
)


@pytest.fixture
def workflow_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    return tmp_path / "ci.yml"


def _write_settings(directory: Path, policy: str) -> str:
    (directory / "settings.yaml").write_text(f"name: here\npolicy: {policy}\n")
    return str(directory / "settings.yaml")


@pytest.mark.parametrize(
    ("policy", "options", "code", "lines"),
    [
        ("{}", (), 0, ["✓ test: allowed", "✓ deploy: allowed"]),
        (
            "{actions: [actions/*]}",
            (),
            1,
            ["✓ test: allowed", "✗ deploy: the action acme/deploy@v1 is not allowed by `actions`"],
        ),
        ("{labels: [GPU]}", (), 1, ["✓ test: allowed", "✗ deploy: it requests none of the allowed `labels`: gpu"]),
        ("{submitters: [here], events: [push]}", (), 0, ["✓ test: allowed", "✓ deploy: allowed"]),
        ("{refs: [refs/heads/main]}", ("--ref", "main"), 0, ["✓ test: allowed", "✓ deploy: allowed"]),
        ("{repositories: [github.com/a/*]}", ("--repository", "git@github.com:A/B.git"), 0, ["✓ test: allowed"]),
        (
            "{events: [workflow_dispatch]}",
            ("--event", "workflow_dispatch", "--submitter", "bob"),
            0,
            ["✓ test: allowed"],
        ),
        (
            "{tags: [web-scraping]}",
            (),
            1,
            ["✓ test: allowed", "✗ deploy: it has none of the allowed `tags`: web-scraping"],
        ),
        ("{submitters: [here]}", ("--submitter", "bob"), 1, ["✗ test: its submitter is not allowed by `submitters`"]),
    ],
)
def test_check_explains_which_jobs_are_allowed(
    workflow_file: Path,
    capsys: pytest.CaptureFixture[str],
    policy: str,
    options: tuple[str, ...],
    code: int,
    lines: list[str],
) -> None:
    config = _write_settings(workflow_file.parent, policy)
    result = run_command(capsys, "policy", "check", str(workflow_file), "--config", config, *options)
    assert (result.code, result.lines[: len(lines)]) == (code, lines), result.err


@pytest.mark.parametrize(
    ("allow", "message"),
    [("[]", "ignored, because `allow` does not list it"), ("[a/b]", "ignored"), ("[A/*@next]", "registered")],
)
def test_check_shows_whether_a_tagged_file_would_be_registered(
    workflow_file: Path, capsys: pytest.CaptureFixture[str], allow: str, message: str
) -> None:
    workflow_file.write_text(f"# P2P: p2p-eligible\n{WORKFLOW}")
    options = ("--repository", "github.com/a/b", "--ref", "next", "--config")
    result = run_command(
        capsys,
        "policy",
        "check",
        str(workflow_file),
        *options,
        _write_settings(workflow_file.parent, f"{{allow: {allow}}}"),
    )
    assert f"at github.com/a/b@next, it will be {message}" in result.lines[-1]


@pytest.fixture
def cli(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Generator[Cli]:
    jobs = JobAuditLog(tmp_path / "jobs", lambda: 1_763_722_800_000)
    monkeypatch.setattr(JobAuditLog, "list_recent", lambda _, since, __: (JOB,) if JOB.at >= since else ())
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, audit_log=jobs), capsys, monkeypatch) as call:
        yield call


def test_log_shows_submitters_and_the_start_of_the_audit_log(cli: Cli) -> None:
    result = cli("policy", "log")
    assert result.lines[0].split() == ["STARTED", "SUBMITTER", "REPOSITORY", "JOB", "RUN", "SECRETS"]
    assert "  beta for alpha  " in result.lines[1]
    assert result.lines[1].split()[5:] == ["github.com/a/b", "refs/x", "test", "abcdefghijkl", "TOKEN"]
    since = datetime(2025, 11, 21, 11, tzinfo=UTC).astimezone()
    assert f"the audit log starts at {since:%Y-%m-%d %H:%M:%S}; earlier jobs are not recorded" in result.err
    assert cli("policy", "log", "--json").json()["jobs"][0]["secrets"] == ["TOKEN"]
    assert cli("policy", "log", "--since", "2026-12-01").err == "no jobs have run on this machine\n"
    assert cli("policy", "log", "--since", "soon").code == 2


def test_log_escapes_what_a_terminal_would_hide(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    shell = ShellAccess(JOB.at, JOB.run, "test", PEER, "command: sh -c 'ls \x1b];env;\x07\nid'")
    monkeypatch.setattr(JobAuditLog, "list_shells", lambda *_: (shell,))
    assert r"'ls \u001b];env;\u0007\nid'" in cli("policy", "log").lines[-1]


def test_check_accepts_a_member_name_or_id(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    config = _write_settings(tmp_path, f"{{submitters: [alpha, {OTHER}]}}")
    for submitter, code in ((PEER, 0), ("beta", 0), ("gamma", 1)):
        file = str(tmp_path / "ci.yml")
        assert cli("policy", "check", file, "--config", config, "--submitter", submitter).code == code


def test_doctor_reports_submitters_that_are_not_members() -> None:
    members = [{"name": "a", "peer": "12D1"}, {"name": "b", "peer": "12D2"}, {"name": "b", "peer": "12D3"}]
    assert list(check_policy(PolicyConfig(), members)) == []
    (check,) = check_policy(PolicyConfig(submitters=("a", "12D2"), pinned=True), members)
    assert (check.level, check.value) == ("ok", "configured: submitters, pinned")
    (check,) = check_policy(PolicyConfig(submitters=("a", "b", "c")), members)
    assert (check.level, check.value) == ("warn", "several machines are named b; no machine is named c")
    assert [finding.level for finding in check_policy(PolicyConfig(submitters=("c",)), [])] == ["ok"]
