"""Runs a CLI command in the test process and captures its output and exit code."""

import json
from collections.abc import Callable, Generator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from coterie.cli.main import main


@dataclass(frozen=True, slots=True)
class CliResult:
    """The output of a command, and its exit code."""

    code: int
    out: str
    err: str

    def json(self) -> dict[str, Any]:
        """Parse stdout as a single JSON document."""
        document: dict[str, Any] = json.loads(self.out)
        return document

    @property
    def lines(self) -> list[str]:
        """The lines on stdout."""
        return self.out.splitlines()


Cli = Callable[..., CliResult]


def run_command(capsys: pytest.CaptureFixture[str], *arguments: str) -> CliResult:
    """Run `coterie` with these arguments."""
    capsys.readouterr()
    with pytest.raises(SystemExit) as exit_:
        main(arguments)
    captured = capsys.readouterr()
    return CliResult(int(exit_.value.code or 0), captured.out, captured.err)


@contextmanager
def open_cli(
    server: AbstractContextManager[Path], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> Generator[Cli]:
    """Yield a function that runs commands against the control socket that `server` yields."""
    with server as path:
        monkeypatch.setenv("COTERIE_SOCKET", str(path))
        monkeypatch.setenv("XDG_STATE_HOME", str(path.parent / "state"))  # hides the developer's own runs
        yield partial(run_command, capsys)
