"""The directories of executions: content-addressed source trees and per-execution working directories.

- `sources/<cid>`: an extracted source blob, shared by all executions that were submitted with it.
- `work/<execution>`: created on first use by a step, and deleted with the execution.

Everything here is either reproducible or temporary, so nothing is fsynced.
"""

import os
import secrets
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import trio

from coterie.engine.journal.port import ExecutionRecord
from coterie.sandbox.untrusted_files import remove_tree
from coterie.source.extraction import unpack_source
from coterie.system.disk import translate_disk_errors
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage, UserError

SOURCE_IDLE_S: Final = 24 * 3600.0
"""Unused source trees are removed after this long. They are extracted again if needed."""

BATCH_MAX: Final = 64
"""Number of directories removed per batch. Directories in later batches remain usable in the meantime."""

DELETING_PREFIX: Final = ".gone-"
"""Name prefix of a directory that is being removed."""

_STAGING_PREFIX: Final = ".new-"


class SourceBlobs(Protocol):
    """Stores source trees."""

    def put_file(self, path: Path) -> Cid:
        """Store a file's content durably. Raise UserError on failure."""
        ...

    def verify_sync(self, cid: Cid) -> bool:
        """Return whether the blob is stored and intact. Delete it if it is damaged."""
        ...

    def get_path(self, cid: Cid) -> Path:
        """Return the path of a blob. Raise KeyError if it is missing."""
        ...


class BadSource(UserError):
    """The upload is not a valid source archive."""

    code = "bad-source"
    exit_code = 65


class SourceMissing(UserError):
    """The source tree of an execution is no longer stored."""

    code = "source-gone"
    exit_code = 5


class ExecutionDirectories:
    """Implements `DirectoryProvider`, with all directories under `directory`."""

    def __init__(self, directory: Path, blobs: SourceBlobs) -> None:
        self._sources = directory / "sources"
        self._work = directory / "work"
        self._blobs = blobs
        self._unpacking: dict[str, trio.Event] = {}
        self._unpacked: set[str] = set()
        self._work_dirs: dict[str, Path] = {}
        with translate_disk_errors(directory):
            for subdirectory in (self._sources, self._work):
                subdirectory.mkdir(parents=True, exist_ok=True, mode=0o700)
            for leftover in self._sources.glob(f"{_STAGING_PREFIX}*"):
                remove_tree(leftover)

    # --- DirectoryProvider ---

    def source_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the source tree that was submitted with the execution. `prepare` must have extracted it."""
        return None if record.source is None else self._sources / record.source

    def work_dir(self, record: ExecutionRecord) -> Path | None:
        """Return the execution's working directory, creating it on first use. Raise DiskFailed on a disk error."""
        path = self._work_dirs.get(record.id)
        if path is None:
            path = self._work_dirs[record.id] = self._work / record.id
            with translate_disk_errors(path):
                path.mkdir(exist_ok=True, mode=0o700)
        return path

    # --- used by the service ---

    async def store_source(self, tar: Path) -> Cid:
        """Store an uploaded tar file as a blob, extract it and return its CID. Raise BadSource or DiskFailed."""
        cid = await trio.to_thread.run_sync(self._blobs.put_file, tar)
        await self._unpack(cid)
        return cid

    async def prepare(self, record: ExecutionRecord) -> None:
        """Extract the execution's source tree if necessary. Raise SourceMissing, BadSource or DiskFailed."""
        if record.source is not None and record.source not in self._unpacked:
            await self._unpack(Cid(record.source))

    def release_work_dir(self, execution: str) -> None:
        """Remove the working directory of a finished execution if it is empty."""
        path = self._work_dirs.pop(execution, None)
        if path is not None:
            with suppress(OSError):  # not empty, or already removed
                path.rmdir()

    async def sweep(self, execution_exists: Callable[[str], bool]) -> int:
        """Remove the working directories of deleted executions and return their number."""
        return await sweep(self._work, execution_exists)

    async def sweep_sources(self, in_use: Callable[[], set[str]], now_s: float) -> int:
        """Remove source trees that have long been unused and return their number. `now_s` is Unix time."""

        def is_needed(name: str) -> bool:
            if name.startswith(DELETING_PREFIX):
                return False
            recent = (self._sources / name).stat().st_mtime >= now_s - SOURCE_IDLE_S
            if recent or name in self._unpacking or name.startswith(_STAGING_PREFIX) or name in in_use():
                return True
            self._unpacked.discard(name)
            return False

        return await sweep(self._sources, is_needed)

    async def _unpack(self, cid: Cid) -> None:
        """Extract a source tree. Concurrent callers wait their turn, and extract it only if earlier callers failed."""
        while (other := self._unpacking.get(cid)) is not None:
            await other.wait()
        done = self._unpacking[cid] = trio.Event()
        try:
            await trio.to_thread.run_sync(self._unpack_in_thread, cid)
            self._unpacked.add(cid)
        finally:
            del self._unpacking[cid]
            done.set()

    def _unpack_in_thread(self, cid: Cid) -> None:
        target = self._sources / cid
        with translate_disk_errors(self._sources):
            if target.is_dir():
                os.utime(target)
                return
            staging_dir = self._sources / f"{_STAGING_PREFIX}{secrets.token_hex(8)}"
            try:
                if not self._blobs.verify_sync(cid):
                    raise KeyError(cid)
                unpack_source(self._blobs.get_path(cid), staging_dir)
                os.utime(staging_dir)
                staging_dir.rename(target)
            except KeyError:
                raise SourceMissing(
                    f"source tree {cid} is no longer stored on this machine", "submit the workflow again"
                ) from None
            except BadMessage as error:
                raise BadSource(str(error), "upload a tar file in the format that `coterie submit` creates") from None
            finally:
                remove_tree(staging_dir)


async def sweep(directory: Path, is_needed: Callable[[str], bool]) -> int:
    """Remove the entries of `directory` whose names are not needed, and return their number.

    Each entry is atomically renamed first, so that readers never see a partially deleted directory.
    """
    names = sorted(os.listdir(directory))
    removed = 0
    for start in range(0, len(names), BATCH_MAX):
        marked = [
            _mark_for_deletion(directory, name) for name in names[start : start + BATCH_MAX] if not is_needed(name)
        ]
        if marked:
            await trio.to_thread.run_sync(_remove, marked)
        else:
            await trio.lowlevel.checkpoint()
        removed += len(marked)
    return removed


def _mark_for_deletion(directory: Path, name: str) -> Path:
    if name.startswith(DELETING_PREFIX):
        return directory / name
    return (directory / name).rename(directory / f"{DELETING_PREFIX}{name}")


def _remove(paths: list[Path]) -> None:
    for path in paths:
        remove_tree(path)
