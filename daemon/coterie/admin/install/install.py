"""Installs the service, step by step, and removes it; a step does nothing where its result is there already."""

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
# Settings of this daemon. `coterie config` prints every one, with its default.

# Jobs run behind walls, or not at all. `coterie doctor` tells what works on this machine.
isolation: walled
"""
_GROUP_SETTING: Final = f"""
# Members of this group may use the daemon: sudo usermod -aG {ACCOUNT} NAME
socket_group: {ACCOUNT}
"""
_EXEC_START: Final = re.compile(r"^ExecStart=\S+", re.MULTILINE)
_CLOCK_ERROR_S: Final = 1.0
"""The error of the start of a process in /proc."""


@dataclass(frozen=True, slots=True)
class InstallOptions:
    """The options of an installation. `containers` is None for no change; `later`: neither found nor join."""

    token: str | None = None
    name: str = "home"
    later: bool = False
    containers: bool | None = None


def install(place: ServicePlace, options: InstallOptions, tell: Tell) -> Founding | None:
    """Installs the service, and starts it if it belongs to a coterie: the one that is returned. Raises UserError."""
    invitation = None if options.token is None else certificate_in(options.token)
    if options.containers:
        _require_podman(place)
    if data_dir_in(place.settings) not in (None, place.data_dir):
        raise UserError(
            f"{place.settings}: `data_dir`: the service has its data in {place.data_dir}, and can write nowhere else",
            "remove the setting; to have the data on another disk, mount that there",
        )
    os.umask(0o022)
    systemd = Systemd(user=place.account is None)
    if (place.data_dir / FOUNDING_FILE).exists() and not systemd.is_active():
        with instance_lock(place.data_dir):
            pass  # or a daemon runs there that somebody started by hand: it has to be stopped first
    command = _program(place, tell)
    if place.account is not None:
        if make_account():
            tell(f"made the user and the group {place.account}")
        make_home(place.data_dir)
    _write_settings(place, tell)
    _write_units(place, command, options.containers, tell)
    if systemd.runs():
        systemd.call("daemon-reload")
    systemd.call("enable", "--quiet", UNIT_NAME)
    founding = membership_of(place)
    if founding is None and options.later:
        return None
    if founding is None or (invitation is not None and not is_used(founding, invitation)):
        if founding is not None and systemd.runs():
            systemd.call("stop", UNIT_NAME)  # it waits to be let in by an older invitation
        tell(enter(command, place, options.token, options.name))
    if systemd.runs():
        _start(place, command, systemd, tell)
    return membership_of(place)


def _require_podman(place: ServicePlace) -> None:
    if place.account is None:
        raise UserError("--containers is for the machine's service", "leave it out: yours can use podman as it is")
    for name in ("podman", "newuidmap"):
        if shutil.which(name) is None:
            raise NotFound(
                f"there is no `{name}` on this machine", "install it: sudo apt install podman uidmap iptables"
            )


def _program(place: ServicePlace, tell: Tell) -> Path:
    if place.account is None:
        return program.this_program()
    command = program.this_program()
    if not program.is_for_all():
        if program.copy_program():
            tell(f"copied the program to {program.HOME}")
        command = program.HOME / "bin" / "coterie"
    if program.link_program(command):
        tell(f"`coterie` is {command} now, for all users")
    return command


def _write_settings(place: ServicePlace, tell: Tell) -> None:
    if not place.settings.exists():
        place.settings.parent.mkdir(parents=True, exist_ok=True)
        place.settings.write_text(_SETTINGS + (_GROUP_SETTING if place.account else ""), encoding="utf-8")
        tell(f"wrote {place.settings}")
    elif place.account and "socket_group" not in read_settings_file(place.settings).values:
        tell(f"left {place.settings} as it is; `socket_group: {ACCOUNT}` there lets members of that group in")


def _write_units(place: ServicePlace, command: Path, containers: bool | None, tell: Tell) -> None:
    units = find_units_dir()
    source = (units if place.account else units / "user") / UNIT_NAME
    text = _EXEC_START.sub(lambda _: f"ExecStart={_quoted(command)}", source.read_text(encoding="utf-8"))
    _write_unit(place.unit, text, tell)
    if containers and place.account:
        if give_subordinates():
            tell(f"gave {place.account} subordinate users and groups, for those of images")
        if _write_unit(place.containers, (units / "containers.conf").read_text(encoding="utf-8"), tell):
            tell("gave up NoNewPrivileges and the filter of system calls, as podman needs")
    elif containers is False and place.containers.exists():
        place.containers.unlink()
        tell(f"removed {place.containers}")


def _write_unit(path: Path, text: str, tell: Tell) -> bool:
    """Writes what is not there already; what somebody else wrote is kept beside it."""
    text = f"{_MADE_BY}\n{text}"
    before = path.read_text(encoding="utf-8") if path.exists() else text
    if path.exists() and before == text:
        return False
    if not before.startswith(_MADE_BY):
        path.replace(path.with_name(path.name + ".old"))
        tell(f"kept the unit that was there as {path}.old")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")
    tell(f"wrote {path}")
    return True


def _quoted(command: Path) -> str:
    """Writes the path of a program as systemd reads it: systemd.service(5), "Command lines"."""
    text = str(command).replace("%", "%%").replace("\\", "\\\\").replace('"', '\\"')
    return f'"{text}"' if " " in text else text


def _start(place: ServicePlace, command: Path, systemd: Systemd, tell: Tell) -> None:
    """Starts the daemon, or again where one runs that is older than the program, its unit or its settings."""
    before = systemd.properties("ActiveState", "MainPID")
    outdated = before["ActiveState"] == "active" and _started_at(int(before["MainPID"])) < _changed_at(place, command)
    systemd.start(again=outdated)
    now = systemd.properties("MainPID", "StatusText")
    done = "restarted" if outdated else "it runs" if now["MainPID"] == before["MainPID"] else "started"
    tell(f"{done}: {now['StatusText']}")


def _started_at(pid: int) -> float:
    return psutil.Process(pid).create_time() + _CLOCK_ERROR_S


def _changed_at(place: ServicePlace, command: Path) -> float:
    """The time of the last change, by that of the inode, which packages cannot bring along."""
    copied = command.parents[1] / program.MARK
    source = copied if copied.exists() else Path(str(coterie.__file__))
    return max(path.stat().st_ctime for path in (source, place.unit, place.containers, place.settings) if path.exists())


def uninstall(place: ServicePlace, purge: bool, tell: Tell) -> None:
    """Stops the daemon and removes its unit and program; `purge` removes data, settings and the account too."""
    systemd = Systemd(user=place.account is None)
    if not place.unit.exists() and not (purge and place.data_dir.exists()):
        raise NotFound(f"no service is installed: there is no {place.unit}", "install it: coterie service install")
    if place.unit.exists():
        systemd.call("disable", "--quiet", *(["--now"] if systemd.runs() else []), UNIT_NAME)
        place.unit.unlink()
        place.containers.unlink(missing_ok=True)
        with suppress(OSError):  # what the owner added stays
            place.containers.parent.rmdir()
        if systemd.runs():
            systemd.call("daemon-reload")
        tell(f"stopped the daemon, and removed {place.unit}")
    if purge:
        shutil.rmtree(place.data_dir, ignore_errors=True)
        place.settings.unlink(missing_ok=True)
        with suppress(OSError):  # others may have put files there
            place.settings.parent.rmdir()
        tell(f"removed {place.data_dir} and {place.settings}")
        if place.account is not None:
            remove_account()
            tell(f"removed the user {place.account}")
    else:
        tell(f"kept {place.data_dir} and {place.settings}")
    if place.account is not None and program.remove_program():
        tell(f"removed {program.HOME}")
