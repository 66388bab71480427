"""Names, creates and removes the directories of images. A lock keeps one while the jobs of any process use it."""

import fcntl
import hashlib
import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import trio

from coterie.sandbox.untrusted_files import remove_tree

REMOVED_PREFIX: Final = "removed-"
_LOCK_FILES: Final = tuple(
    f"{driver}-{kind}/{kind}.lock" for driver in ("overlay", "vfs") for kind in ("images", "layers")
)
"""Podman cannot open a read-only store without these."""


def hash_name(text: str) -> str:
    return hashlib.sha256(text.encode("utf-8", "replace")).hexdigest()[:32]


def create_lock_files(storage: Path) -> None:
    for name in _LOCK_FILES:
        (storage / name).parent.mkdir(parents=True, exist_ok=True)
        (storage / name).touch()


@contextmanager
def lock_directory(directory: Path, *, is_exclusive: bool = False, waits: bool = False) -> Generator[bool]:
    """Yield whether the directory exists and is now locked."""
    try:
        descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError:
        yield False
        return
    try:
        try:
            fcntl.flock(
                descriptor, (fcntl.LOCK_EX if is_exclusive else fcntl.LOCK_SH) | (0 if waits else fcntl.LOCK_NB)
            )
            is_locked = os.path.samestat(os.fstat(descriptor), directory.stat())
        except (BlockingIOError, FileNotFoundError):
            is_locked = False
        yield is_locked
    finally:
        os.close(descriptor)


async def remove_directory(directory: Path, trash_dir: Path) -> None:
    """Remove a directory that is locked exclusively. An interruption leaves the rest in `trash_dir`."""
    moved = directory.rename(trash_dir / f"{REMOVED_PREFIX}{os.urandom(16).hex()}")  # noqa: ASYNC240 - it takes no time
    await trio.to_thread.run_sync(remove_tree, moved, abandon_on_cancel=True)
