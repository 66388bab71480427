"""Validates the systemd units with systemd-analyze."""

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from coterie.app.init_and_join import MEMBERSHIP_FILE
from coterie.app.install.paths import ACCOUNT, SYSTEM_SERVICE_PATHS
from coterie.app.install.unit_files import find_units_dir
from coterie.system.stop_times import DAEMON_STOP_S_MAX

UNITS = Path(__file__).resolve().parents[2] / "systemd"
EXPOSURE_MAX = 3.7  # rated "OK"; 0.7 of it comes from the namespaces that job sandboxes need
SANDBOX_SYSCALLS = {
    "capset",
    "mount",
    "setns",
    "unshare",
    "pivot_root",
    "landlock_create_ruleset",
    "landlock_restrict_self",
}
STEP_SYSCALLS = {"ptrace", "perf_event_open", "chown", "execve", "io_uring_setup", "setresuid"}
HARMFUL_OPTIONS = {
    "LockPersonality": "programs with a thread sanitizer do not start",
    "RestrictSUIDSGID": "`git init --shared` fails, and so do builds of many packages",
    "SystemCallArchitectures": "32-bit programs do not start",
    "ProtectHostname": "masks part of /proc, so jobs cannot mount their own",
    "ProtectKernelTunables": "masks part of /proc, so jobs cannot mount their own",
    "ProtectKernelLogs": "masks part of /proc, so jobs cannot mount their own",
    "PrivateUsers": "every client of the control socket would appear as the user nobody",
}
analyze = pytest.mark.needs_tool("systemd-analyze")


def _read_lines(name: str) -> list[str]:
    return (UNITS / name).read_text(encoding="utf-8").splitlines()


def _install_unit(name: str, directory: Path) -> Path:
    """Write a copy of the unit whose ExecStart points to an existing program."""
    text = (UNITS / name).read_text(encoding="utf-8")
    text, count = re.subn(r"(?m)^ExecStart=\S*coterie up$", f"ExecStart={shutil.which('true')} up", text)
    assert count == 1
    path = directory / "coterie.service"
    path.write_text(text, encoding="utf-8")
    return path


def _analyze(directory: Path, *arguments: str) -> str:
    environ = {"PATH": os.environ["PATH"], "HOME": str(directory), "XDG_RUNTIME_DIR": str(directory)}
    command = ["systemd-analyze", "--no-pager", *arguments]
    result = subprocess.run(command, env=environ, capture_output=True, text=True, timeout=60, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout + result.stderr


@analyze
def test_system_unit_is_valid(tmp_path: Path) -> None:
    assert _analyze(tmp_path, "verify", str(_install_unit("coterie.service", tmp_path))) == ""


@analyze
def test_user_unit_is_valid(tmp_path: Path) -> None:
    assert _analyze(tmp_path, "--user", "verify", str(_install_unit("user/coterie.service", tmp_path))) == ""


@analyze
@pytest.mark.parametrize("drop_in", ["containers.conf", "gpus.conf"])
def test_system_unit_with_drop_in_is_valid(tmp_path: Path, drop_in: str) -> None:
    (tmp_path / "coterie.service.d").mkdir()
    shutil.copy(UNITS / drop_in, tmp_path / "coterie.service.d")
    assert _analyze(tmp_path, "verify", str(_install_unit("coterie.service", tmp_path))) == ""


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
def test_system_unit_has_a_low_exposure_level(tmp_path: Path) -> None:
    unit = _install_unit("coterie.service", tmp_path)
    report = _analyze(tmp_path, "security", "--offline=true", str(unit))
    level = re.search(r"Overall exposure level for coterie\.service: ([\d.]+)", report)
    assert level is not None, report
    assert float(level[1]) <= EXPOSURE_MAX


@pytest.mark.parametrize("name", ["coterie.service", "user/coterie.service"])
def test_stop_signals_the_daemon_before_its_children(name: str) -> None:
    lines = _read_lines(name)
    expected = {"Type=notify", "NotifyAccess=main", "KillMode=mixed", "Restart=on-failure"}
    assert expected <= set(lines)
    assert f"TimeoutStopSec={DAEMON_STOP_S_MAX:g}" in lines
    assert any(line.startswith("WatchdogSec=") for line in lines)


def _read_options(name: str) -> list[tuple[str, str]]:
    lines = _read_lines(name)
    return [(line.partition("=")[0], line.partition("=")[2]) for line in lines if "=" in line and line[0] != "#"]


def _expand_syscalls(directory: Path, word: str) -> set[str]:
    """Return the system calls in a set such as @mount, or the single named call."""
    if not word.startswith("@"):
        return {word}
    names = [line.strip() for line in _analyze(directory, "syscall-filter", word).splitlines()[1:]]
    return set().union(*(_expand_syscalls(directory, name) for name in names if name and name[0] != "#"))


@analyze
def test_syscall_filter_allows_sandboxes_and_steps(tmp_path: Path) -> None:
    allowed: set[str] = set()
    for key, value in _read_options("coterie.service"):
        if key == "SystemCallFilter":
            calls = set().union(*(_expand_syscalls(tmp_path, word) for word in value.removeprefix("~").split()))
            allowed = allowed - calls if value.startswith("~") else allowed | calls
    assert allowed >= SANDBOX_SYSCALLS | STEP_SYSCALLS
    assert not allowed & {"reboot", "init_module", "bpf"}


def test_unit_sets_no_harmful_hardening_options() -> None:
    settings = dict(_read_options("coterie.service"))
    assert [reason for key, reason in HARMFUL_OPTIONS.items() if settings.get(key, "no") != "no"] == []
    assert settings["ProtectProc"] == "default"


def test_unit_provides_the_device_for_private_networks() -> None:
    assert {("BindPaths", "-/dev/net/tun"), ("DeviceAllow", "/dev/net/tun rw")} <= set(_read_options("coterie.service"))


def test_service_uses_its_account_and_requires_membership() -> None:
    settings = dict(_read_options("coterie.service"))
    assert settings["User"] == ACCOUNT
    assert settings["ConditionPathExists"] == f"%S/{settings['StateDirectory']}/{MEMBERSHIP_FILE}"


def test_user_unit_lets_setuid_programs_map_subordinate_ids() -> None:
    """In a user service, these options imply NoNewPrivileges. See systemd.exec(5)."""
    prefixes = ("NoNewPrivileges", "Restrict", "SystemCall", "Protect", "Private", "Lock", "MemoryDeny")
    assert [key for key, _ in _read_options("user/coterie.service") if key.startswith(prefixes)] == []


def test_podman_gets_a_runtime_directory_that_apparmor_allows_for_pasta() -> None:
    options = _read_options("containers.conf")
    [directory] = [match[1] for _, value in options if (match := re.fullmatch(r"XDG_RUNTIME_DIR=%t/(user/\d+)", value))]
    assert {("RuntimeDirectory", directory), ("BindPaths", f"%t/{directory}")} <= set(options)
    assert {("InaccessiblePaths", "-/home -/root"), ("TemporaryFileSystem", "%t/user:ro")} <= set(options)


def test_podman_does_not_see_systemd_but_the_daemon_can_notify_it() -> None:
    options = _read_options("containers.conf")
    assert ("TemporaryFileSystem", "%t/systemd:ro") in options
    assert {"%t/systemd/notify", "-%t/systemd/resolve"} <= set(dict(options)["BindReadOnlyPaths"].split())
