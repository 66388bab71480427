"""Keeps the answer of an isolation trial until the machine starts anew, for commands that end after one run.

Whoever takes the answer puts it back when a job has run behind these walls. So one that no longer holds costs one run
at most, and no step ever runs without the walls that it tells of.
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
"""The lines of /proc/self/status that tell what this process may do."""
_NAMESPACES: Final = ("mnt", "net", "pid", "user")


class KeptTrial:
    """The answer, in a file: all that it depends on, as it was when a confinement worked."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def take(self, confinement: Confinement) -> bool:
        """Did it work, and has nothing changed since that we know of?"""
        try:
            kept = self._path.read_text(encoding="utf-8")
            self._path.unlink()
        except (OSError, ValueError):
            return False
        return kept == _circumstances(confinement)

    def keep(self, confinement: Confinement) -> None:
        """Notes that a job has run with it."""
        with suppress(OSError):
            self._path.write_text(_circumstances(confinement), encoding="utf-8")


def _circumstances(confinement: Confinement) -> str:
    files = (_STARTED, _PROFILE, *(f"/proc/sys/{switch}" for switch in KERNEL_SWITCHES))
    status = [line for line in _read("/proc/self/status").splitlines() if line.startswith(_STATUS)]
    namespaces = [os.readlink(f"/proc/self/ns/{name}") for name in _NAMESPACES]
    program = (sys.version, os.stat(walls.__file__).st_ctime_ns)
    return ascii((confinement, program, namespaces, status, [_read(file) for file in files]))


def _read(file: str) -> str:
    """Its text; nothing where this kernel has no such file."""
    try:
        with open(file, errors="replace") as opened:
            return opened.read()
    except OSError:
        return ""
