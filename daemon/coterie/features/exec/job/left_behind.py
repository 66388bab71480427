"""Finds the files that a command has changed, but that are deleted with its job."""

import os
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

NAMES_MAX: Final = 5
NAME_CHARS_MAX: Final = 200


class _Version(NamedTuple):
    inode: int
    size: int
    modified_ns: int


class ChangeFinder:
    """Compares the source tree and the home directory with what they were at its creation.

    The command runs in `directory`. Changes in the `kept` directories, which can include the source tree, are not lost.
    """

    def __init__(self, source: Path, home: Path, directory: Path, kept: Collection[Path]) -> None:
        self._source = source
        self._home = home
        self._directory = directory
        self._kept = set(map(str, kept))
        self._source_before = self._scan_source()
        self._home_before = self._scan_home()

    def _scan_source(self) -> dict[str, _Version]:
        if str(self._source) in self._kept:
            return {}
        return dict(_scan(self._source, self._kept, skips_hidden=False))

    def _scan_home(self) -> dict[str, _Version]:
        runners_own = set(map(str, self._source.parents))  # the sandbox has the source tree and TMPDIR in ~/work
        return dict(_scan(self._home, runners_own, skips_hidden=True))

    def ignore(self, paths: Iterable[Path]) -> None:
        for path in map(os.path.normpath, paths):
            self._kept.add(path)
            self._source_before.pop(path, None)

    def list_warnings(self) -> list[str]:
        warnings: list[str] = []
        if paths := _compare(self._source_before, self._scan_source()):
            names = _format_some([os.path.relpath(path, self._directory) for path in paths])
            warnings.append(
                f"the command changed files that do not come back: {names}; "
                "to get them, write them to a subdirectory, and name that with --output"
            )
        if paths := _compare(self._home_before, self._scan_home()):
            names = _format_some([f"~/{os.path.relpath(path, self._home)}" for path in paths])
            warnings.append(
                f"the command changed files in the job's home directory, which do not come back: {names}; "
                "to get them, write them to a subdirectory of the current one, and name that with --output"
            )
        return warnings


def _scan(top: Path, omitted: Collection[str], *, skips_hidden: bool) -> Iterator[tuple[str, _Version]]:
    pending = [str(top)]
    while pending:
        for entry in _list_entries(pending.pop()):
            if entry.path in omitted or (skips_hidden and entry.name.startswith(".")):
                continue
            with suppress(OSError):  # a process in the background has removed it
                if not entry.is_dir(follow_symlinks=False):
                    status = entry.stat(follow_symlinks=False)
                    yield entry.path, _Version(status.st_ino, status.st_size, status.st_mtime_ns)
                elif not is_bookkeeping(entry.path):
                    pending.append(entry.path)


def _list_entries(directory: str) -> list[os.DirEntry[str]]:
    try:
        return list(os.scandir(directory))
    except OSError:  # a directory that cannot be read must not fail a command that has succeeded
        return []


def is_bookkeeping(directory: str) -> bool:
    """Tools mark their caches with CACHEDIR.TAG. Only hidden ones count, because Cargo also marks its results."""
    name = os.path.basename(directory)
    if name in (".git", "__pycache__"):
        return True
    return name.startswith(".") and os.path.exists(os.path.join(directory, "CACHEDIR.TAG"))


def _compare(before: dict[str, _Version], after: dict[str, _Version]) -> list[str]:
    """Return the new, changed and deleted paths, those nearest to the top first."""
    paths = {path for path, _ in before.items() ^ after.items()}
    return sorted(paths, key=lambda path: (path.count("/"), path))


def _format_some(names: list[str]) -> str:
    """A name is shown whole or not at all, because a part of a secret could not be masked."""
    shown = [name if name.isprintable() else ascii(name) for name in names[:NAMES_MAX] if len(name) <= NAME_CHARS_MAX]
    if len(names) > len(shown):
        return f"{', '.join(shown)} and {len(names) - len(shown):,} more"
    return ", ".join(shown)
