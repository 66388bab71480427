"""Notices and explains a try's writes outside its project. The sandbox makes most of them fail."""

import os
import re
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

WATCHED_VARIABLE: Final = "COTERIE_WATCHED_DIRS"
"""The runner sets it in a sandbox. It has the directories that the sandbox could not close, one in each line."""
COMMAND_HINT: Final = "a job cannot write outside its project; write to a relative path with --output, or use a volume"
MAP_HINT: Final = "a job cannot write outside its project; return the data or a `File`, or use a volume"
_DENIED: Final = ("read-only file system", "permission denied")
_MISSING: Final = ("no such file or directory", "directory nonexistent")
_PATH: Final = r"""(?<=[\s'"`\u2018])(?:\.\.)?/[^\s'"`\u2019:]+"""


class OutsideWrites:
    """Create it after the set-up, whose files are not results. It finds nothing unless the job is sandboxed."""

    def __init__(self) -> None:
        self._own_dirs = tuple(f"{os.environ.get(name)}/" for name in ("HOME", "RUNNER_TEMP", "GITHUB_WORKSPACE"))
        self._is_sandboxed = WATCHED_VARIABLE in os.environ
        self._names: dict[str, set[str]] = {}
        for directory in os.environ.get(WATCHED_VARIABLE, "").splitlines():
            with suppress(OSError):  # a try cannot write there either
                # The time changes when the job adds an entry, and not when the machine adds one below an overlay.
                os.utime(directory, ns=(0, 0))
                self._names[directory] = set(os.listdir(directory))

    def find(self, own_dir: str = "") -> str:
        """Return an error if there is a new entry. Later tries fail too, because they may have written into it.

        The try had `own_dir` to itself, so what it has written there is kept with its left files.
        """
        for directory, known in self._names.items():
            if directory == own_dir or not os.stat(directory).st_mtime_ns:
                continue
            for name in sorted(set(os.listdir(directory)) - known):
                path = os.path.join(directory, name)
                if not name.startswith(".") and not is_packaged(path):
                    return f"{path} was created, and would be lost"
                known.add(name)
        return ""

    def is_cause(self, error_lines: Iterable[str]) -> bool:
        """Return whether a failed try has complained about a path outside its own directories."""
        for line in error_lines if self._is_sandboxed else ():
            paths = [path for path in re.findall(_PATH, line) if not path.startswith(self._own_dirs)]
            if paths and any(error in line.lower() for error in _DENIED):
                return True
            lacks_parent = any(not os.path.isdir(os.path.dirname(path)) for path in paths)
            if lacks_parent and any(error in line.lower() for error in _MISSING):
                return True
        return False


def is_packaged(path: str) -> bool:
    try:
        return subprocess.run(["dpkg-query", "--search", path], capture_output=True, check=False).returncode == 0
    except FileNotFoundError:
        return False
