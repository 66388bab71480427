"""Installs and uninstalls the service. Every installation step is idempotent."""

import os
import re
import shutil
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

import coterie
from coterie.admin.install import program
from coterie.admin.install.membership import certificate_in, enter, is_used, membership_of
from coterie.admin.install.place import (
    ACCOUNT,
    ServicePlace,
    data_dir_in,
    give_subordinates,
    make_account,
    make_home,
    remove_account,
)
from coterie.admin.install.systemd import Systemd
from coterie.admin.install.unit_files import find_units_dir
from coterie.app.data_directory import instance_lock
from coterie.app.founding import FOUNDING_FILE, Founding
from coterie.settings.settings_file import read_settings_file
from coterie.system.locations import UNIT_NAME
from coterie_protocols.errors import NotFound, UserError

Tell = Callable[[str], None]

_MADE_BY: Final = "# Written by `coterie service install`, again and again: put what you add in a file of its own."
_SETTINGS: Final = """\
# Daemon settings. `coterie config` lists all settings and their defaults.

# Run jobs only in a sandbox. `coterie doctor` shows what this machine supports.
isolation: walled
"""
_GROUP_SETTING: Final = f"""
# Members of this group may use the daemon: sudo usermod -aG {ACCOUNT} NAME
socket_group: {ACCOUNT}
"""
_EXEC_START: Final = re.compile(r"^ExecStart=\S+", re.MULTILINE)
_CLOCK_ERROR_S: Final = 1.0
"""The precision of process start times in /proc."""


@dataclass(frozen=True, slots=True)
class InstallOptions:
    """Installation options.

    `containers` is None to leave container support unchanged. With `later`, no coterie is created or joined.
    """

    token: str | None = None
    name: str = "home"
    later: bool = False
    containers: bool | None = None


def install(paths: ServicePlace, options: InstallOptions, report: Tell) -> Founding | None:
    """Install the service, and start it if it belongs to a coterie.

    Return the membership record, if there is one. Raise UserError on failure.
    """
    invitation = None if options.token is None else certificate_in(options.token)
    if options.containers:
        _require_podman(paths)
    if data_dir_in(paths.settings) not in (None, paths.data_dir):
        raise UserError(
            f"{paths.settings}: `data_dir` is not supported: the service can only write to {paths.data_dir}",
            "remove the setting; to store the data on another disk, mount that disk at this path",
        )
    os.umask(0o022)
    systemd = Systemd(user=paths.account is None)
    if (paths.data_dir / FOUNDING_FILE).exists() and not systemd.is_active():
        with instance_lock(paths.data_dir):
            pass  # fails if a manually started daemon is running, which must be stopped first
    command = _program(paths, report)
    if paths.account is not None:
        if make_account():
            report(f"created user and group {paths.account}")
        make_home(paths.data_dir)
    _write_settings(paths, report)
    _write_units(paths, command, options.containers, report)
    if systemd.runs():
        systemd.call("daemon-reload")
    systemd.call("enable", "--quiet", UNIT_NAME)
    membership = membership_of(paths)
    if membership is None and options.later:
        return None
    if membership is None or (invitation is not None and not is_used(membership, invitation)):
        if membership is not None and systemd.runs():
            systemd.call("stop", UNIT_NAME)  # it is still waiting to join with an older invitation
        report(enter(command, paths, options.token, options.name))
    if systemd.runs():
        _start(paths, command, systemd, report)
    return membership_of(paths)


def _require_podman(paths: ServicePlace) -> None:
    if paths.account is None:
        raise UserError(
            "--containers only applies to the system service", "omit it: a user service can already use podman"
        )
    for name in ("podman", "newuidmap"):
        if shutil.which(name) is None:
            raise NotFound(f"`{name}` is not installed", "install it: sudo apt install podman uidmap iptables")


def _program(paths: ServicePlace, report: Tell) -> Path:
    if paths.account is None:
        return program.this_program()
    command = program.this_program()
    if not program.is_for_all():
        if program.copy_program():
            report(f"copied the program to {program.HOME}")
        command = program.HOME / "bin" / "coterie"
    if program.link_program(command):
        report(f"`coterie` now runs {command} for all users")
    return command


def _write_settings(paths: ServicePlace, report: Tell) -> None:
    if not paths.settings.exists():
        paths.settings.parent.mkdir(parents=True, exist_ok=True)
        paths.settings.write_text(_SETTINGS + (_GROUP_SETTING if paths.account else ""), encoding="utf-8")
        report(f"wrote {paths.settings}")
    elif paths.account and "socket_group" not in read_settings_file(paths.settings).values:
        report(f"left {paths.settings} unchanged; add `socket_group: {ACCOUNT}` to give that group access")


def _write_units(paths: ServicePlace, command: Path, containers: bool | None, report: Tell) -> None:
    units = find_units_dir()
    source = (units if paths.account else units / "user") / UNIT_NAME
    text = _EXEC_START.sub(lambda _: f"ExecStart={_quoted(command)}", source.read_text(encoding="utf-8"))
    _write_unit(paths.unit, text, report)
    if containers and paths.account:
        if give_subordinates():
            report(f"allocated subordinate user and group IDs to {paths.account} for containers")
        if _write_unit(paths.containers, (units / "containers.conf").read_text(encoding="utf-8"), report):
            report("disabled NoNewPrivileges and the system call filter, as podman requires")
    elif containers is False and paths.containers.exists():
        paths.containers.unlink()
        report(f"removed {paths.containers}")


def _write_unit(path: Path, text: str, report: Tell) -> bool:
    """Write a unit file and return whether it changed. A file that this command did not write is renamed to `*.old`."""
    text = f"{_MADE_BY}\n{text}"
    previous_text = path.read_text(encoding="utf-8") if path.exists() else text
    if path.exists() and previous_text == text:
        return False
    if not previous_text.startswith(_MADE_BY):
        path.replace(path.with_name(path.name + ".old"))
        report(f"saved the existing unit as {path}.old")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")
    report(f"wrote {path}")
    return True


def _quoted(command: Path) -> str:
    """Quote a program path for systemd. See systemd.service(5), "Command lines"."""
    text = str(command).replace("%", "%%").replace("\\", "\\\\").replace('"', '\\"')
    return f'"{text}"' if " " in text else text


def _start(paths: ServicePlace, command: Path, systemd: Systemd, report: Tell) -> None:
    """Start the daemon, or restart it if its program, unit or settings have changed since it started."""
    before = systemd.properties("ActiveState", "MainPID")
    is_outdated = before["ActiveState"] == "active" and _started_at(int(before["MainPID"])) < _changed_at(
        paths, command
    )
    systemd.start(again=is_outdated)
    after = systemd.properties("MainPID", "StatusText")
    action = "restarted" if is_outdated else "already running" if after["MainPID"] == before["MainPID"] else "started"
    report(f"{action}: {after['StatusText']}")


def _started_at(pid: int) -> float:
    return psutil.Process(pid).create_time() + _CLOCK_ERROR_S


def _changed_at(paths: ServicePlace, command: Path) -> float:
    """Return the time of the last change. This uses ctime, because package managers preserve mtime."""
    marker = command.parents[1] / program.MARK
    source = marker if marker.exists() else Path(str(coterie.__file__))
    return max(path.stat().st_ctime for path in (source, paths.unit, paths.containers, paths.settings) if path.exists())


def uninstall(paths: ServicePlace, purge: bool, tell: Tell) -> None:
    """Stop the daemon and remove its unit and program. With `purge`, also remove the data, settings and account."""
    systemd = Systemd(user=paths.account is None)
    if not paths.unit.exists() and not (purge and paths.data_dir.exists()):
        raise NotFound(
            f"the service is not installed: {paths.unit} does not exist", "install it: coterie service install"
        )
    if paths.unit.exists():
        systemd.call("disable", "--quiet", *(["--now"] if systemd.runs() else []), UNIT_NAME)
        paths.unit.unlink()
        paths.containers.unlink(missing_ok=True)
        with suppress(OSError):  # keep drop-ins that the administrator added
            paths.containers.parent.rmdir()
        if systemd.runs():
            systemd.call("daemon-reload")
        tell(f"stopped the daemon and removed {paths.unit}")
    if purge:
        shutil.rmtree(paths.data_dir, ignore_errors=True)
        paths.settings.unlink(missing_ok=True)
        with suppress(OSError):  # the directory may contain other files
            paths.settings.parent.rmdir()
        tell(f"removed {paths.data_dir} and {paths.settings}")
        if paths.account is not None:
            remove_account()
            tell(f"removed the user {paths.account}")
    else:
        tell(f"kept {paths.data_dir} and {paths.settings}")
    if paths.account is not None and program.remove_program():
        tell(f"removed {program.HOME}")
