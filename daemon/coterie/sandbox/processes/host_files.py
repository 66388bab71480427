"""Reads the host's directories and files, in order to copy them for a job.

Permissions do not tell whether that works: other programs remove files, network mounts break, and the /proc of a chroot
fails in many ways. The job could not read such a path either, so it is never a reason to give up the sandbox.

This module may only import the standard library; see supervisor.py.
"""

import os


def list_directory(path: str) -> list[os.DirEntry[str]] | None:
    """Return the entries of a directory, or None if this user cannot list and enter it."""
    try:
        with os.scandir(path) as entries:
            return list(filter(_load_type, entries)) if os.access(path, os.X_OK) else None
    except OSError:
        return None


def _load_type(entry: os.DirEntry[str]) -> bool:
    """On some file systems, an entry's type needs a system call, whose result the entry caches."""
    try:
        entry.is_symlink()
    except OSError:
        return False
    return True


def read_file(path: str) -> tuple[bytes, int] | None:
    """Return the content and mode of a file, or None if this user cannot read it."""
    try:
        with open(path, "rb") as file:
            return file.read(), os.fstat(file.fileno()).st_mode
    except OSError:
        return None


def copy_file(source: str, target: str) -> bool:
    """Make a writable copy. Return False if `source` is unreadable, but raise OSError if `target` is not writable."""
    if (original := read_file(source)) is None:
        return False
    content, mode = original
    with open(target, "wb") as file:
        file.write(content)
        os.fchmod(file.fileno(), mode & 0o777 | 0o600)
    return True
