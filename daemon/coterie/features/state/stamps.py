"""Recognizes an unchanged file by its metadata, so that a save need not read it again."""

import hashlib
import mmap
import os
from pathlib import Path
from tempfile import TemporaryFile


def compute_stamp(path: str, status: os.stat_result) -> bytes:
    """Identify a version of a file without reading it. No program can set the time of the last change."""
    version = (path, status.st_ino, status.st_mode, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    return hashlib.blake2b(ascii(version).encode(), digest_size=16).digest()


def stamps_mapped_writes(directory: Path) -> bool:
    """Return whether a write through a new memory map changes a file's times on the directory's file system.

    On tmpfs, it does not if the page has been read first. This tries it, because the type of a file system does not
    tell: an overlay behaves like its upper layer.
    """
    try:
        with TemporaryFile(dir=directory, buffering=0) as file:
            file.write(b"ab")
            with mmap.mmap(file.fileno(), 1) as memory:
                memory.read_byte()
                os.utime(file.fileno(), ns=(0, 0))
                os.preadv(file.fileno(), [memory], 1)  # on a full disk, an assignment could raise SIGBUS
            return os.fstat(file.fileno()).st_mtime_ns != 0
    except OSError:
        return False  # reading every file is always correct
