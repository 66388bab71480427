"""Finds the hidden files in the directories on the search path. Jobs see those directories only for their programs."""

import os
from collections.abc import Iterator
from typing import Final

from coterie.sandbox.isolation.isolation import PRIVATE_DIRS, Confinement, is_below
from coterie.sandbox.isolation.toolchains import find_toolchains
from coterie.system.locations import get_user_homes

_PACKAGE_STORES: Final = ("/nix/store", "/gnu/store")
"""Everything in them is public, and their programs are wrappers around hidden files."""


def find_hidden_entries(search_path: str, confinement: Confinement) -> Iterator[str]:
    """Yield the files and subdirectories whose names begin with a dot, unless they hold a program that jobs use.

    Subdirectories are searched where the search path is the reason that a job sees them. It sees a toolchain or a
    directory of the system in any case, and their packages need their hidden files, such as `node_modules/.pnpm`.
    """
    directories = {os.path.realpath(path) for path in search_path.split(":") if path.startswith("/")}
    toolchains = [os.path.realpath(root) for _, root in find_toolchains(get_user_homes())]
    for directory in directories - {"/", *PRIVATE_DIRS, *confinement.hidden}:
        if is_below(directory, _PACKAGE_STORES):
            continue
        is_exposed = is_below(f"{directory}/", confinement.shown) and not is_below(f"{directory}/", toolchains)
        pending = list(_list_hidden(directory, confinement, is_recursive=is_exposed))
        needed = {*directories, *confinement.shown, *(_list_programs(directory) if pending else ())}
        while pending:
            path = pending.pop()
            if not any(is_below(f"{other}/", (path,)) for other in needed):
                yield path
            elif is_exposed and path not in confinement.shown:
                pending += _list_hidden(path, confinement, is_recursive=True)


def _list_hidden(directory: str, confinement: Confinement, *, is_recursive: bool) -> Iterator[str]:
    for entry in _list_entries(directory):
        if entry.is_symlink():  # a link shows no more than its target
            continue
        if entry.name.startswith("."):
            yield entry.path
        elif is_recursive and entry.is_dir() and entry.path not in confinement.hidden:
            yield from _list_hidden(entry.path, confinement, is_recursive=True)


def _list_programs(directory: str) -> Iterator[str]:
    targets = (os.path.realpath(entry) for entry in _list_entries(directory) if not entry.name.startswith("."))
    return (path for path in targets if os.access(path, os.X_OK))


def _list_entries(directory: str) -> list[os.DirEntry[str]]:
    try:
        return list(os.scandir(directory))
    except OSError:
        return []  # a job cannot list it either
