"""Finds the directories of a source tree, which Git does not list, and writes its attributes."""

import os
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from coterie.source.attributes import Attributes, write_attributes
from coterie.source.listing import is_venv, select_ignored_directories
from coterie.source.relative_paths import is_within, list_parents
from coterie.source.selection import Selection
from coterie.system.wall_clock import unix_ms


def pack_attributes(selection: Selection, path: Path) -> None:
    """Write what `restore_attributes` reads. The tree must be packed. Raise UserError or OSError."""
    entries = {**_read_directories(selection), **selection.attributes}
    write_attributes(path, entries, now_ns=(unix_ms() + 1) * 1_000_000)


def _read_directories(selection: Selection) -> dict[str, Attributes]:
    """Return those of a packed tree, and the empty ones.

    One that has only ignored files stays behind, so that a command fails instead of reading it as empty.
    """
    names = {".", *list_parents(selection.packed)}
    empty = list(_find_empty(selection, names))
    directories: dict[str, Attributes] = {}
    for name in names.union(empty, list_parents(empty)):
        with suppress(FileNotFoundError):  # deleted since it was listed
            status = os.stat(f"{selection.root}/{name}")
            directories[name] = Attributes(status.st_mode, status.st_mtime_ns)
    return directories


def _find_empty(selection: Selection, known: Collection[str]) -> Iterator[str]:
    """Descend one level at a time, so that few calls of Git keep the search out of all ignored directories."""
    root = selection.root
    included = selection.included_directories
    level = {*known, *(name for name in included if not _is_skipped(selection, name))}
    seen = set(level)
    while level:
        children: list[str] = []
        for name in level:
            with suppress(FileNotFoundError, PermissionError), os.scandir(f"{root}/{name}") as listing:
                entries = list(listing)
                if not entries:
                    yield name
                prefix = f"{name}/".removeprefix("./")
                children += (prefix + entry.name for entry in entries if entry.is_dir(follow_symlinks=False))
        new = {name for name in children if name not in seen and not _is_skipped(selection, name)}
        seen |= new
        optional = {name for name in new if "." not in included and not is_within(name, included)}
        unwanted = {name for name in optional if selection.is_excluded(name) or is_venv(f"{root}/{name}")}
        level = new - unwanted - select_ignored_directories(root, optional - unwanted)


def _is_skipped(selection: Selection, name: str) -> bool:
    return name in selection.packed or selection.is_private_or_output(f"{selection.root}/{name}")
