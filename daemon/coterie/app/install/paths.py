"""The service's file paths and user account, including the subordinate IDs that containers need."""

import grp
import os
import pwd
import subprocess
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from coterie.app.install.unit_files import find_units_dir
from coterie.system.locations import (
    SYSTEM_CONFIG,
    SYSTEM_DATA_DIR,
    SYSTEM_UNITS,
    UNIT_NAME,
    get_user_data_dir,
    list_default_config_files,
)
from coterie_protocols.errors import UserError

ACCOUNT: Final = "coterie"
"""The user and group of the system daemon. Members of the group may use its control socket."""


@dataclass(frozen=True, slots=True)
class ServicePaths:
    """The paths of a service. `account` is None for a user service."""

    units: Path
    settings: Path
    data_dir: Path
    account: str | None

    @property
    def unit(self) -> Path:
        """The unit file."""
        return self.units / UNIT_NAME

    @property
    def containers(self) -> Path:
        """The drop-in file that `--containers` adds."""
        return self.units / f"{UNIT_NAME}.d" / "containers.conf"

    @property
    def gpus(self) -> Path:
        """The drop-in file that `--gpus` adds."""
        return self.units / f"{UNIT_NAME}.d" / "gpus.conf"


SYSTEM_SERVICE_PATHS: Final = ServicePaths(SYSTEM_UNITS, SYSTEM_CONFIG, SYSTEM_DATA_DIR, ACCOUNT)


def get_user_service_paths() -> ServicePaths:
    """Return the paths of the current user's service. Raise UserError if the settings cannot be read."""
    settings = next(iter(list_default_config_files()))
    data_dir = read_data_dir_setting(settings) or get_user_data_dir()
    return ServicePaths(settings.parents[1] / "systemd" / "user", settings, data_dir, None)


def read_data_dir_setting(settings: Path) -> Path | None:
    """Return the `data_dir` of a settings file, or None if it is not set. Raise UserError if the file is invalid."""
    from coterie.settings.settings_file import read_settings_file

    value = read_settings_file(settings).values.get("data_dir") if settings.exists() else None
    return Path(str(value)).expanduser() if value else None


SUBORDINATE_FILES: Final = (Path("/etc/subuid"), Path("/etc/subgid"))
_EXIT_WAIT_S_MAX: Final = 5.0
_SUBORDINATE_ID_COUNT: Final = 65_536
"""Enough IDs for every file owner in a container image."""
_SUBORDINATE_ID_MIN: Final = 100_000


def create_account() -> bool:
    """Create the user and group. Return False if both already exist."""
    if _account_exists(pwd.getpwnam) and _account_exists(grp.getgrnam):
        return False
    _run(["systemd-sysusers", str(find_units_dir() / "coterie.sysusers.conf")])
    return True


def create_home(home: Path) -> None:
    """Create the account's private data directory.

    Files that root created there, for example with `sudo coterie join`, are reassigned to the account.
    """
    account = pwd.getpwnam(ACCOUNT)
    home.mkdir(mode=0o700, parents=True, exist_ok=True)
    if any(path.lstat().st_uid == 0 for path in (home, *home.iterdir())):
        for path in (home, *home.rglob("*")):
            if path.lstat().st_uid == 0:  # podman stores files owned by subordinate IDs here
                os.chown(path, account.pw_uid, account.pw_gid, follow_symlinks=False)


def allocate_subordinate_ids() -> bool:
    """Allocate an unused range of subordinate user and group IDs. Return False if the account already has one."""
    lines = [line.split(":") for file in SUBORDINATE_FILES if file.exists() for line in file.read_text().splitlines()]
    ranges = [(line[0], int(line[1]) + int(line[2])) for line in lines if len(line) == 3]
    if any(name == ACCOUNT for name, _ in ranges):
        return False
    first = max([_SUBORDINATE_ID_MIN, *(end for _, end in ranges)])
    span = f"{first}-{first + _SUBORDINATE_ID_COUNT - 1}"
    _run(["usermod", "--add-subuids", span, "--add-subgids", span, ACCOUNT])
    return True


def remove_account() -> None:
    """Kill the user's processes, then delete the user and the group. userdel keeps a group that has other members."""
    if _account_exists(pwd.getpwnam):
        processes = [
            candidate for candidate in psutil.process_iter(["username"]) if candidate.info["username"] == ACCOUNT
        ]
        for process in processes:  # podman leaves a process in its caller's session
            with suppress(psutil.NoSuchProcess):
                process.kill()
        psutil.wait_procs(processes, _EXIT_WAIT_S_MAX)
        _run(["userdel", ACCOUNT])
    if _account_exists(grp.getgrnam):
        _run(["groupdel", ACCOUNT])


def _account_exists(find: Callable[[str], object]) -> bool:
    try:
        find(ACCOUNT)
    except KeyError:
        return False
    return True


def _run(command: list[str]) -> None:
    try:
        process = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    except FileNotFoundError:
        raise UserError(f"`{command[0]}` is not installed", f"create the user {ACCOUNT} manually") from None
    if process.returncode:
        raise UserError(f"{command[0]} failed: {process.stderr.strip()}", "fix the problem and run the command again")
