"""Names and reasons that were made to command a terminal are text in all that commands show."""

import sys
from collections.abc import Generator
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from coterie.cli.render.live import render_run
from coterie.cli.workflow.targets import find_job
from coterie_protocols.errors import NotFound
from support.cli_runner import Cli, CliResult, open_cli
from support.fake_daemon import RUN, FakeDaemon, make_job_view, make_run_view, serve_fake_daemon

NAME = "a\x1b[2J\x1b]0;mine\x07\x1b[35mb"
COMMANDS = (NAME[1:5], "\x1b]0", "\x07", "\x1b[35m")


@pytest.fixture
def cli(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Generator[Cli]:
    double = FakeDaemon()
    view = make_run_view(RUN, "failure", (replace(make_job_view(NAME, "failure"), reason=NAME),))
    double.run_views[RUN] = replace(view, workflow=NAME, event=NAME)
    double.job_logs = {NAME: f"2026-11-21T12:00:01.000Z {NAME}\n".encode()}
    monkeypatch.delenv("NO_COLOR", raising=False)
    with open_cli(serve_fake_daemon(double, tmp_path), capsys, monkeypatch) as call:

        def at_terminal(*arguments: str, kind: str = "xterm") -> CliResult:
            monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
            monkeypatch.setenv("TERM", kind)
            return call(*arguments)

        yield at_terminal


@pytest.mark.parametrize("command", ["list", "status abc", "explain abc"])
def test_names_have_no_say_over_a_terminal(cli: Cli, command: str) -> None:
    result = cli(*command.split())
    assert result.code == 0
    assert "\x1b[0m" in result.out  # a terminal with colours it is
    assert "ab" in result.out
    assert [sign for sign in COMMANDS if sign in result.out + result.err] == []


def test_names_have_no_say_over_a_watched_run(cli: Cli) -> None:
    result = cli("watch", "abc", kind="dumb")
    assert "ab: failure" in result.out
    assert "\x1b" not in result.out


def test_logs_keep_their_colours_and_nothing_else(cli: Cli) -> None:
    assert cli("logs", "abc").out == "\x1b[2mab |\x1b[0m a\x1b[35mb\n"


def test_names_have_no_say_over_a_live_picture() -> None:
    named = {"id": NAME, "status": "running", "peer": "p", "attempt": 1, "started_at": None, "reason": "", "step": NAME}
    told = {
        "run": RUN, "workflow": NAME, "status": "running", "submitted_at": None, "ended_at": None, "jobs": [named],
    }  # fmt: skip
    console = Console(width=100, force_terminal=True)
    with console.capture() as captured:
        console.print(render_run(told, {"p": NAME}, {NAME: NAME}, None))
    assert [sign for sign in COMMANDS if sign in captured.get()] == []


def test_of_a_thousand_jobs_only_those_like_the_wanted_one_are_named() -> None:
    jobs = [f"test (3.{minor}, {system})" for minor in range(500) for system in ("linux", "macos")]
    told = {"jobs": [{"id": id_} for id_ in (*jobs, "lint")]}
    hints = {"lnit": "did you mean: lint", "3.499": f"did you mean: {jobs[-2]}, {jobs[-1]}"}
    for wanted, hint in hints.items():
        with pytest.raises(NotFound) as error:
            find_job(told, wanted)
        assert error.value.hint == hint
    with pytest.raises(NotFound) as error:
        find_job(told, "zzz")
    assert error.value.hint == f"there are: {', '.join(jobs[:10])}, and 991 more"
    with pytest.raises(NotFound, match=r"may be any of: .*, and 990 more"):
        find_job(told, "test")
