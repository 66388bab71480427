"""Predicts where tar writes the members of an archive, given the symlinks on disk and those that the archive has."""

import errno
import os
from functools import cache
from typing import Final

from coterie_protocols.errors import UserError

LINKS_MAX: Final = 40
"""Linux follows no more symlinks in one lookup."""


def get_parent(path: str) -> str:
    return path.rpartition("/")[0] or "/"


def join(directory: str, name: str) -> str:
    """Append one part to an absolute, normalized path. This is faster than normalizing the result."""
    if name in ("", ".", ".."):
        return get_parent(directory) if name == ".." else directory
    return f"/{name}" if directory == "/" else f"{directory}/{name}"


class RealPaths:
    """The file system as it will be after the members that have been added so far. Methods may raise UserError.

    No path may lead through a link from the archive, and no member may redirect a path that has been resolved. Each
    directory is therefore resolved only once, and the result does not depend on how far tar has got.
    """

    def __init__(self) -> None:
        self.resolve = cache(self._resolve)
        self.replaced_links = list[str]()
        """The symlinks on disk that must be removed before tar reaches the members that replace them."""
        self._members, self._member_links = set[str](), set[str]()
        self._entered, self._followed = {"/"}, set[str]()
        self._new_directories = set[str]()

    def add(self, path: str, *, is_link: bool) -> None:
        """Record that a member is written to a real path."""
        if path in (self._entered if is_link else self._followed):
            raise _build_link_error(path)
        (self._member_links if is_link else self._members).add(path)

    def _resolve(self, directory: str) -> str:
        """Return the real path of an absolute, normalized directory, which need not exist."""
        if directory == "/":
            return directory
        real, pending, links = self.resolve(get_parent(directory)), [os.path.basename(directory)], 0
        while pending:
            path = join(real, pending.pop())
            if get_parent(path) != real or not (target := self._enter(path)):  # `.` and `..` have been entered before
                real = path
            elif (links := links + 1) > LINKS_MAX:
                raise UserError(f"cache member {directory!r} is behind too many symlinks")
            else:
                real = "/" if target.startswith("/") else real
                pending += reversed(target.split("/"))
        return real

    def _enter(self, path: str) -> str:
        """Return the target of the symlink that a lookup follows at a real path, or an empty string."""
        if path in self._member_links:
            raise _build_link_error(path)
        self._entered.add(path)
        target = _read_link(path) if self._new_directories.isdisjoint((path, get_parent(path))) else None
        if target and path in self._members:
            self.replaced_links.append(path)
            target = None
        if target is None:
            self._new_directories.add(path)
        elif target:
            self._followed.add(path)
        return target or ""


def _read_link(path: str) -> str | None:
    """Return the target of a symlink, an empty string for any other file, or None if there is no file."""
    try:
        return os.readlink(path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        if error.errno == errno.EINVAL:
            return ""
        raise UserError(f"cannot check cache member {path!r}: {error.strerror}") from None


def _build_link_error(path: str) -> UserError:
    return UserError(f"cache member {path!r} is a symlink with other members under it")
