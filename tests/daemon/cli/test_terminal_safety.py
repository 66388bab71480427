"""Tests that control sequences in names and reasons are never sent to the terminal."""

import sys
from collections.abc import Generator
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from coterie.cli.render.live import render_run
from coterie.cli.runs.targets import find_job
from coterie_protocols.errors import NotFound
from support.cli_runner import Cli, CliResult, open_cli
from support.fake_daemon import RUN, FakeDaemon, make_job_view, make_run_view, serve_fake_daemon

NAME = "a\x1b[2J\x1b]0;mine\x07\x1b[35mb"
CONTROL_SEQUENCES = (NAME[1:5], "\x1b]0", "\x07", "\x1b[35m")


@pytest.fixture
def cli(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Generator[Cli]:
    daemon = FakeDaemon()
    view = make_run_view(RUN, "failure", (replace(make_job_view(NAME, "failure"), reason=NAME),))
    daemon.run_views[RUN] = replace(view, workflow=NAME, event=NAME)
    daemon.job_logs = {NAME: f"2026-11-21T12:00:01.000Z {NAME}\n".encode()}
    monkeypatch.delenv("NO_COLOR", raising=False)
    with open_cli(serve_fake_daemon(daemon, tmp_path), capsys, monkeypatch) as call:

        def at_terminal(*arguments: str, kind: str = "xterm") -> CliResult:
            monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
            monkeypatch.setenv("TERM", kind)
            return call(*arguments)

        yield at_terminal


@pytest.mark.parametrize("command", ["list", "status abc", "explain abc"])
def test_names_cannot_control_the_terminal(cli: Cli, command: str) -> None:
    result = cli(*command.split())
    assert result.code == 0
    assert "\x1b[0m" in result.out  # confirms that colors are enabled
    assert "ab" in result.out
    assert [sequence for sequence in CONTROL_SEQUENCES if sequence in result.out + result.err] == []


def test_names_cannot_control_the_terminal_in_watch(cli: Cli) -> None:
    result = cli("watch", "abc", kind="dumb")
    assert "ab: failure" in result.out
    assert "\x1b" not in result.out


def test_logs_keep_only_color_codes(cli: Cli) -> None:
    assert cli("logs", "abc").out == "\x1b[2mab |\x1b[0m a\x1b[35mb\n"


def test_names_cannot_control_the_terminal_in_the_live_view() -> None:
    named = {"id": NAME, "status": "running", "peer": "p", "attempt": 1, "started_at": None, "reason": "", "step": NAME}
    run = {
        "run": RUN, "workflow": NAME, "status": "running", "submitted_at": None, "ended_at": None, "jobs": [named],
    }  # fmt: skip
    console = Console(width=100, force_terminal=True)
    with console.capture() as captured:
        console.print(render_run(run, {"p": NAME}, {NAME: NAME}, None))
    assert [sequence for sequence in CONTROL_SEQUENCES if sequence in captured.get()] == []


def test_unknown_job_suggests_only_similar_names() -> None:
    jobs = [f"test (3.{minor}, {system})" for minor in range(500) for system in ("linux", "macos")]
    run = {"jobs": [{"id": id_} for id_ in (*jobs, "lint")]}
    hints = {"lnit": "did you mean: lint", ".499": f"did you mean: {jobs[-2]}, {jobs[-1]}"}
    for query, hint in hints.items():
        with pytest.raises(NotFound) as error:
            find_job(run, query)
        assert error.value.hint == hint
    with pytest.raises(NotFound) as error:
        find_job(run, "zzz")
    assert error.value.hint == f"available: {', '.join(jobs[:10])}, and 991 more"
    with pytest.raises(NotFound, match=r"is ambiguous; it matches .*, and 990 more"):
        find_job(run, "test")
