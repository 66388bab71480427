"""Caches a successful isolation probe until the next reboot, for CLI commands that exit after one run.

Reading the cache removes the entry, and the caller saves it again after a job has run in the sandbox. A stale entry
therefore fails at most one run, and no step ever runs without the expected sandbox.
"""

import os
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

from coterie.sandbox.isolation.isolation import Confinement
from coterie.sandbox.isolation.remedies import NAMESPACE_SYSCTLS
from coterie.sandbox.processes import namespaces as sandbox_module

_BOOT_ID_FILE: Final = "/proc/sys/kernel/random/boot_id"
_LSM_PROFILE_FILE: Final = "/proc/self/attr/current"
_STATUS_FIELDS: Final = ("Uid", "Gid", "Groups", "NoNewPrivs", "Seccomp", "CapEff", "CapBnd")
"""The fields of /proc/self/status that describe this process's privileges."""
_NAMESPACES: Final = ("mnt", "net", "pid", "user")


class ProbeCache:
    """A file with a fingerprint of everything that a successful probe depended on."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved: Confinement | None = None
        self._best: Confinement | None = None

    def take(self, *candidates: Confinement) -> Confinement | None:
        """Remove the cache entry, and return the candidate that it confirms for the current system state.

        The first candidate is the best. If that has changed, as after installing a program, no weaker one is confirmed.
        """
        self._saved, self._best = None, candidates[0]
        try:
            fingerprint = self._path.read_text(encoding="utf-8")
            self._path.unlink()
        except (OSError, ValueError):
            return None
        return next((item for item in candidates if fingerprint == _build_fingerprint(item, candidates[0])), None)

    def save(self, confinement: Confinement) -> None:
        """Record that a job has run with `confinement`."""
        if confinement == self._saved:
            return
        self._saved = confinement
        with suppress(OSError):
            self._path.write_text(_build_fingerprint(confinement, self._best or confinement), encoding="utf-8")


def _build_fingerprint(confinement: Confinement, best: Confinement) -> str:
    files = (_BOOT_ID_FILE, _LSM_PROFILE_FILE, *(f"/proc/sys/{sysctl}" for sysctl in NAMESPACE_SYSCTLS))
    status = [line for line in _read("/proc/self/status").splitlines() if line.startswith(_STATUS_FIELDS)]
    namespaces = [os.readlink(f"/proc/self/ns/{name}") for name in _NAMESPACES]
    program = (sys.version, os.stat(sandbox_module.__file__).st_ctime_ns)
    return ascii((confinement, best, program, namespaces, status, [_read(file) for file in files]))


def _read(file: str) -> str:
    """Return a file's content, or an empty string if this kernel does not provide the file."""
    try:
        with open(file, errors="replace") as stream:
            return stream.read()
    except OSError:
        return ""
