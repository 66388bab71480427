"""Stores blobs as files named `blobs/ab/<cid>`, where `ab` is the end of the CID (all CIDs have a similar prefix).

A blob is fsynced and then renamed into place, so a file with its final name is always complete. The disk can still
damage it later. A damaged blob is deleted when it is noticed, so that a peer or the next upload can replace it.
"""

import errno
import os
import secrets
import tempfile
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from io import BufferedReader
from pathlib import Path
from typing import BinaryIO, Final

import trio

from coterie.node.ports.blobs import BlobRemoval, BlobTooLarge
from coterie.node.store.blobs.blob_writer import BlobWriter
from coterie.node.store.blobs.partial_files import SUFFIX, PartialFiles
from coterie.node.store.blobs.verified_files import VerifiedFiles, set_exact_time
from coterie.system.disk import translate_disk_errors
from coterie.system.file_range import FileRange
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import BadMessage
from coterie_protocols.formats.unixfs import LEAF_BYTES, CidHasher, UnixfsHasher, create_hasher_for

_CID_CHARS = 59
INCOMING = "incoming"
"""The directory for files that are still being written."""

INLINE_HASH_BYTES_MAX: Final = 1024 * 1024
"""Files up to this size are hashed on the event loop, within a millisecond. Larger ones are hashed in a thread."""


class FileBlobs:
    """A store of blobs under `directory`, each at most `blob_bytes_max` bytes.

    The synchronous methods are thread-safe. Disk errors raise DiskFailed. Unless the directory is `shared` with other
    processes, incomplete files from an earlier process are removed, except for downloads that can resume.
    """

    def __init__(self, directory: Path, blob_bytes_max: int, shared: bool = False) -> None:
        self._directory = directory
        self._incoming = directory / INCOMING
        self._partial_files = PartialFiles(self._incoming)
        self._verified = VerifiedFiles()
        self._blob_bytes_max = blob_bytes_max
        with translate_disk_errors(directory):
            self._incoming.mkdir(parents=True, exist_ok=True, mode=0o700)
            _sync_directory(directory.parent)  # otherwise a power failure could lose the new directory
            if not shared:
                for leftover in self._incoming.iterdir():
                    if leftover.suffix != SUFFIX:
                        leftover.unlink()
                self._partial_files.prune()

    def has(self, cid: Cid) -> bool:
        """Return whether the complete blob is stored."""
        return self._get_blob_path(cid).is_file()

    def touch(self, cid: Cid) -> bool:
        """Return whether the complete blob is stored, and mark it as recently used to delay its eviction."""
        return self._touch(cid)

    async def verify(self, cid: Cid) -> bool:
        """Like `has`, but also check the content against the CID, and delete the blob if it is damaged.

        A large blob that has just been hashed is not read again. See `verified_files.py`.
        """
        with suppress(KeyError, OSError):  # `verify_sync` handles a blob that has vanished or is unreadable
            if self._verified.has(self._get_blob_path(cid)):
                return True
            if self.get_size(cid) > INLINE_HASH_BYTES_MAX:
                return await trio.to_thread.run_sync(self.verify_sync, cid)
        return self.verify_sync(cid)

    def verify_sync(self, cid: Cid) -> bool:
        """Return whether an intact copy of the blob is stored. Delete any damaged copy that would be read instead."""
        return self._verify_file(cid)

    def _verify_file(self, cid: Cid) -> bool:
        path = self._get_blob_path(cid)
        try:
            status = path.stat()  # before the hash, so that a concurrent change invalidates the record
            if matches_cid(cid, lambda: path.open("rb")):
                self._record_verified(path, status)
                return True
        except FileNotFoundError:
            return False
        with translate_disk_errors(self._directory):
            path.unlink(missing_ok=True)
        self._report_damage(cid)
        return False

    def _record_verified(self, path: Path, status: os.stat_result) -> None:
        if status.st_size > INLINE_HASH_BYTES_MAX:
            self._verified.add(path, status)

    async def release_cache(self, cid: Cid) -> None:
        """Remove a large blob from the page cache, if it is stored. The next `verify` reads it from the disk."""
        path = self._get_blob_path(cid)
        self._verified.discard(path)
        with suppress(FileNotFoundError):
            if _get_file_size(path) > INLINE_HASH_BYTES_MAX:
                await trio.to_thread.run_sync(_release_pages, path)

    def _report_damage(self, cid: Cid) -> None:
        """Called after a damaged copy has been deleted."""

    def get_path(self, cid: Cid) -> Path:
        """Return the path of the blob's file. Raise KeyError if the blob is not stored."""
        blob_path = self._get_blob_path(cid)
        if not blob_path.is_file():
            raise KeyError(cid)
        return blob_path

    def open_blob(self, cid: Cid) -> BufferedReader:
        """Open a blob for reading. Raise KeyError if it is not stored."""
        return self.get_path(cid).open("rb")

    def read_bytes(self, cid: Cid) -> bytes:
        """Return the content of a small blob. Raise KeyError if it is not stored, or BadMessage if it is damaged."""
        if self.has(cid) and not self.verify_sync(cid):
            raise BadMessage(f"the stored copy of blob {cid} was damaged, and has been deleted")
        with self.open_blob(cid) as file:
            return file.read()

    def get_size(self, cid: Cid) -> int:
        """Return a blob's size in bytes. Raise KeyError if it is not stored."""
        return self.get_path(cid).stat().st_size

    def list_cids(self) -> list[Cid]:
        """Return the CIDs of all stored blobs."""
        return [Cid(entry.name) for entry in self._scan_blob_files()]

    def _scan_blob_files(self) -> Iterator[os.DirEntry[str]]:
        """Yield the files of blobs. People and other programs may have put other files among them."""
        for shard in self._directory.glob("??/"):
            yield from [entry for entry in os.scandir(shard) if _is_cid(entry.name) and entry.name[-2:] == shard.name]

    def get_removal(self, cid: Cid) -> BlobRemoval | None:
        """Return None, because this store does not record evictions."""
        del cid
        return None

    async def materialize(self, cid: Cid) -> Path:
        """Return the blob's path like `get_path`. Subclasses may have to write the file first."""
        await trio.lowlevel.checkpoint()
        return self.get_path(cid)

    def remove(self, cid: Cid) -> None:
        """Remove a blob if it is stored. Readers that have it open can continue."""
        with translate_disk_errors(self._directory):
            self._get_blob_path(cid).unlink(missing_ok=True)

    def put(self, data: bytes) -> Cid:
        """Store bytes durably and return their CID. Raise UserError if they exceed the size limit."""
        return self._put(iter((data,)), "the data")

    def put_file(self, path: Path) -> Cid:
        """Store a file's content durably, using constant memory. Raise UserError if it exceeds the size limit."""
        with closing(_read_chunks(path)) as chunks:
            return self._put(chunks, str(path))

    def put_range(self, content: FileRange) -> Cid:
        """Like `put_file`, for a part of an open file."""
        return self._put(content.iter_chunks(), "the file")

    async def adopt(self, path: Path) -> Cid:
        """Store an immutable file, using a hard link if possible. Raise UserError if it exceeds the size limit."""
        if _get_file_size(path) <= INLINE_HASH_BYTES_MAX:
            return self._adopt(path)
        return await trio.to_thread.run_sync(self._adopt, path)

    def get_partial_size(self, cid: Cid) -> int:
        """Return how many bytes of an unfinished blob have been received."""
        return self._partial_files.get_size(cid)

    async def receive(self, cid: Cid, chunks: AsyncIterator[bytes], offset: int = 0) -> None:
        """Store a stream that continues the first `offset` bytes of an earlier one.

        Raise BadMessage if the result does not hash to `cid` or exceeds the size limit.
        """
        if await self.verify(cid):
            return
        hasher = create_hasher_for(cid)
        with self._partial_files.open(cid, offset) as (file, name):
            if offset:
                await trio.to_thread.run_sync(self._hash_file, name, hasher)
            writer = BlobWriter(file, hasher, offset)
            async for chunk in chunks:  # each arrives on the event loop, and a thread would only add CPU time
                self._append(writer, chunk)
            if hasher.cid() != cid:
                raise BadMessage(f"the {writer.size} bytes received do not hash to {cid}")
            await trio.to_thread.run_sync(self._commit_written, file, name, cid)
            name.unlink(missing_ok=True)

    async def add(self, chunks: AsyncIterator[bytes]) -> Cid:
        """Store a stream and return its CID. Raise BadMessage if it exceeds the size limit."""
        hasher = UnixfsHasher()
        with self._open_temp_file() as (file, name):
            writer = BlobWriter(file, hasher)
            async for chunk in chunks:
                if len(chunk) < LEAF_BYTES:
                    self._append(writer, chunk)
                else:
                    await trio.to_thread.run_sync(self._append, writer, chunk)
            cid = hasher.cid()
            await trio.to_thread.run_sync(self._commit_written, file, name, cid)
        return cid

    def _hash_file(self, path: Path, hasher: CidHasher) -> None:
        with translate_disk_errors(self._directory):
            for chunk in _read_chunks(path):
                trio.from_thread.check_cancelled()
                hasher.update(chunk)

    def _append(self, writer: BlobWriter, chunk: bytes) -> None:
        if writer.size + len(chunk) > self._blob_bytes_max:
            raise BadMessage(f"the blob is larger than {self._blob_bytes_max} bytes")
        with translate_disk_errors(self._directory):
            writer.write(chunk)

    def _put(self, chunks: Iterator[bytes], description: str) -> Cid:
        with translate_disk_errors(self._directory), self._open_temp_file() as (file, name):
            writer = BlobWriter(file, UnixfsHasher())
            for chunk in self._limit_size(chunks, description):
                writer.write(chunk)
            cid = writer.hasher.cid()
            self._commit_written(file, name, cid)
        return cid

    def _limit_size(self, chunks: Iterator[bytes], description: str) -> Iterator[bytes]:
        """Yield the chunks. Raise BlobTooLarge if their total size exceeds the limit."""
        size = 0
        for chunk in chunks:
            size += len(chunk)
            if size > self._blob_bytes_max:
                raise BlobTooLarge(
                    f"{description} exceeds the blob size limit of {self._blob_bytes_max} bytes",
                    "raise blob_bytes_max on every machine, or exclude large files",
                )
            yield chunk

    def _adopt(self, path: Path) -> Cid:
        with translate_disk_errors(self._directory), path.open("rb") as file, self._reserve_temp_path() as name:
            try:
                os.link(path, name)
            except OSError:  # another file system, or one without hard links
                return self.put_file(path)
            hasher = UnixfsHasher()
            for chunk in self._limit_size(iter(partial(file.read, LEAF_BYTES), b""), str(path)):
                hasher.update(chunk)
            cid = hasher.cid()
            if not self._has_intact_file(cid):
                self._commit(file.fileno(), name, cid)
        return cid

    @contextmanager
    def _reserve_temp_path(self) -> Generator[Path]:
        """Yield an unused temporary path, and remove any file at it on exit."""
        name = self._incoming / secrets.token_hex(8)
        try:
            yield name
        finally:
            name.unlink(missing_ok=True)

    @contextmanager
    def _open_temp_file(self) -> Generator[tuple[int, Path]]:
        """Yield a new temporary file, which is removed on exit unless `_commit` has renamed it."""
        with translate_disk_errors(self._directory):
            file, name = tempfile.mkstemp(dir=self._incoming)
        try:
            yield file, Path(name)
        finally:
            os.close(file)
            Path(name).unlink(missing_ok=True)

    def _touch(self, cid: Cid) -> bool:
        """Update the last-use time of the blob's file, and return whether the file exists."""
        try:
            self._verified.touch(self._get_blob_path(cid))
        except FileNotFoundError:
            return False
        return True

    def _commit_written(self, file: int, name: Path, cid: Cid) -> None:
        """Commit a file that only this store has written, and whose content was hashed as it was written."""
        if not self._has_intact_file(cid):
            with translate_disk_errors(self._directory):
                set_exact_time(file)
            self._commit(file, name, cid)
            self._record_verified(self._get_blob_path(cid), os.fstat(file))

    def _has_intact_file(self, cid: Cid) -> bool:
        return self._touch(cid) and (self._verified.has(self._get_blob_path(cid)) or self._verify_file(cid))

    def _commit(self, file: int, name: Path, cid: Cid) -> None:
        blob_path = self._get_blob_path(cid)
        with translate_disk_errors(self._directory):
            if not blob_path.parent.is_dir():
                blob_path.parent.mkdir(exist_ok=True, mode=0o700)
                _sync_directory(self._directory)
            os.fsync(file)
            name.replace(blob_path)
            _sync_directory(blob_path.parent)

    def _get_blob_path(self, cid: Cid) -> Path:
        if not _is_cid(cid):
            raise KeyError(cid)
        return self._directory / cid[-2:] / cid


def _is_cid(name: str) -> bool:
    """Check only enough to prevent path traversal. CIDs from peers are validated when they are decoded."""
    return len(name) == _CID_CHARS and name.isalnum()


def matches_cid(cid: Cid, open_file: Callable[[], BinaryIO]) -> bool:
    """Return whether a file's content hashes to `cid`. A file that the disk cannot read does not."""
    hasher = create_hasher_for(cid)
    try:
        with open_file() as file:
            while chunk := file.read(LEAF_BYTES):
                hasher.update(chunk)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return False
    return hasher.cid() == cid


def _get_file_size(path: Path) -> int:
    return path.stat().st_size


def _read_chunks(path: Path) -> Generator[bytes]:
    with path.open("rb") as file:
        while chunk := file.read(LEAF_BYTES):
            yield chunk


def _release_pages(path: Path) -> None:
    with path.open("rb") as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _sync_directory(directory: Path) -> None:
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
