"""Relates the normalized paths of a tree to each other, without access to the file system."""

from collections.abc import Iterable
from pathlib import PurePath


def is_within(name: str, directories: Iterable[str]) -> bool:
    path = f"{name}/"
    for directory in directories:  # noqa: SIM110 - this runs for every file, and `any` takes several times as long
        if path.startswith(f"{directory}/"):
            return True
    return False


def is_in_git(path: PurePath | str) -> bool:
    return "/.git/" in f"/{path}/".lower()


def list_parents(names: Iterable[str]) -> set[str]:
    """Return all directories above the names, except the root."""
    parents: set[str] = set()
    for name in names:
        parent = name.rpartition("/")[0]
        while parent and parent not in parents:
            parents.add(parent)
            parent = parent.rpartition("/")[0]
    return parents


def is_placeholder(name: str) -> bool:
    return PurePath(name).name in (".gitkeep", ".keep", ".gitignore")
