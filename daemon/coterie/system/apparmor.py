"""Enters the AppArmor profile that lets Coterie create user namespaces on Ubuntu 24.04 and later.

The profile is attached to small launchers, one for each user that root has allowed, and never to Python. A process
cannot enter it by name instead, because Ubuntu can keep the restriction across such a change of profile.
"""

import os
import pwd
import shlex
import sys
from pathlib import Path
from typing import Final

LAUNCHER_DIR: Final = Path("/usr/local/libexec/coterie")
_RESTRICTION_FILE: Final = Path("/proc/sys/kernel/apparmor_restrict_unprivileged_userns")


def restricts_namespaces() -> bool:
    """Return whether AppArmor denies user namespaces to unprivileged programs that have no profile."""
    try:
        return _RESTRICTION_FILE.read_text(encoding="ascii").strip() == "1"
    except OSError:
        return False


def get_launcher(user_id: int) -> Path:
    return LAUNCHER_DIR / f"sandbox-{user_id}"


def add_launcher(*command: str) -> list[str]:
    """Return a command that creates user namespaces, preceded by this user's launcher if there is one."""
    launcher = get_launcher(os.geteuid())
    return [str(launcher), *command] if os.access(launcher, os.X_OK) else list(command)


def format_allow_command() -> str:
    """Return the command that gives this user a launcher. sudo ignores PATH, so the program has its full path."""
    programs = (Path(sys.prefix, "bin/coterie"), Path(sys.prefix).parent / "bin/coterie")  # the latter in a package
    program = next((str(path) for path in programs if os.access(path, os.X_OK)), "coterie")
    try:
        user = pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        user = str(os.geteuid())
    return shlex.join(["sudo", program, "service", "allow-sandbox", user])
