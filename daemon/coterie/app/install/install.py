"""Installs and uninstalls the service. Every installation step is idempotent."""

import grp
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
from coterie.app.data_directory import instance_lock
from coterie.app.init_and_join import MembershipRecord, read_token
from coterie.app.install import program
from coterie.app.install.apparmor_profile import PROFILE_FILE, allow_sandbox, deny_sandbox
from coterie.app.install.membership import (
    create_or_join,
    is_invitation_used,
    read_service_membership,
)
from coterie.app.install.paths import (
    ACCOUNT,
    ServicePaths,
    allocate_subordinate_ids,
    create_account,
    create_home,
    read_data_dir_setting,
    remove_account,
)
from coterie.app.install.systemd import Systemd
from coterie.app.install.unit_files import find_units_dir
from coterie.sandbox.untrusted_files import remove_tree
from coterie.settings.settings_file import read_settings_file
from coterie.system.apparmor import LAUNCHER_DIR, restricts_namespaces
from coterie.system.disk import translate_disk_errors
from coterie.system.locations import MEMBERSHIP_FILE, UNIT_NAME
from coterie.system.packages import format_package_command
from coterie_protocols.errors import NotFound, UserError

ProgressCallback = Callable[[str], None]

_GENERATED_MARKER: Final = (
    "# Written by `coterie service install`, again and again: put what you add in a file of its own."
)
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
_START_TIME_ERROR_S: Final = 1.0
"""The precision of process start times in /proc."""


@dataclass(frozen=True, slots=True)
class InstallOptions:
    """Installation options.

    `containers` and `gpus` are None to leave that support unchanged. With `later`, no coterie is created or joined.
    """

    token: str | None = None
    name: str = "home"
    later: bool = False
    containers: bool | None = None
    gpus: bool | None = None
    stop_daemon: Callable[[], str] | None = None
    """Stops the daemon that is running, in case it was started by hand, and returns a report."""


def install(paths: ServicePaths, options: InstallOptions, report: ProgressCallback) -> MembershipRecord | None:
    """Install the service, and start it if it belongs to a coterie.

    Return the membership record, if there is one. Raise UserError on failure.
    """
    invitation = None if options.token is None else read_token(options.token).certificate
    if options.containers:
        _require_podman(paths)
    if read_data_dir_setting(paths.settings) not in (None, paths.data_dir):
        raise UserError(
            f"{paths.settings}: `data_dir` is not supported: the service can only write to {paths.data_dir}",
            "remove the setting; to store the data on another disk, mount that disk at this path",
        )
    os.umask(0o022)
    systemd = Systemd(user=paths.account is None)
    may_replace = (paths.data_dir / MEMBERSHIP_FILE).exists() and systemd.is_running() and not systemd.is_active()
    if may_replace and options.stop_daemon is None:
        with instance_lock(paths.data_dir):
            pass  # fails if a daemon with an unknown socket is running, which must be stopped first
    command = _install_program(paths, report)
    if paths.account is not None:
        if create_account():
            report(f"created user and group {paths.account}")
        create_home(paths.data_dir)
        _allow_sandbox(paths.account, report)
    _write_settings(paths, report)
    _write_units(paths, command, options.containers, report)
    _configure_gpus(paths, options.gpus, report)
    if systemd.is_running():
        systemd.call("daemon-reload")
    systemd.call("enable", "--quiet", UNIT_NAME)
    membership = read_service_membership(paths)
    if membership is None and options.later:
        return None
    if options.stop_daemon is not None and may_replace:
        if membership is not None and invitation is not None:
            is_invitation_used(membership, invitation)  # its refusal must leave the daemon running
        report(options.stop_daemon())
    if membership is None or (invitation is not None and not is_invitation_used(membership, invitation)):
        if membership is not None and systemd.is_running():
            systemd.call("stop", UNIT_NAME)  # the daemon is still waiting to join with an older invitation
        report(create_or_join(command, paths, options.token, options.name))
    if systemd.is_running():
        _start(paths, command, systemd, report)
    return read_service_membership(paths)


def _allow_sandbox(account: str, report: ProgressCallback) -> None:
    try:
        if restricts_namespaces() and allow_sandbox(account):
            report(f"loaded {PROFILE_FILE}, which lets the user {account} create sandboxes")
    except UserError as error:  # the service still works with a weaker sandbox, so the package must not fail to install
        report(f"left AppArmor unchanged, so jobs get a weaker sandbox: {error.message}")


def _require_podman(paths: ServicePaths) -> None:
    if paths.account is None:
        raise UserError(
            "--containers only applies to the system service", "omit it: a user service can already use podman"
        )
    for name in ("podman", "newuidmap"):
        if shutil.which(name) is None:
            command = format_package_command("podman", "uidmap", "iptables")
            raise NotFound(f"`{name}` is not installed", f"install it: {command}")


def _install_program(paths: ServicePaths, report: ProgressCallback) -> Path:
    if paths.account is None:
        return program.find_current_program()
    command = program.find_current_program()
    if not program.is_system_wide():
        if program.copy_program():
            report(f"copied the program to {program.INSTALL_DIR}")
        command = program.INSTALL_DIR / "bin" / "coterie"
    if program.link_program(command):
        report(f"`coterie` now runs {command} for all users")
    return command


def _write_settings(paths: ServicePaths, report: ProgressCallback) -> None:
    if not paths.settings.exists():
        paths.settings.parent.mkdir(parents=True, exist_ok=True)
        paths.settings.write_text(_SETTINGS + (_GROUP_SETTING if paths.account else ""), encoding="utf-8")
        report(f"wrote {paths.settings}")
    elif paths.account and "socket_group" not in read_settings_file(paths.settings).values:
        report(f"left {paths.settings} unchanged; add `socket_group: {ACCOUNT}` to give that group access")


def _write_units(paths: ServicePaths, command: Path, containers: bool | None, report: ProgressCallback) -> None:
    units = find_units_dir()
    source = (units if paths.account else units / "user") / UNIT_NAME
    text = _EXEC_START.sub(lambda _: f"ExecStart={_quote_command(command)}", source.read_text(encoding="utf-8"))
    _write_unit(paths.unit, text, report)
    if containers and paths.account:
        if allocate_subordinate_ids():
            report(f"allocated subordinate user and group IDs to {paths.account} for containers")
        if _write_unit(paths.containers, (units / "containers.conf").read_text(encoding="utf-8"), report):
            report("disabled NoNewPrivileges and the system call filter, as podman requires")
    elif containers is False and paths.containers.exists():
        paths.containers.unlink()
        report(f"removed {paths.containers}")


def _configure_gpus(paths: ServicePaths, gpus: bool | None, report: ProgressCallback) -> None:
    if gpus and paths.account:  # a user service can already open the user's devices
        existing_groups = {group.gr_name for group in grp.getgrall()}
        groups = [name for name in ("render", "video") if name in existing_groups]  # they own /dev/kfd and /dev/dri
        text = (find_units_dir() / "gpus.conf").read_text(encoding="utf-8")
        if _write_unit(paths.gpus, text + "".join(f"SupplementaryGroups={name}\n" for name in groups), report):
            report("allowed the service to open this machine's GPUs")
    elif gpus is False and paths.gpus.exists():
        paths.gpus.unlink()
        report(f"removed {paths.gpus}")


def _write_unit(path: Path, text: str, report: ProgressCallback) -> bool:
    """Write a unit file and return whether it changed. A file that this command did not write is renamed to `*.old`."""
    text = f"{_GENERATED_MARKER}\n{text}"
    previous_text = path.read_text(encoding="utf-8") if path.exists() else text
    if path.exists() and previous_text == text:
        return False
    if not previous_text.startswith(_GENERATED_MARKER):
        path.replace(path.with_name(path.name + ".old"))
        report(f"saved the existing unit as {path}.old")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")
    report(f"wrote {path}")
    return True


def _quote_command(command: Path) -> str:
    """Quote a program path for systemd. See systemd.service(5), "Command lines"."""
    text = str(command).replace("%", "%%").replace("\\", "\\\\").replace('"', '\\"')
    return f'"{text}"' if " " in text else text


def _start(paths: ServicePaths, command: Path, systemd: Systemd, report: ProgressCallback) -> None:
    """Start the daemon, or restart it if its program, unit or settings have changed since it started."""
    before = systemd.get_properties("ActiveState", "MainPID")
    is_outdated = before["ActiveState"] == "active" and _get_start_time(int(before["MainPID"])) < _get_last_change_time(
        paths, command
    )
    systemd.start(restart=is_outdated)
    after = systemd.get_properties("MainPID", "StatusText")
    action = "restarted" if is_outdated else "already running" if after["MainPID"] == before["MainPID"] else "started"
    report(f"{action}: {after['StatusText']}")


def _get_start_time(pid: int) -> float:
    return psutil.Process(pid).create_time() + _START_TIME_ERROR_S


def _get_last_change_time(paths: ServicePaths, command: Path) -> float:
    """Return the time of the last change. This uses ctime, because package managers preserve mtime."""
    marker = command.parents[1] / program.MARKER_FILE
    source = marker if marker.exists() else Path(str(coterie.__file__))
    return max(
        path.stat().st_ctime
        for path in (source, paths.unit, paths.containers, paths.gpus, paths.settings, LAUNCHER_DIR)
        if path.exists()
    )


def uninstall(paths: ServicePaths, purge: bool, report: ProgressCallback) -> None:
    """Stop the daemon and remove its unit and program. With `purge`, also remove the data, settings and account."""
    systemd = Systemd(user=paths.account is None)
    if not paths.unit.exists() and not (purge and paths.data_dir.exists()):
        raise NotFound(
            f"the service is not installed: {paths.unit} does not exist", "install it: coterie service install"
        )
    if paths.unit.exists():
        systemd.call("disable", "--quiet", *(["--now"] if systemd.is_running() else []), UNIT_NAME)
        paths.unit.unlink()
        paths.containers.unlink(missing_ok=True)
        paths.gpus.unlink(missing_ok=True)
        with suppress(OSError):  # keep drop-ins that the administrator added
            paths.containers.parent.rmdir()
        if systemd.is_running():
            systemd.call("daemon-reload")
        report(f"stopped the daemon and removed {paths.unit}")
    with suppress(NotFound):  # the account may have been removed already
        if paths.account is not None and deny_sandbox(paths.account):
            report(f"removed the permission of the user {paths.account} to create sandboxes")
    if purge:
        with translate_disk_errors(paths.data_dir):
            remove_tree(paths.data_dir)
        paths.settings.unlink(missing_ok=True)
        with suppress(OSError):  # the directory may contain other files
            paths.settings.parent.rmdir()
        report(f"removed {paths.data_dir} and {paths.settings}")
        if paths.account is not None:
            remove_account()
            report(f"removed the user {paths.account}")
    else:
        report(f"kept {paths.data_dir} and {paths.settings}")
    if paths.account is not None and program.remove_program():
        report(f"removed {program.INSTALL_DIR}")
