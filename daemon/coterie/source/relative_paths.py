"""Relates the normalized paths of a tree to each other, without access to the file system."""

from collections.abc import Iterable
from pathlib import PurePath


def is_within(name: str, directories: Iterable[str]) -> bool:
    return any(f"{name}/".startswith(f"{directory}/") for directory in directories)


def is_in_git(path: PurePath) -> bool:
    return ".git" in map(str.lower, path.parts)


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
