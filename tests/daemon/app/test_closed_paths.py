"""Folders that this user cannot look into, homes that are not there: one line that says so, or another place."""

import errno
import os
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest

from coterie.cli.admin.doctor_checks import check_name_server
from coterie.cli.admin.doctor_machine import check_data_dir
from coterie.local.store import directories
from coterie.settings.settings import Settings, find_inaccessible_settings, load_settings
from coterie_protocols.errors import UserError
from support.cli_runner import run_command

FLOW = "on: push\njobs: {a: {runs-on: ubuntu-latest, steps: [{run: echo done}]}}\n"
Call = Callable[..., object]


@pytest.fixture
def closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A folder of somebody else with mode 0700. The tests may run as root, for whom there is none."""
    folder = tmp_path / "closed"
    folder.mkdir()

    def denied(call: Call) -> Call:
        def guarded(path: object, *arguments: object, **options: object) -> object:
            if isinstance(path, str | os.PathLike) and os.fspath(path).startswith(f"{folder}/"):
                raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), os.fspath(path))
            return call(path, *arguments, **options)

        return guarded

    for name in ("stat", "lstat", "open", "mkdir"):
        monkeypatch.setattr(os, name, denied(getattr(os, name)))
    access = os.access
    monkeypatch.setattr(os, "access", lambda path, mode: not str(path).startswith(str(folder)) and access(path, mode))
    return folder


@pytest.fixture
def no_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A user id without an entry in /etc/passwd, as containers have it."""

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
def test_a_closed_folder_is_named_in_one_line(
    closed: Path, capsys: pytest.CaptureFixture[str], command: tuple[str, ...]
) -> None:
    result = run_command(capsys, *(word.format(closed) for word in command))
    errors = [line for line in result.err.splitlines() if line.startswith("error:")]
    assert len(errors) == 1, result.err
    assert "Traceback" not in result.err
    assert str(closed) in errors[0]


def test_a_name_that_is_too_long_is_no_bug_of_ours(capsys: pytest.CaptureFixture[str]) -> None:
    result = run_command(capsys, "workflow", "run", "x" * 300)
    assert f"{'x' * 300}: the name is too long" in result.err
    assert "Traceback" not in result.err


def test_settings_that_cannot_be_seen_are_none(closed: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(closed))
    assert load_settings().isolation == "auto"
    assert find_inaccessible_settings() == closed / "coterie" / "coterie.yaml"


def test_doctor_tells_where_else_data_can_be(closed: Path) -> None:
    [check] = check_data_dir(closed / "data", running=False)
    assert (check.level, "XDG_STATE_HOME" in check.fix) == ("fail", True)


@pytest.mark.usefixtures("no_home")
def test_a_workflow_runs_and_is_resumed_without_a_home(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "tree").mkdir()
    (tmp_path / "tree" / "ci.yml").write_text(FLOW)
    assert run_command(capsys, "workflow", "run", str(tmp_path / "tree" / "ci.yml")).code == 0
    assert "succeeded already" in run_command(capsys, "workflow", "run", "--resume", "last").err
    assert (tmp_path / f"coterie-{os.geteuid()}" / "local").is_dir()


@pytest.mark.usefixtures("no_home")
def test_runs_are_not_kept_where_others_could_read_them(tmp_path: Path) -> None:
    (tmp_path / f"coterie-{os.geteuid()}").mkdir()
    (tmp_path / f"coterie-{os.geteuid()}").chmod(0o755)
    with pytest.raises(UserError, match="not this user's alone"):
        directories.get_runs_dir()


@pytest.mark.usefixtures("no_home")
def test_a_machine_where_nothing_can_be_written_names_what_to_set(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", None)
    monkeypatch.setattr(tempfile, "_get_default_tempdir", lambda: Path("/nowhere").iterdir().__next__())
    with pytest.raises(UserError, match="no place to keep the run") as told:
        directories.get_runs_dir()
    assert "XDG_STATE_HOME" in told.value.hint


@pytest.mark.parametrize(("text", "levels"), [("# Generated\n", ["warn"]), ("nameserver 192.0.2.53\n", [])])
def test_doctor_says_that_a_machine_has_no_name_server(tmp_path: Path, text: str, levels: list[str]) -> None:
    (tmp_path / "resolv.conf").write_text(text)
    assert [check.level for check in check_name_server(Settings(), tmp_path / "resolv.conf")] == levels
    assert not list(check_name_server(Settings(dns_server="192.0.2.53"), tmp_path / "missing"))
