"""Lets one command at a time deliver into a directory."""

import fcntl
import time
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import IO, Final

from coterie.features.exec.local.records import locate_record
from coterie.system.disk import make_private_dir
from coterie_protocols.errors import UserError

LOCK_WAIT_S_MAX: Final = 600.0
LOCK_POLL_S: Final = 0.05


@contextmanager
def lock_directory(root: Path) -> Generator[None]:
    """Exclude this user's other commands that change it. Raise UserError or OSError."""
    path = locate_record(f"project {root}").with_suffix(".lock")
    make_private_dir(path.parent)
    deadline = time.monotonic() + LOCK_WAIT_S_MAX
    with path.open("w") as lock:
        while not _try_lock(lock):
            if time.monotonic() > deadline:
                raise UserError(f"another command is still applying changes in {root}", "try again when it has ended")
            time.sleep(LOCK_POLL_S)  # flock has no timeout
        yield


def _try_lock(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
