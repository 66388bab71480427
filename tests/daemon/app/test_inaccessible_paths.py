"""Tests that inaccessible directories and a missing home directory cause a one-line error or a fallback."""

import errno
import os
import re
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from coterie.app.local.store import directories
from coterie.cli.admin.doctor_checks import check_name_server
from coterie.cli.admin.doctor_machine import check_data_dir
from coterie.settings.settings import Settings, find_inaccessible_settings, load_settings
from coterie_protocols.errors import UserError
from support.cli_runner import run_command

WORKFLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"
Call = Callable[..., object]


@pytest.fixture
def inaccessible_dir(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Simulate another user's directory with mode 0700. Real permissions would not stop tests that run as root."""
    directory = tmp_path / "closed"
    directory.mkdir()

    def denied(call: Call) -> Call:
        def guarded(path: object, *arguments: object, **options: object) -> object:
            if isinstance(path, str | os.PathLike) and os.fspath(path).startswith(f"{directory}/"):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), os.fspath(path))
            return call(path, *arguments, **options)

        return guarded

    for name in ("stat", "lstat", "open", "mkdir"):
        monkeypatch.setattr(os, name, denied(getattr(os, name)))
    access = os.access
    monkeypatch.setattr(
        os, "access", lambda path, mode: not str(path).startswith(str(directory)) and access(path, mode)
    )
    return directory


@pytest.fixture
def no_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulate a user ID without an entry in /etc/passwd, which is common in containers."""

    def unknown(uid: int) -> None:
        raise KeyError(uid)

    for name in ("HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("pwd.getpwuid", unknown)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


@pytest.mark.parametrize(
    "command",
    [
        ("workflow", "run", "{}/ci.yml"),
        ("workflow", "submit", "{}/ci.yml", "--socket", "/nowhere"),
        ("up", "--data-dir", "{}/data"),
        ("init", "--data-dir", "{}/data"),
        ("status", "--socket", "{}/control.sock"),
    ],
    ids=" ".join,
)
def test_inaccessible_directory_is_reported_in_one_line(
    inaccessible_dir: Path, capsys: pytest.CaptureFixture[str], command: tuple[str, ...]
) -> None:
    result = run_command(capsys, *(word.format(inaccessible_dir) for word in command))
    errors = [line for line in result.err.splitlines() if line.startswith("error:")]
    assert len(errors) == 1, result.err
    assert "Traceback" not in result.err
    assert str(inaccessible_dir) in errors[0]


def test_overlong_name_is_a_user_error(capsys: pytest.CaptureFixture[str]) -> None:
    result = run_command(capsys, "workflow", "run", "x" * 300)
    # From Python 3.14, checking whether the file exists raises no error, so the error comes from reading it.
    assert re.search("x{300}: (the name is|File name) too long", result.err)
    assert "Traceback" not in result.err


def test_inaccessible_settings_file_is_ignored(inaccessible_dir: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(inaccessible_dir))
    assert load_settings().isolation == "auto"
    assert find_inaccessible_settings() == inaccessible_dir / "coterie" / "coterie.yaml"


def test_doctor_suggests_another_data_directory(inaccessible_dir: Path) -> None:
    [check] = check_data_dir(inaccessible_dir / "data", running=False)
    assert (check.level, "XDG_STATE_HOME" in check.fix) == ("fail", True)


@pytest.mark.usefixtures("no_home")
def test_a_workflow_runs_and_is_resumed_without_a_home(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree" / "ci.yml").write_text(WORKFLOW)
    assert run_command(capsys, "workflow", "run", str(tmp_path / "tree" / "ci.yml")).code == 0
    assert "already succeeded" in run_command(capsys, "workflow", "run", "--resume", "last").err
    assert (tmp_path / f"coterie-{os.geteuid()}" / "local").is_dir()


@pytest.mark.usefixtures("no_home")
def test_rejects_a_runs_directory_that_others_can_read(tmp_path: Path) -> None:
    (tmp_path / f"coterie-{os.geteuid()}").mkdir()
    (tmp_path / f"coterie-{os.geteuid()}").chmod(0o755)
    with pytest.raises(UserError, match="not private to this user"):
        directories.get_runs_dir()


@pytest.mark.usefixtures("no_home")
def test_hint_names_the_variable_when_nothing_is_writable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", None)
    monkeypatch.setattr(tempfile, "_get_default_tempdir", lambda: Path("/nowhere").iterdir().__next__())
    with pytest.raises(UserError, match="cannot save the run") as caught:
        directories.get_runs_dir()
    assert "XDG_STATE_HOME" in caught.value.hint


@pytest.mark.parametrize(("text", "levels"), [("# Generated\n", ["warn"]), ("nameserver 192.0.2.53\n", [])])
def test_doctor_warns_about_a_missing_name_server(tmp_path: Path, text: str, levels: list[str]) -> None:
    (tmp_path / "resolv.conf").write_text(text)
    assert [check.level for check in check_name_server(Settings(), tmp_path / "resolv.conf")] == levels
    assert not list(check_name_server(Settings(dns_server="192.0.2.53"), tmp_path / "missing"))
