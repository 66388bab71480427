"""Coordinates a pull into an image store with the other jobs that use the store, which may be in other processes.

If a cancelled pull cannot finish its layer in time, another job's pull of that layer can fail with `size for layer … is
unknown`, and must be rerun.
"""

import fcntl
from collections.abc import AsyncGenerator
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.images.image_names import normalize_image_name
from coterie.actions.runner.images.image_stores import ImageStore
from coterie.actions.runner.images.store_directories import hash_name, lock_directory
from coterie.system.disk import translate_disk_errors

PULL_WAIT_S_MAX: Final = 300.0
"""How long to wait for another job's pull, which may have stalled."""
LAYER_WAIT_S_MAX: Final = 20.0
"""How long a cancelled pull may take to finish unpacking a layer."""
LOCK_POLL_S: Final = 0.02
"""A blocking wait for a file lock could not be cancelled."""


@asynccontextmanager
async def serialize_pulls(store: ImageStore, name: str) -> AsyncGenerator[None]:
    """Enter once no other job is pulling the image into the store, or after PULL_WAIT_S_MAX."""
    path = store.directory / f"pull-{hash_name(normalize_image_name(name))}"
    with ExitStack() as stack:
        with trio.move_on_after(PULL_WAIT_S_MAX), translate_disk_errors(path):
            while True:
                path.mkdir(exist_ok=True)
                if stack.enter_context(lock_directory(path, is_exclusive=True)):
                    stack.callback(path.rmdir)
                    break
                stack.close()
                await trio.sleep(LOCK_POLL_S)
        yield


@asynccontextmanager
async def cancel_between_layers(store: ImageStore) -> AsyncGenerator[None]:
    """Delay the cancellation of a pull while it unpacks a layer, because running jobs would use a partial one."""
    pull, is_pulling = trio.CancelScope(shield=True), True
    failure: Exception | None = None

    async def forward_cancellation() -> None:
        try:
            await trio.sleep_forever()
        finally:
            if is_pulling:
                with trio.move_on_after(LAYER_WAIT_S_MAX, shield=True):
                    for path in store.storage.glob("*-layers/layers.lock"):
                        await _lock_for_reading(path, locks)
                pull.shield = False

    with ExitStack() as locks:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(forward_cancellation)
            try:
                with pull:
                    yield
            except Exception as error:  # noqa: BLE001 - raised below, where the nursery cannot wrap it in a group
                failure = error
            is_pulling = False
            nursery.cancel_scope.cancel()
    if failure is not None:
        raise failure


async def _lock_for_reading(path: Path, locks: ExitStack) -> None:
    """Podman holds the write lock while a layer is incomplete."""
    file = locks.enter_context(path.open("rb"))
    while True:
        try:
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            await trio.sleep(LOCK_POLL_S)
        else:
            return
