"""The systemd units, as systemd itself judges them."""

import os
import re
import shutil
import subprocess
from importlib.resources import files
from pathlib import Path

import pytest

from coterie.admin.install.place import ACCOUNT
from coterie.app.founding import FOUNDING_FILE

UNITS = files("coterie.admin.install") / "units"
EXPOSURE_MAX = 3.7  # "OK"; 0.7 of it are the namespaces that jobs need for walls of their own
CALLS_OF_WALLS = {"capset", "mount", "unshare", "pivot_root", "landlock_create_ruleset", "landlock_restrict_self"}
CALLS_OF_STEPS = {"ptrace", "perf_event_open", "chown", "execve", "io_uring_setup", "setresuid"}
HARMFUL = {
    "LockPersonality": "programs with a thread sanitizer do not start",
    "RestrictSUIDSGID": "`git init --shared` fails, and so do builds of many packages",
    "SystemCallArchitectures": "32-bit programs do not start",
    "ProtectHostname": "covers a part of /proc, and then no job can have a /proc of its own",
    "ProtectKernelTunables": "the same",
    "ProtectKernelLogs": "the same",
    "PrivateUsers": "the control socket would see a nobody in every client",
}
analyze = pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd-analyze is not on this machine")


def _installed(name: str, directory: Path) -> Path:
    """The unit as it stands on a machine where the program is installed."""
    text = (UNITS / name).read_text(encoding="utf-8")
    assert text.count("@PROGRAM@") == 1
    path = directory / "coterie.service"
    path.write_text(text.replace("@PROGRAM@", str(shutil.which("true"))), encoding="utf-8")
    return path


def _analyze(directory: Path, *arguments: str) -> str:
    environ = {"PATH": os.environ["PATH"], "HOME": str(directory), "XDG_RUNTIME_DIR": str(directory)}
    command = ["systemd-analyze", "--no-pager", *arguments]
    ended = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout + ended.stderr


@analyze
def test_systemd_finds_nothing_wrong_with_the_system_unit(tmp_path: Path) -> None:
    assert _analyze(tmp_path, "verify", str(_installed("machine.service", tmp_path))) == ""


@analyze
def test_systemd_finds_nothing_wrong_with_the_user_unit(tmp_path: Path) -> None:
    assert _analyze(tmp_path, "--user", "verify", str(_installed("user.service", tmp_path))) == ""


@analyze
def test_the_system_unit_exposes_little(tmp_path: Path) -> None:
    unit = _installed("machine.service", tmp_path)
    said = _analyze(tmp_path, "security", "--offline=true", str(unit))
    level = re.search(r"Overall exposure level for coterie\.service: ([\d.]+)", said)
    assert level is not None, said
    assert float(level[1]) <= EXPOSURE_MAX


@pytest.mark.parametrize("name", ["machine.service", "user.service"])
def test_a_stop_reaches_the_daemon_first_and_then_everything(name: str) -> None:
    lines = (UNITS / name).read_text(encoding="utf-8").splitlines()
    wanted = {"Type=notify", "NotifyAccess=main", "KillMode=mixed", "TimeoutStopSec=20", "Restart=on-failure"}
    assert wanted <= set(lines)
    assert any(line.startswith("WatchdogSec=") for line in lines)


def _settings(name: str) -> list[tuple[str, str]]:
    lines = (UNITS / name).read_text(encoding="utf-8").splitlines()
    return [(line.partition("=")[0], line.partition("=")[2]) for line in lines if "=" in line and line[0] != "#"]


def _calls(directory: Path, word: str) -> set[str]:
    """The system calls of a set like @mount, or the one call."""
    if not word.startswith("@"):
        return {word}
    names = [line.strip() for line in _analyze(directory, "syscall-filter", word).splitlines()[1:]]
    return set().union(*(_calls(directory, name) for name in names if name and name[0] != "#"))


@analyze
def test_walls_and_steps_may_call_what_they_need(tmp_path: Path) -> None:
    allowed: set[str] = set()
    for key, value in _settings("machine.service"):
        if key == "SystemCallFilter":
            calls = set().union(*(_calls(tmp_path, word) for word in value.removeprefix("~").split()))
            allowed = allowed - calls if value.startswith("~") else allowed | calls
    assert allowed >= CALLS_OF_WALLS | CALLS_OF_STEPS
    assert not allowed & {"reboot", "init_module", "bpf"}


def test_the_daemon_sees_who_connects_and_jobs_can_have_a_proc_of_their_own() -> None:
    settings = dict(_settings("machine.service"))
    assert [why for key, why in HARMFUL.items() if settings.get(key, "no") != "no"] == []
    assert settings["ProtectProc"] == "default"


def test_the_service_runs_as_the_user_that_is_made_once_that_belongs_to_a_coterie() -> None:
    settings = dict(_settings("machine.service"))
    assert settings["User"] == ACCOUNT
    assert settings["ConditionPathExists"] == f"%S/{settings['StateDirectory']}/{FOUNDING_FILE}"
