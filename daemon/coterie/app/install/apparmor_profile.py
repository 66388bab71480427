"""Installs and removes the AppArmor profile and its launchers. See `coterie.system.apparmor`."""

import os
import pwd
import shutil
import subprocess
from pathlib import Path
from typing import Final

from coterie.app.install.unit_files import find_units_dir
from coterie.system.apparmor import get_launcher
from coterie.system.disk import translate_disk_errors
from coterie.system.packages import format_package_command
from coterie_protocols.errors import NotFound, UserError

PROFILE_FILE: Final = Path("/etc/apparmor.d/coterie")
"""AppArmor loads the profiles in this directory at boot."""
PARSER_S_MAX: Final = 60.0
_LAUNCHER: Final = '#!/bin/sh\n# Runs a command in the AppArmor profile `coterie`.\nexec "$@"\n'


def allow_sandbox(user: str) -> bool:
    """Load the profile, and let a user enter it. Return whether anything has changed. Raise UserError on failure."""
    launcher = get_launcher(user_id := _find_user_id(user))
    source = find_units_dir() / "coterie.apparmor"
    _load_profile(source)  # first, because a profile that cannot be loaded would cause an error at each boot
    profile = source.read_bytes()
    if launcher.exists() and PROFILE_FILE.exists() and PROFILE_FILE.read_bytes() == profile:
        return False
    with translate_disk_errors(PROFILE_FILE):
        PROFILE_FILE.write_bytes(profile)
        PROFILE_FILE.chmod(0o644)
    with translate_disk_errors(launcher):
        for directory in (launcher.parents[1], launcher.parent):
            if not directory.exists():
                directory.mkdir()
                directory.chmod(0o755)
        launcher.unlink(missing_ok=True)
        launcher.touch(0o500)
        launcher.write_text(_LAUNCHER, encoding="ascii")
        os.chown(launcher, user_id, -1)
    return True


def deny_sandbox(user: str) -> bool:
    """Remove a user's launcher, and the profile with the last one. Return whether the user had a launcher."""
    if not (launcher := get_launcher(_find_user_id(user))).exists():
        return False
    launcher.unlink()
    if not any(launcher.parent.iterdir()):
        launcher.parent.rmdir()
        PROFILE_FILE.unlink(missing_ok=True)  # it stays loaded until the next boot, but nothing can enter it
    return True


def _find_user_id(user: str) -> int:
    try:
        return int(user) if user.isdecimal() and int(user) < 2**32 - 1 else pwd.getpwnam(user).pw_uid
    except (KeyError, ValueError):
        raise NotFound(f"there is no user {user!r}", "give the name of the user who runs Coterie") from None


def _find_parser() -> str:
    if (parser := shutil.which("apparmor_parser", path="/usr/sbin:/sbin:/usr/bin")) is None:
        raise NotFound("`apparmor_parser` is not installed", f"install it: {format_package_command('apparmor')}")
    return parser


def _load_profile(profile: Path) -> None:
    try:
        command = [_find_parser(), "--replace", "--skip-cache", str(profile)]
        result = subprocess.run(command, capture_output=True, text=True, timeout=PARSER_S_MAX, check=False)
    except subprocess.TimeoutExpired:
        raise UserError(f"apparmor_parser did not finish in {PARSER_S_MAX:g} s", "try again") from None
    if result.returncode:
        hint = "the profile needs AppArmor 4, and a system that is allowed to load profiles"
        raise UserError(f"cannot load the AppArmor profile: {result.stderr.strip()}", hint)
