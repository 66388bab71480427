"""Helpers for built-in actions and `sudo`. They run as job processes, in the job's sandbox and within its limits.

Each process performs a single task, so these modules must not import trio or other packages that load slowly.
"""

from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path


def log_line(text: str) -> None:
    """Write one line to the job's log. Line breaks, for example in file names, are replaced by spaces."""
    print(" ".join(text.splitlines()), flush=True)


@contextmanager
def remove_on_failure(path: str) -> Generator[None]:
    """Remove the file if the block fails, so that a partial file does not occupy a full disk."""
    try:
        yield
    except BaseException:  # includes cancellation
        Path(path).unlink(missing_ok=True)
        raise
