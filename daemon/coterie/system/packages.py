"""Formats the command that installs system packages on this machine's distribution."""

import os
import platform
from collections.abc import Mapping
from typing import Final

_COMMANDS: Final = {
    "debian": "apt install",
    "fedora": "dnf install",
    "suse": "zypper install",
    "arch": "pacman -S",
    "alpine": "apk add",
}
"""By the `ID` or `ID_LIKE` of os-release(5)."""
_INSTRUCTIONS: Final = {"nixos": "add to environment.systemPackages:", "": "install the packages"}
_NAMES: Final[Mapping[str, Mapping[str, str]]] = {
    "fedora": {"uidmap": "shadow-utils", "iptables": "iptables-nft"},
    "suse": {"uidmap": "shadow"},
    "arch": {"uidmap": "shadow", "python3": "python"},
    "alpine": {"uidmap": "shadow-subids"},
    "nixos": {"uidmap": "shadow"},
}
"""The packages whose names differ from Debian's."""


def format_root_command(command: str) -> str:
    """Return a privileged command as this user has to type it. Root may not have sudo."""
    return command if os.geteuid() == 0 and "SUDO_USER" not in os.environ else f"sudo {command}"


def format_package_command(*packages: str) -> str:
    """Return the command that installs packages, which are named as on Debian."""
    try:
        release = platform.freedesktop_os_release()
    except OSError:
        release = {}
    names = (release.get("ID", ""), *release.get("ID_LIKE", "").split())
    family = next((name for name in names if name in _COMMANDS or name in _NAMES), "")
    command = _INSTRUCTIONS.get(family) or format_root_command(_COMMANDS[family])
    return " ".join((command, *(_NAMES.get(family, {}).get(package, package) for package in packages)))


def format_package_suggestion(*packages: str, quote: str = "") -> str:
    """Return that command for packages whose names are known only on Debian."""
    command = format_package_command(*packages)
    return f"{quote}{command}{quote}{'' if _COMMANDS['debian'] in command else ' (the name may differ here)'}"
