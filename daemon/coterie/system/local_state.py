"""Where runs without a daemon keep their named states, and the lock that gives each state one writer."""

import fcntl
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import IO, Final

import anyio

from coterie.system.disk import make_private_dir, translate_disk_errors
from coterie.system.locations import get_user_data_dir

LOCK_INTERVAL_S: Final = 0.2
"""A blocking lock could not be cancelled."""


def get_local_state_dir() -> Path:
    return get_user_data_dir() / "local-state"


@asynccontextmanager
async def lock_local_state(directory: Path, on_wait: Callable[[str], None]) -> AsyncGenerator[None]:
    """Create the directory of a state, and wait until no other job or task uses it. May raise DiskFailed."""
    with translate_disk_errors(directory):
        make_private_dir(directory)
        file = (directory / "lock").open("wb")
    with file:
        if not _try_lock(file):
            on_wait(f"Waiting for the state {directory.name}: another local job writes it")
        while not _try_lock(file):  # noqa: ASYNC110 - the holder can be another process
            await anyio.sleep(LOCK_INTERVAL_S)
        yield


def _try_lock(file: IO[bytes]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
