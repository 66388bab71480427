"""The systemd units, as systemd itself judges them."""

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from coterie.admin.install.paths import ACCOUNT, SYSTEM_SERVICE_PATHS
from coterie.admin.install.unit_files import find_units_dir
from coterie.app.init_and_join import MEMBERSHIP_FILE

UNITS = Path(__file__).resolve().parents[2] / "systemd"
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
analyze = pytest.mark.needs_tool("systemd-analyze")


def _read_lines(name: str) -> list[str]:
    return (UNITS / name).read_text(encoding="utf-8").splitlines()


def _installed(name: str, directory: Path) -> Path:
    """The unit as it stands on a machine where the program is installed."""
    text = (UNITS / name).read_text(encoding="utf-8")
    text, count = re.subn(r"(?m)^ExecStart=\S*coterie up$", f"ExecStart={shutil.which('true')} up", text)
    assert count == 1
    path = directory / "coterie.service"
    path.write_text(text, encoding="utf-8")
    return path


def _analyze(directory: Path, *arguments: str) -> str:
    environ = {"PATH": os.environ["PATH"], "HOME": str(directory), "XDG_RUNTIME_DIR": str(directory)}
    command = ["systemd-analyze", "--no-pager", *arguments]
    ended = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=60, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout + ended.stderr


@analyze
def test_systemd_finds_nothing_wrong_with_the_system_unit(tmp_path: Path) -> None:
    assert _analyze(tmp_path, "verify", str(_installed("coterie.service", tmp_path))) == ""


@analyze
def test_systemd_finds_nothing_wrong_with_the_user_unit(tmp_path: Path) -> None:
    assert _analyze(tmp_path, "--user", "verify", str(_installed("user/coterie.service", tmp_path))) == ""


@analyze
def test_system_unit_with_containers_drop_in_is_valid(tmp_path: Path) -> None:
    (tmp_path / "coterie.service.d").mkdir()
    shutil.copy(UNITS / "containers.conf", tmp_path / "coterie.service.d")
    assert _analyze(tmp_path, "verify", str(_installed("coterie.service", tmp_path))) == ""


@analyze
def test_user_unit_is_valid_without_edits(tmp_path: Path) -> None:
    (tmp_path / ".local/bin").mkdir(parents=True)
    (tmp_path / ".local/bin/coterie").touch(0o755)
    assert _analyze(tmp_path, "--user", "verify", str(UNITS / "user/coterie.service")) == ""


def test_installer_uses_the_top_level_units() -> None:
    for name in ("coterie.service", "coterie.sysusers.conf", "containers.conf", "user/coterie.service"):
        assert (find_units_dir() / name).read_bytes() == (UNITS / name).read_bytes()


def test_sysusers_file_defines_the_service_account() -> None:
    [entry] = filter(None, (shlex.split(line, comments=True) for line in _read_lines("coterie.sysusers.conf")))
    assert (entry[0], entry[1], entry[4]) == ("u", ACCOUNT, str(SYSTEM_SERVICE_PATHS.data_dir))


@analyze
def test_the_system_unit_exposes_little(tmp_path: Path) -> None:
    unit = _installed("coterie.service", tmp_path)
    said = _analyze(tmp_path, "security", "--offline=true", str(unit))
    level = re.search(r"Overall exposure level for coterie\.service: ([\d.]+)", said)
    assert level is not None, said
    assert float(level[1]) <= EXPOSURE_MAX


@pytest.mark.parametrize("name", ["coterie.service", "user/coterie.service"])
def test_a_stop_reaches_the_daemon_first_and_then_everything(name: str) -> None:
    lines = _read_lines(name)
    wanted = {"Type=notify", "NotifyAccess=main", "KillMode=mixed", "TimeoutStopSec=20", "Restart=on-failure"}
    assert wanted <= set(lines)
    assert any(line.startswith("WatchdogSec=") for line in lines)


def _settings(name: str) -> list[tuple[str, str]]:
    lines = _read_lines(name)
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
    for key, value in _settings("coterie.service"):
        if key == "SystemCallFilter":
            calls = set().union(*(_calls(tmp_path, word) for word in value.removeprefix("~").split()))
            allowed = allowed - calls if value.startswith("~") else allowed | calls
    assert allowed >= CALLS_OF_WALLS | CALLS_OF_STEPS
    assert not allowed & {"reboot", "init_module", "bpf"}


def test_the_daemon_sees_who_connects_and_jobs_can_have_a_proc_of_their_own() -> None:
    settings = dict(_settings("coterie.service"))
    assert [why for key, why in HARMFUL.items() if settings.get(key, "no") != "no"] == []
    assert settings["ProtectProc"] == "default"


def test_the_service_runs_as_the_user_that_is_made_once_that_belongs_to_a_coterie() -> None:
    settings = dict(_settings("coterie.service"))
    assert settings["User"] == ACCOUNT
    assert settings["ConditionPathExists"] == f"%S/{settings['StateDirectory']}/{MEMBERSHIP_FILE}"
