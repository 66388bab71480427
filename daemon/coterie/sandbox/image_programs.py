"""Finds programs and files in an unpacked image from outside the sandbox."""

import os
from typing import Final

_LINKS_MAX: Final = 40
_TEXT_CHARS_MAX: Final = 4096


def find_image_program(root: str, name: str, search_path: str) -> str | None:
    """Return the path that a shell in the image would resolve `name` to, or None."""
    for directory in search_path.split(":"):
        path = os.path.join(directory, name)
        if (
            path.startswith("/")
            and (file := _resolve(root, path))
            and os.path.isfile(file)
            and os.access(file, os.X_OK)
        ):
            return path
    return None


def has_image_path(root: str, path: str) -> bool:
    resolved = _resolve(root, path)
    return resolved is not None and os.path.exists(resolved)


def read_image_text(root: str, path: str) -> str:
    """Return the start of a file, or "" if the image has no such file that this user can read."""
    resolved = _resolve(root, path)
    if resolved is None or not os.path.isfile(resolved) or not os.access(resolved, os.R_OK):
        return ""
    with open(resolved, encoding="utf-8", errors="replace") as file:
        return file.read(_TEXT_CHARS_MAX)


def _resolve(root: str, path: str) -> str | None:
    """Resolve symlinks as a process whose root directory is `root` would."""
    pending, current, links = path.split("/")[::-1], "/", 0
    while pending:
        candidate = os.path.normpath(os.path.join(current, pending.pop()))
        if not os.path.islink(root + candidate):
            current = candidate
            continue
        if (links := links + 1) > _LINKS_MAX:
            return None
        target = os.readlink(root + candidate)
        current = "/" if target.startswith("/") else current
        pending += target.split("/")[::-1]
    return root + current
