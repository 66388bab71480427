"""Finds the hidden files in the directories on the search path. Jobs see those directories only for their programs."""

import os
from collections.abc import Iterator
from typing import Final

from coterie.sandbox.isolation.isolation import PRIVATE_DIRS, Confinement, is_below

_PACKAGE_STORES: Final = ("/nix/store", "/gnu/store")
"""Everything in them is public, and their programs are wrappers around hidden files."""


def find_hidden_entries(search_path: str, confinement: Confinement) -> Iterator[str]:
    """Yield the files and subdirectories whose names begin with a dot, unless they hold a program that jobs use."""
    directories = {os.path.realpath(path) for path in search_path.split(":") if path.startswith("/")}
    for directory in directories - {"/", *PRIVATE_DIRS, *confinement.hidden}:
        if is_below(directory, _PACKAGE_STORES):
            continue
        try:
            names = os.listdir(directory)
        except OSError:
            continue  # a job cannot list it either
        paths = (f"{directory}/{name}" for name in names if name.startswith("."))
        hidden = [path for path in paths if not os.path.islink(path)]  # a link shows no more than its target
        if not hidden:
            continue
        programs = {os.path.realpath(f"{directory}/{name}") for name in names if not name.startswith(".")}
        needed = {*directories, *confinement.shown, *filter(lambda path: os.access(path, os.X_OK), programs)}
        yield from (path for path in hidden if not any(is_below(f"{other}/", (path,)) for other in needed))
