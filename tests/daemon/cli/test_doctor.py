"""Tests for how `doctor`, `status` and `submit` report problems with the machine."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from contracts.event_factory import make_history
from coterie.cli.admin.doctor_checks import _check_settings
from coterie.cli.admin.doctor_machine import Check, check_data_dir, check_runner_programs, check_toolchains
from coterie.cluster.status_views import IsolationView
from coterie.node.network.identity_file import create_identity
from coterie.node.store.sqlite import SqliteStore
from coterie.settings.github_setting import GitHubConfig
from coterie.settings.settings import Settings
from support.cli_runner import Cli, run_command
from support.fake_daemon import FakeDaemon
from support.fake_forge.runner_program import install_fake_runner

UNSANDBOXED = IsolationView(
    "host", "nothing else", {"bwrap": "denied", "landlock": "denied"}, "not isolated", "turn it on"
)
NO_JOBS = IsolationView("none", "no job runs here", UNSANDBOXED.refused, "takes no jobs", "turn it on")
FALLBACK = IsolationView("landlock", "out of reach", {"bwrap": "denied"}, "", "turn it on")
WORKFLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: 'true'}]}}\n"


def find_lines(text: str, *words: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if all(word in line for word in words)]


@pytest.mark.parametrize("isolation", [UNSANDBOXED, NO_JOBS])
def test_status_and_submit_name_the_problem_and_the_fix(
    cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path, isolation: IsolationView
) -> None:
    fake_daemon.isolation = isolation
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    for output in (cli("status").out, cli("workflow", "submit", str(tmp_path / "ci.yml")).err):
        assert find_lines(output, isolation.problem)
        assert find_lines(output, "fix", isolation.remedy)


def test_fallback_sandbox_does_not_warn_on_submit(cli: Cli, fake_daemon: FakeDaemon, tmp_path: Path) -> None:
    fake_daemon.isolation = FALLBACK
    (tmp_path / "ci.yml").write_text(WORKFLOW)
    assert find_lines(cli("status").out, "isolation", "landlock")
    assert "turn it on" not in cli("workflow", "submit", str(tmp_path / "ci.yml")).err


@pytest.mark.slow
def test_socket_of_a_failing_daemon_is_not_reported_as_stale(cli: Cli, fake_daemon: FakeDaemon) -> None:
    fake_daemon.broken = True
    output = cli("doctor").out
    assert find_lines(output, "✗", "daemon")
    assert find_lines(output, "✓", "socket")
    assert "is stale" not in output


@pytest.mark.parametrize(("isolation", "sign"), [(UNSANDBOXED, "!"), (NO_JOBS, "✗"), (FALLBACK, "!")])
def test_doctor_checks_the_isolation_reported_by_the_daemon(
    cli: Cli, fake_daemon: FakeDaemon, isolation: IsolationView, sign: str
) -> None:
    fake_daemon.isolation = isolation
    output = cli("doctor").out
    assert find_lines(output, sign, "isolation", isolation.level)
    assert find_lines(output, "fix:", "turn it on")


def test_doctor_lists_the_toolchains_available_to_jobs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for directory in (".sdkman", ".elan", ".aws"):
        (tmp_path / directory).mkdir()
    output = check_toolchains().value
    assert f"sdkman ({tmp_path}/.sdkman), elan ({tmp_path}/.elan)" in output
    assert ".aws" not in output


def test_doctor_reports_an_unusable_app_key(tmp_path: Path) -> None:
    (config := tmp_path / "coterie.yaml").write_text(f"github: {{app_id: '55', app_key: {tmp_path}/missing.pem}}")
    check, _ = _check_settings(config)
    assert "the GitHub App cannot be used: cannot read" in check.value


def test_doctor_checks_the_runner_installation(tmp_path: Path) -> None:
    def check(directory: Path) -> Check:
        [runner_check] = check_runner_programs(Settings(github=GitHubConfig(runner_dir=directory)))
        return runner_check

    assert check(tmp_path).level == "warn"
    install_fake_runner(tmp_path / "program")
    assert "can read its credentials" in check(tmp_path / "program").value
    (tmp_path / "program" / ".credentials").unlink()
    result = check(tmp_path / "program")
    assert (result.level, result.value) == ("ok", f"{tmp_path}/program has runners for github")
    assert not list(check_runner_programs(Settings()))


@pytest.fixture
def store(tmp_path: Path) -> Path:
    (tmp_path / "data").mkdir(mode=0o700)
    path = tmp_path / "data" / "coterie.db"
    with closing(SqliteStore(path)) as events:
        events.append(make_history(100))
    return path


def check_files(data_dir: Path) -> dict[str, Check]:
    return {check.name: check for check in check_data_dir(data_dir, running=False)}


@pytest.mark.parametrize("damage", ["header", "page", "truncation", "event"])
def test_doctor_reports_a_corrupt_store_without_changing_it(store: Path, damage: str) -> None:
    data = store.read_bytes()
    assert check_files(store.parent)["store"].level == "ok"
    if damage == "event":
        with closing(sqlite3.connect(store)) as connection, connection:
            connection.execute("UPDATE event SET digest = zeroblob(32) WHERE position = 50")
    else:
        start = 0 if damage == "header" else len(data) - 4096
        store.write_bytes(data[:start] + (b"" if damage == "truncation" else b"\xa5" * 4096 + data[start + 4096 :]))
    damaged = store.read_bytes()
    check = check_files(store.parent)["store"]
    assert (check.level, "is corrupt" in check.value, "move the database aside" in check.fix) == ("fail", True, True)
    assert store.read_bytes() == damaged


def test_doctor_reads_only_part_of_a_large_store(store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coterie.node.store.inspection.QUICK_CHECK_BYTES_MAX", 4096)
    with closing(sqlite3.connect(store)) as connection, connection:
        connection.execute("UPDATE event SET digest = zeroblob(32) WHERE position = 50")
    assert "coterie store verify" in check_files(store.parent)["store"].value
    store.write_bytes(store.read_bytes()[:-4096])
    assert check_files(store.parent)["store"].level == "fail"


@pytest.mark.parametrize(
    ("file", "name"), [("engine.db", "executions"), ("founding.cbor", "coterie"), ("identity.key", "key")]
)
def test_doctor_reports_other_corrupt_files(store: Path, file: str, name: str) -> None:
    create_identity(store.with_name("identity.key"))
    store.with_name(file).write_bytes(b"garbage" * 100)
    check = check_files(store.parent)[name]
    assert (check.level, file in check.value, "backup" in check.fix) == ("fail", True, True)


def test_doctor_does_not_advise_starting_on_a_corrupt_store(store: Path, capsys: pytest.CaptureFixture[str]) -> None:
    store.write_bytes(b"garbage" * 100)
    arguments = ("--data-dir", str(store.parent), "--socket", str(store.with_name("none")), "--json")
    result = run_command(capsys, "doctor", *arguments)
    fixes = {check["name"]: check["fix"] for check in json.loads(result.out)["checks"]}
    assert (result.code, fixes["daemon"]) == (1, "first fix the failed check: store")


@pytest.mark.parametrize("size", [0, 1])
@pytest.mark.parametrize(("file", "name"), [("coterie.db", "store"), ("engine.db", "executions")])
def test_doctor_reports_a_database_that_was_emptied(store: Path, file: str, name: str, size: int) -> None:
    store.with_name(file).write_bytes(store.read_bytes()[:size])
    check = check_files(store.parent)[name]
    assert (check.level, "the file is empty" in check.value) == ("fail", True)


def test_doctor_misses_a_store_only_if_the_daemon_has_run(store: Path) -> None:
    store.unlink()
    assert check_files(store.parent)["store"].level == "ok"
    store.with_name("state.snapshot").touch()
    assert check_files(store.parent)["store"].level == "warn"
