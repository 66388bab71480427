"""Tests the installation and use of the AppArmor profile, with a fake parser. No test loads the profile."""

import os
import re
from fnmatch import fnmatchcase
from pathlib import Path

import pytest

from coterie.actions.runner.jobs.runner_settings import RunnerSettings, filter_environment
from coterie.app.install import apparmor_profile, install
from coterie.app.install.apparmor_profile import allow_sandbox, deny_sandbox
from coterie.app.install.unit_files import find_units_dir
from coterie.sandbox.isolation.isolation import IsolationSettings
from coterie.sandbox.isolation.remedies import format_slirp_hint
from coterie.system import apparmor
from coterie.system.apparmor import add_launcher, get_launcher
from coterie_protocols.errors import NotFound
from support.cli_runner import run_command
from support.runner_harness import SHORT_GRACE, RunnerHarness

PROFILE = find_units_dir() / "coterie.apparmor"
NOBODY = 65534
as_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file to another user")


@pytest.fixture
def ubuntu(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A machine that restricts user namespaces. Its parser records its arguments, or prints the file `error`."""
    (tmp_path / "restriction").write_text("1\n")
    parser = tmp_path / "parser"
    parser.write_text(f'#!/bin/sh\ncd {tmp_path}; ! cat error >&2 2>/dev/null && echo "$@" >calls\n')
    parser.chmod(0o755)
    monkeypatch.setattr(apparmor, "_RESTRICTION_FILE", tmp_path / "restriction")
    monkeypatch.setattr(apparmor, "LAUNCHER_DIR", tmp_path / "libexec/coterie")
    monkeypatch.setattr(apparmor_profile, "PROFILE_FILE", tmp_path / "profile")
    monkeypatch.setattr(apparmor_profile, "_find_parser", lambda: str(parser))
    return tmp_path


def test_the_profile_is_attached_only_to_launchers() -> None:
    [pattern] = re.findall(r"(?m)^profile coterie (\S+) flags=\(unconfined\) {\n  userns,\n}", PROFILE.read_text())
    assert fnmatchcase(str(get_launcher(1000)), pattern)
    assert Path(pattern).parent == apparmor.LAUNCHER_DIR


@as_root
def test_only_an_allowed_user_can_execute_a_launcher(ubuntu: Path) -> None:
    assert [allow_sandbox(user) for user in ("nobody", "nobody", "1234")] == [True, False, True]
    assert (ubuntu / "calls").read_text() == f"--replace --skip-cache {PROFILE}\n"
    status = get_launcher(NOBODY).stat()
    assert (status.st_uid, status.st_mode & 0o7777) == (NOBODY, 0o500)
    assert add_launcher("true") == ["true"]
    assert [deny_sandbox("nobody"), deny_sandbox("nobody")] == [True, False]
    assert (ubuntu / "profile").read_bytes() == PROFILE.read_bytes()
    assert deny_sandbox("1234")
    assert not (ubuntu / "profile").exists()
    with pytest.raises(NotFound):
        allow_sandbox("../no such user")


def test_a_profile_that_does_not_load_is_not_installed(ubuntu: Path) -> None:
    (ubuntu / "error").write_text("no permission")
    install._allow_sandbox("nobody", (reports := list[str]()).append)
    assert "weaker sandbox: cannot load the AppArmor profile: no permission" in reports[0]
    assert not (ubuntu / "profile").exists()
    assert not get_launcher(NOBODY).exists()


@as_root
@pytest.mark.usefixtures("ubuntu")
def test_the_hint_is_the_command_that_installs_the_profile(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: NOBODY)
        sudo, program, *arguments = format_slirp_hint(None).split()
    assert (sudo, arguments) == ("sudo", ["service", "allow-sandbox", "nobody"])
    assert os.access(program, os.X_OK)
    assert run_command(capsys, *arguments).code == 0
    assert get_launcher(NOBODY).exists()


@as_root
async def test_jobs_start_through_the_launcher(ubuntu: Path) -> None:
    allow_sandbox("root")
    launcher = get_launcher(0)
    launcher.write_text(launcher.read_text().replace("exec", f"touch {ubuntu}/entered; exec"))
    (directory := ubuntu / "runner").mkdir()
    settings = RunnerSettings(env=filter_environment({}), grace=SHORT_GRACE, isolation=IsolationSettings("bwrap"))
    harness = RunnerHarness(directory, settings)
    assert (await harness.run_steps("- run: 'true'")).status == "success", harness.log.text
    assert (ubuntu / "entered").exists()
