"""Caches a successful isolation probe until the next reboot, for CLI commands that exit after one run.

Reading the cache removes the entry, and the caller saves it again after a job has run in the sandbox. A stale entry
therefore fails at most one run, and no step ever runs without the expected sandbox.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from coterie.sandbox.isolation.isolation import KERNEL_SWITCHES, Confinement
from coterie.sandbox.processes import walls

_STARTED: Final = "/proc/sys/kernel/random/boot_id"
_PROFILE: Final = "/proc/self/attr/current"
_STATUS: Final = ("Uid", "Gid", "Groups", "NoNewPrivs", "Seccomp", "CapEff", "CapBnd")
"""The fields of /proc/self/status that describe this process's privileges."""
_NAMESPACES: Final = ("mnt", "net", "pid", "user")


class KeptTrial:
    """A file with a fingerprint of everything that a successful probe depended on."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def take(self, confinement: Confinement) -> bool:
        """Remove the cache entry, and return whether it matches `confinement` and the current system state."""
        try:
            fingerprint = self._path.read_text(encoding="utf-8")
            self._path.unlink()
        except (OSError, ValueError):
            return False
        return fingerprint == _circumstances(confinement)

    def keep(self, confinement: Confinement) -> None:
        """Record that a job has run with `confinement`."""
        with suppress(OSError):
            self._path.write_text(_circumstances(confinement), encoding="utf-8")


def _circumstances(confinement: Confinement) -> str:
    files = (_STARTED, _PROFILE, *(f"/proc/sys/{sysctl}" for sysctl in KERNEL_SWITCHES))
    status = [line for line in _read("/proc/self/status").splitlines() if line.startswith(_STATUS)]
    namespaces = [os.readlink(f"/proc/self/ns/{name}") for name in _NAMESPACES]
    program = (sys.version, os.stat(walls.__file__).st_ctime_ns)
    return ascii((confinement, program, namespaces, status, [_read(file) for file in files]))


def _read(file: str) -> str:
    """Return a file's content, or an empty string if this kernel does not provide the file."""
    try:
        with open(file, errors="replace") as stream:
            return stream.read()
    except OSError:
        return ""
