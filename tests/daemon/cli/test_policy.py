"""`coterie policy`, and what `doctor` says of the setting."""

from collections.abc import Generator
from datetime import UTC, datetime
from pathlib import Path

import pytest

from coterie.cli.admin.doctor_checks import check_policy
from coterie.cluster.audit_log import JobAuditLog, ServedJob
from coterie.settings.policy_setting import PolicyConfig
from support.cli_runner import Cli, open_cli, run_command
from support.fake_daemon import OTHER, PEER, FakeDaemon, serve_fake_daemon

FLOW = """on: [push, workflow_dispatch]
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
def flow(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("COTERIE_SOCKET", str(tmp_path / "none"))
    (tmp_path / "ci.yml").write_text(FLOW)
    return tmp_path / "ci.yml"


def _settings(folder: Path, policy: str) -> str:
    (folder / "settings.yaml").write_text(f"name: here\npolicy: {policy}\n")
    return str(folder / "settings.yaml")


@pytest.mark.parametrize(
    ("policy", "options", "code", "lines"),
    [
        ("{}", (), 0, ["✓ test: allowed", "✓ deploy: allowed"]),
        (
            "{actions: [actions/*]}",
            (),
            1,
            ["✓ test: allowed", "✗ deploy: the action acme/deploy@v1 is not among `actions`"],
        ),
        ("{labels: [GPU]}", (), 1, ["✓ test: allowed", "✗ deploy: it asks for none of `labels`: gpu"]),
        ("{submitters: [here], events: [push]}", (), 0, ["✓ test: allowed", "✓ deploy: allowed"]),
        ("{refs: [refs/heads/main]}", ("--ref", "main"), 0, ["✓ test: allowed", "✓ deploy: allowed"]),
        ("{repositories: [github.com/a/*]}", ("--repository", "git@github.com:A/B.git"), 0, ["✓ test: allowed"]),
        (
            "{events: [workflow_dispatch]}",
            ("--event", "workflow_dispatch", "--submitter", "bob"),
            0,
            ["✓ test: allowed"],
        ),
        ("{tags: [web-scraping]}", (), 1, ["✓ test: allowed", "✗ deploy: it has none of `tags`: web-scraping"]),
        ("{submitters: [here]}", ("--submitter", "bob"), 1, ["✗ test: its submitter is not among `submitters`"]),
    ],
)
def test_check_says_what_is_allowed_here_and_why_not(
    flow: Path,
    capsys: pytest.CaptureFixture[str],
    policy: str,
    options: tuple[str, ...],
    code: int,
    lines: list[str],
) -> None:
    config = _settings(flow.parent, policy)
    result = run_command(capsys, "policy", "check", str(flow), "--config", config, *options)
    assert (result.code, result.lines[: len(lines)]) == (code, lines), result.err


@pytest.mark.parametrize(
    ("allow", "told"),
    [("[]", "left alone: `allow` does not name it"), ("[a/b]", "left alone"), ("[A/*@next]", "registered here")],
)
def test_check_says_whether_a_tagged_file_is_registered_where_it_is_found(
    flow: Path, capsys: pytest.CaptureFixture[str], allow: str, told: str
) -> None:
    flow.write_text(f"# P2P: p2p-eligible\n{FLOW}")
    options = ("--repository", "github.com/a/b", "--ref", "next", "--config")
    shown = run_command(capsys, "policy", "check", str(flow), *options, _settings(flow.parent, f"{{allow: {allow}}}"))
    assert f"at github.com/a/b@next, it is {told}" in shown.lines[-1]


@pytest.fixture
def cli(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Generator[Cli]:
    jobs = JobAuditLog(tmp_path / "jobs", lambda: 1_763_722_800_000)
    monkeypatch.setattr(JobAuditLog, "list_recent", lambda _, since, __: (JOB,) if JOB.at >= since else ())
    with open_cli(serve_fake_daemon(FakeDaemon(), tmp_path, audit_log=jobs), capsys, monkeypatch) as call:
        yield call


def test_log_shows_whose_jobs_ran_here_and_how_far_back_it_goes(cli: Cli) -> None:
    shown = cli("policy", "log")
    assert shown.lines[0].split() == ["BEGAN", "SUBMITTER", "REPOSITORY", "JOB", "RUN", "SECRETS"]
    assert "  beta for alpha  " in shown.lines[1]
    assert shown.lines[1].split()[5:] == ["github.com/a/b", "refs/x", "test", "abcdefghijkl", "TOKEN"]
    since = datetime(2025, 11, 21, 11, tzinfo=UTC).astimezone()
    assert f"jobs are noted since {since:%Y-%m-%d %H:%M:%S}; what ran before is not known" in shown.err
    assert cli("policy", "log", "--json").json()["jobs"][0]["secrets"] == ["TOKEN"]
    assert cli("policy", "log", "--since", "2026-12-01").err == "no job ran here\n"
    assert cli("policy", "log", "--since", "soon").code == 2


def test_check_knows_a_member_by_its_name_and_its_id(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "ci.yml").write_text(FLOW)
    config = _settings(tmp_path, f"{{submitters: [alpha, {OTHER}]}}")
    for submitter, code in ((PEER, 0), ("beta", 0), ("gamma", 1)):
        file = str(tmp_path / "ci.yml")
        assert cli("policy", "check", file, "--config", config, "--submitter", submitter).code == code


def test_doctor_names_submitters_that_are_no_members() -> None:
    members = [{"name": "a", "peer": "12D1"}, {"name": "b", "peer": "12D2"}, {"name": "b", "peer": "12D3"}]
    assert list(check_policy(PolicyConfig(), members)) == []
    (check,) = check_policy(PolicyConfig(submitters=("a", "12D2"), pinned=True), members)
    assert (check.level, check.value) == ("ok", "the owner set submitters, pinned")
    (check,) = check_policy(PolicyConfig(submitters=("a", "b", "c")), members)
    assert (check.level, check.value) == ("warn", "several members are called b; no member is called c")
    assert [each.level for each in check_policy(PolicyConfig(submitters=("c",)), [])] == ["ok"]
