"""Checks and hints about how Coterie is installed."""

import sys

from coterie_protocols.errors import UserError


def require_posix() -> None:
    """Raise UserError on Windows."""
    if sys.platform in ("win32", "cygwin"):
        raise UserError("Coterie needs Linux: run it in WSL 2")


def require_linux(subject: str) -> None:
    """Raise UserError on other operating systems."""
    platform: str = sys.platform  # the annotation keeps type checkers from assuming their own platform
    if platform != "linux":
        raise UserError(
            f"{subject} needs Linux", "run it on a machine of the coterie; to add one: coterie peer add HOST"
        )


def format_install_command(*packages: str) -> str:
    """Return the command that installs optional packages into the environment of this process."""
    import shlex

    return shlex.join([sys.executable, "-m", "pip", "install", *packages])
