"""The files of a service, and the user as whom it runs, with the subordinate ids by which that runs containers."""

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

from coterie.admin.install.unit_files import find_units_dir
from coterie.system.locations import (
    SYSTEM_CONFIG,
    SYSTEM_DATA_DIR,
    SYSTEM_UNITS,
    UNIT_NAME,
    user_data_dir,
    usual_config_files,
)
from coterie_protocols.errors import UserError

ACCOUNT: Final = "coterie"
"""User and group of the machine's daemon. Whoever is in the group may use its control socket."""


@dataclass(frozen=True, slots=True)
class ServicePlace:
    """`account` is None where the service runs as the user who installs it."""

    units: Path
    settings: Path
    data_dir: Path
    account: str | None

    @property
    def unit(self) -> Path:
        """The file of the service."""
        return self.units / UNIT_NAME

    @property
    def containers(self) -> Path:
        """The file that `--containers` adds."""
        return self.units / f"{UNIT_NAME}.d" / "containers.conf"


MACHINE: Final = ServicePlace(SYSTEM_UNITS, SYSTEM_CONFIG, SYSTEM_DATA_DIR, ACCOUNT)


def own_place() -> ServicePlace:
    """The place of a user's own service. Raises UserError where the settings cannot be read."""
    settings = next(iter(usual_config_files()))
    data_dir = data_dir_in(settings) or user_data_dir()
    return ServicePlace(settings.parents[1] / "systemd" / "user", settings, data_dir, None)


def data_dir_in(settings: Path) -> Path | None:
    """The data folder that a settings file names, if it does. Raises UserError."""
    from coterie.settings.settings_file import read_settings_file

    given = read_settings_file(settings).values.get("data_dir") if settings.exists() else None
    return Path(str(given)).expanduser() if given else None


SUBORDINATE_FILES: Final = (Path("/etc/subuid"), Path("/etc/subgid"))
_END_S_MAX: Final = 5.0
_SUBORDINATES: Final = 65_536
"""As many ids as an image may have owners of files."""
_SUBORDINATES_FROM: Final = 100_000


def make_account() -> bool:
    """Makes the user and the group; False where both are there."""
    if _is_known(pwd.getpwnam) and _is_known(grp.getgrnam):
        return False
    _run(["systemd-sysusers", str(find_units_dir() / "coterie.sysusers.conf")])
    return True


def make_home(home: Path) -> None:
    """The data directory, for the account alone. What root put there, say by `sudo coterie join`, is given to it."""
    account = pwd.getpwnam(ACCOUNT)
    home.mkdir(mode=0o700, parents=True, exist_ok=True)
    if any(path.lstat().st_uid == 0 for path in (home, *home.iterdir())):
        for path in (home, *home.rglob("*")):
            if path.lstat().st_uid == 0:  # podman keeps files there that belong to others
                os.chown(path, account.pw_uid, account.pw_gid, follow_symlinks=False)


def give_subordinates() -> bool:
    """Lets the account have the users and groups of an image, by ids that nobody else has; False where it may."""
    lines = [line.split(":") for file in SUBORDINATE_FILES if file.exists() for line in file.read_text().splitlines()]
    ranges = [(line[0], int(line[1]) + int(line[2])) for line in lines if len(line) == 3]
    if any(name == ACCOUNT for name, _ in ranges):
        return False
    first = max([_SUBORDINATES_FROM, *(end for _, end in ranges)])
    span = f"{first}-{first + _SUBORDINATES - 1}"
    _run(["usermod", "--add-subuids", span, "--add-subgids", span, ACCOUNT])
    return True


def remove_account() -> None:
    """Removes the user with what it still runs, and the group, which userdel leaves where it has other members."""
    if _is_known(pwd.getpwnam):
        left = [each for each in psutil.process_iter(["username"]) if each.info["username"] == ACCOUNT]
        for process in left:  # podman leaves one in the session of who called it
            with suppress(psutil.NoSuchProcess):
                process.kill()
        psutil.wait_procs(left, _END_S_MAX)
        _run(["userdel", ACCOUNT])
    if _is_known(grp.getgrnam):
        _run(["groupdel", ACCOUNT])


def _is_known(find: Callable[[str], object]) -> bool:
    try:
        find(ACCOUNT)
    except KeyError:
        return False
    return True


def _run(command: list[str]) -> None:
    try:
        ended = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    except FileNotFoundError:
        raise UserError(f"there is no `{command[0]}` on this machine", f"make the user {ACCOUNT} yourself") from None
    if ended.returncode:
        raise UserError(f"{command[0]} failed: {ended.stderr.strip()}", "mend that, and repeat the command")
