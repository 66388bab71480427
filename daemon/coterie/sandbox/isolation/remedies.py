"""Tells the owner of a machine how to give jobs the full sandbox."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from coterie.sandbox.processes.system_calls import is_setuid_disabled
from coterie.system.apparmor import format_allow_command, restricts_namespaces
from coterie.system.packages import format_package_command, format_root_command

_SYSCTLS: Final = (
    ("kernel/unprivileged_userns_clone", "0", "1"),
    ("user/max_user_namespaces", "0", "15000"),
)
"""Sysctls that can deny namespaces to unprivileged users, as (name, value that denies, value that allows)."""
NAMESPACE_SYSCTLS: Final = ("kernel/apparmor_restrict_unprivileged_userns", *(name for name, _, _ in _SYSCTLS))
TUN_HINT: Final = "give the daemon access to /dev/net/tun (for the system service: sudo coterie service install)"
OVERLAY_HINT: Final = "use Linux 5.11 or later with the data directory on a file system such as ext4, XFS or Btrfs"
FALLBACK_HINT: Final = "use Linux 5.12 or later and, in a container, allow namespaces and mounting /proc"


def format_ids_remedy() -> str:
    """Return how to give jobs more than one user ID."""
    if os.geteuid() == 0:
        return "use Linux 5.19 or later, with ext4, XFS or Btrfs for the system and the data directory"
    remedy = f"give Coterie's user subordinate IDs (`{format_package_command('uidmap')}`; see subuid(5))"
    if is_setuid_disabled():
        remedy = f"start Coterie without `no_new_privs`, which disables newuidmap, and {remedy}"
    return f"{remedy}, or for the system service, run `sudo coterie service install --containers`"


def format_slirp_hint(slirp_program: str | None) -> str:
    """Return a hint for enabling the sandbox, such as the commands to run.

    `slirp_program` is the value of `Confinement.slirp_program`.
    """
    if slirp_program == "":
        return format_package_command("slirp4netns")
    commands = list(_suggest_sysctl_commands(Path("/proc/sys")))
    if os.geteuid() != 0 and restricts_namespaces():
        commands.append(format_allow_command())
    return " and ".join(commands) or (f"{TUN_HINT}, or {FALLBACK_HINT}" if slirp_program else FALLBACK_HINT)


def _suggest_sysctl_commands(sysctl_dir: Path) -> Iterator[str]:
    for name, denying_value, allowing_value in _SYSCTLS:
        file = sysctl_dir / name
        if file.exists() and file.read_text().strip() == denying_value:
            yield format_root_command(f"sysctl -w {name.replace('/', '.')}={allowing_value}")
