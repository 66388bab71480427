"""Finds the services that are installed, and names the packages of those that are not."""

import os
from dataclasses import dataclass
from typing import Final

INIT_DIR: Final = "/etc/init.d"
_UNIT_DIRS: Final = (
    *("/etc/systemd/system", "/run/systemd/system", "/usr/local/lib/systemd/system"),
    *("/usr/lib/systemd/system", "/lib/systemd/system"),
)
_ALIASES: Final = (("mariadb", "mysql", "mysqld"), ("redis-server", "redis"))
_PACKAGES: Final = {
    **dict.fromkeys(("mysql", "mysqld"), "default-mysql-server"),
    **dict.fromkeys(("ssh", "sshd"), "openssh-server"),
    "docker": "docker.io",
    "mariadb": "mariadb-server",
    "mongod": "mongodb-org",
    "named": "bind9",
    "redis": "redis-server",
}
"""The Debian or Ubuntu packages that are not named after their service."""


@dataclass(frozen=True, slots=True)
class Service:
    """An installed service. It has a systemd unit, an init script or both. The path of a missing one is empty."""

    name: str
    unit_file: str
    init_script: str


def normalize_name(name: str) -> str:
    """Return the service that `systemctl` means by `name`. One service runs all of PostgreSQL's clusters."""
    return "postgresql" if name.startswith("postgresql@") else name.removesuffix(".service")


def find_service(name: str) -> Service | None:
    """Return the installed service with this name or alias. Its `name` is the same for all of its aliases."""
    name = normalize_name(name)
    if "/" in name:
        return None
    for alias in next((aliases for aliases in _ALIASES if name in aliases), (name,)):
        unit_file = next(filter(os.path.isfile, (f"{directory}/{alias}.service" for directory in _UNIT_DIRS)), "")
        init_script = f"{INIT_DIR}/{alias}" if os.path.isfile(f"{INIT_DIR}/{alias}") else ""
        if unit_file or init_script:
            return Service(alias, unit_file, init_script)
    return None


def find_missing_package(name: str) -> str | None:
    """Return the package that provides a service, such as `postgresql.service`, or None if it is installed."""
    name = normalize_name(name)
    return None if find_service(name) else _PACKAGES.get(name, name)
