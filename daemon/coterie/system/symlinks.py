"""Resolves symbolic links for the checks that a path stays inside a directory."""

import os
from pathlib import Path


def resolve_links(path: Path) -> Path | None:
    """Return where a path leads, or None if a link in it cannot be followed. Its last parts need not exist.

    `Path.resolve` is not safe for such checks. It takes whatever it cannot examine for an ordinary file, including a
    link whose absolute path is longer than PATH_MAX, which the kernel still follows.
    """
    path = path.absolute()
    existing = next(filter(os.path.lexists, (path, *path.parents)))
    missing = path.relative_to(existing)
    try:
        return None if ".." in missing.parts else Path(os.path.realpath(existing, strict=True)) / missing
    except (OSError, RecursionError):
        return None


def is_inside(path: Path, directory: Path) -> bool:
    """Return whether a path leads into `directory`, which must be free of symbolic links."""
    return (resolved := resolve_links(path)) is not None and resolved.is_relative_to(directory)
