"""Brings delivered files to the disk, before a record says that they have arrived."""

import os
from pathlib import Path


def sync_files(paths: set[Path]) -> None:
    for path in (*paths, *{path.parent for path in paths}):
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        except FileNotFoundError:  # the next program of a pipeline has taken it
            continue
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
