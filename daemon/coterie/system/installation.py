"""Checks and hints about how Coterie is installed."""

import sys

from coterie_protocols.errors import UserError


def require_linux() -> None:
    """Raise UserError on other operating systems."""
    platform: str = sys.platform  # the annotation keeps type checkers from assuming their own platform
    if platform != "linux":
        alternative = "WSL 2" if platform in ("win32", "cygwin") else "a Linux virtual machine, such as Lima or UTM"
        raise UserError(f"Coterie needs Linux: run it in {alternative}")


def format_install_command(*packages: str) -> str:
    """Return the command that installs optional packages into the environment of this process."""
    import shlex

    return shlex.join([sys.executable, "-m", "pip", "install", *packages])
