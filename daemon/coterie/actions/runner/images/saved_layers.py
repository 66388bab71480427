"""Keeps the layers that a job has pulled or built for the later jobs that can restore its caches.

Each job that adds layers leaves one immutable *layer set*, which later engines use as a read-only store. A set can
build on the layers of older sets and of the image stores, and is used only while all of those are available.
"""

import json
import os
import re
import shutil
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.containers.engine import decode_error
from coterie.actions.runner.containers.job_engine import HELPER_COMMAND
from coterie.actions.runner.images.layer_extraction import JobStorage, list_provided
from coterie.actions.runner.images.store_directories import REMOVED_PREFIX, hash_name, lock_directory, remove_directory
from coterie.system.apparmor import add_launcher
from coterie.system.disk import write_file_durably
from coterie.system.wall_clock import unix_ms

AGE_MS_MAX: Final = 7 * 24 * 3600 * 1000
"""A set expires even if it is in use, so that instructions such as `RUN apt-get upgrade` run again."""
SETS_PER_SCOPE_MAX: Final = 24
BYTES_MAX: Final = 20 * 1024**3
DISK_SHARE_MAX: Final = 0.1
MEASURE_S_MAX: Final = 300.0
SETS_DIR: Final = "layers"
_NEEDS_FILE: Final = "needs.json"
_SET_NAME: Final = re.compile(r"(\w+)-(\d+)-(\d+)-\w+")


@dataclass(frozen=True, slots=True)
class LayerSet:
    """A directory whose name has the hash of its scope, its time of creation and its size."""

    directory: Path
    scope_hash: str
    created_ms: int
    size: int
    used_ns: int

    @property
    def storage(self) -> Path:
        return self.directory / "storage"

    def read_needs(self) -> set[str]:
        return set(json.loads((self.directory / _NEEDS_FILE).read_bytes()))


class SavedLayers:
    """The layer sets of this machine, in the directory of its image stores."""

    def __init__(self, image_dir: Path) -> None:
        self._image_dir = image_dir
        self._directory = image_dir / SETS_DIR

    def open(self, stack: ExitStack, scopes: Sequence[str], stores: Sequence[Path]) -> list[LayerSet]:
        """Return the sets that a job can use beside `stores`, oldest first, and keep them until `stack` closes."""
        hashes = set(map(hash_name, scopes))
        candidates = [item for item in self._list(unix_ms())[0] if item.scope_hash in hashes]
        available = {name for storage in stores for name in list_provided(storage)} if candidates else set[str]()
        usable: list[LayerSet] = []
        for item in sorted(candidates, key=lambda item: item.created_ms):
            with ExitStack() as lock:
                if lock.enter_context(lock_directory(item.directory)) and item.read_needs() <= available:
                    stack.push(lock.pop_all())
                    usable.append(item)
                    available |= list_provided(item.storage)
        return usable

    async def save(
        self, storage: JobStorage, scope: str, opened: Sequence[LayerSet], is_secret: Callable[[str], bool]
    ) -> None:
        """Save the new layers of a job that has ended, and record which of the `opened` sets it used.

        Raise OSError or ValueError on failure.
        """
        reusable = await trio.to_thread.run_sync(storage.find_reusable, is_secret)
        if reusable.layers:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            (staging := self._image_dir / f"{REMOVED_PREFIX}{os.urandom(16).hex()}").mkdir(mode=0o700)
            with lock_directory(staging) as is_locked:  # after a failure, the next cleanup removes the directory
                if not is_locked:
                    raise OSError("a cleanup has removed their directory")
                await trio.to_thread.run_sync(storage.move, reusable, staging / "storage")
                write_file_durably(staging / _NEEDS_FILE, json.dumps(sorted(reusable.needs)).encode())
                size = await _measure(staging)
                staging.rename(self._directory / f"{hash_name(scope)}-{unix_ms()}-{size}-{os.urandom(16).hex()}")
        needs, now_ns = set(reusable.needs), time.time_ns()
        for position, item in enumerate(reversed(opened)):  # a set must outlast those that build on it
            if needs & list_provided(item.storage):
                needs |= item.read_needs()
                os.utime(item.directory, ns=(now_ns + position,) * 2)

    async def evict(self, now_ms: int) -> None:
        """Remove the expired sets, and the least recently used ones beyond the limits, unless a job has them open."""
        current, outdated = self._list(now_ms)
        if not (current or outdated):
            return
        bytes_max = min(BYTES_MAX, shutil.disk_usage(self._directory).total * DISK_SHARE_MAX)
        excess = sum(item.size for item in (*current, *outdated)) - bytes_max
        oversized = [item for item in current if item.size > bytes_max]  # it must not displace all others first
        for item in dict.fromkeys((*outdated, *oversized, *reversed(current))):
            if excess <= 0 and item not in outdated:
                break
            with lock_directory(item.directory, is_exclusive=True) as is_locked:
                if is_locked:
                    await remove_directory(item.directory, self._image_dir)
                    excess -= item.size

    def list_all(self) -> list[LayerSet]:
        sets: list[LayerSet] = []
        for path in self._directory.glob("*"):
            if match := _SET_NAME.fullmatch(path.name):
                with suppress(FileNotFoundError):  # another process has just removed it
                    sets.append(LayerSet(path, match[1], int(match[2]), int(match[3]), path.stat().st_mtime_ns))
        return sets

    def _list(self, now_ms: int) -> tuple[list[LayerSet], list[LayerSet]]:
        """Return the sets that jobs may use, most recently used first, and the others."""
        current, outdated, counts = list[LayerSet](), list[LayerSet](), Counter[str]()
        for item in sorted(self.list_all(), key=lambda item: -item.used_ns):
            is_current = now_ms - item.created_ms < AGE_MS_MAX and counts[item.scope_hash] < SETS_PER_SCOPE_MAX
            counts[item.scope_hash] += is_current
            (current if is_current else outdated).append(item)
        return current, outdated


async def _measure(directory: Path) -> int:
    """Return the disk usage of a directory that has files of the job's other users."""
    with trio.move_on_after(MEASURE_S_MAX):
        command = add_launcher(*HELPER_COMMAND, "measure", str(directory))
        process = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False, cwd="/")
        if process.returncode:
            raise OSError(decode_error(process.stderr))
        return int(process.stdout.split()[0])
    raise TimeoutError(f"measuring them took more than {MEASURE_S_MAX:g} s")
