"""On-disk storage of a program-local coterie, shared by processes and threads under an exclusive lock."""

import fcntl
import os
import threading
from collections.abc import Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from weakref import finalize

from coterie.node.store.sqlite import SqliteStore
from coterie.system.disk import make_private_dir, translate_disk_errors
from coterie_protocols.clock.event import Event
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import SigningKey

_COUNT_BYTES = 8


class LedgerFile:
    """The events, payloads and signing key of one peer. Methods raise UserError on disk errors."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._cached_store: SqliteStore | None = None  # Kept open because closing a database is slower than a write.
        self._cached_store_owner: tuple[int, ...] = ()
        self._inode = 0
        self._store: SqliteStore | None = None
        self._lock_fd = -1
        self._writes = -1

    @property
    def is_open(self) -> bool:
        """Whether this process currently holds the lock."""
        return self._store is not None

    @contextmanager
    def lock(self) -> Generator[bool]:
        """Acquire the file lock. Yield whether the file has changed since this object last held the lock."""
        make_private_dir(self._path.parent)
        lock_path = self._path.with_suffix(".lock")  # SQLite uses locks on the database file itself.
        with translate_disk_errors(lock_path):
            self._lock_fd = os.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._lock_fd, fcntl.LOCK_EX)
            with self._open_store() as is_new:
                yield is_new or self._read_write_count() != self._writes
                self._writes = self._read_write_count()
        finally:
            os.close(self._lock_fd)

    def load_or_store_key(self, default_key: SigningKey) -> SigningKey:
        """Return the peer's stored key. If the file has none yet, store and return `default_key`."""
        seed = self._active_store.get_metadata("seed")
        if seed is None:
            self._active_store.set_metadata("seed", default_key.seed.hex())
            return default_key
        return SigningKey(bytes.fromhex(seed))

    def read_events(self) -> Iterator[bytes]:
        """Iterate over all events, parents first."""
        return self._active_store.replay()

    def append(self, events: Sequence[Event], texts: Mapping[Cid, str]) -> None:
        """Store the payloads, then the events that reference them."""
        count = self._read_write_count() + 1  # Bump first, so readers notice the write even if this process is killed.
        os.pwrite(self._lock_fd, count.to_bytes(_COUNT_BYTES), 0)
        for cid, text in texts.items():
            self._active_store.set_metadata(f"text/{cid}", text)
        self._active_store.append(events)

    def get_payload(self, cid: Cid) -> str:
        """Return the payload with this CID, or an empty string if it is missing."""
        return self._active_store.get_metadata(f"text/{cid}") or ""

    @property
    def _active_store(self) -> SqliteStore:
        assert self._store is not None, "the file lock must be held"
        return self._store

    def _read_write_count(self) -> int:
        return int.from_bytes(os.pread(self._lock_fd, _COUNT_BYTES, 0))

    @contextmanager
    def _open_store(self) -> Generator[bool]:
        """Open the database and yield whether the file is new or was replaced.

        A connection can only be used by the thread that opened it, so other threads get a temporary one.
        """
        thread_key = _get_thread_key()
        is_new = not self._path.exists() or self._path.stat().st_ino != self._inode
        should_cache = self._cached_store is None or (is_new and self._cached_store_owner == thread_key)
        if should_cache:
            if self._cached_store is not None:
                self._cached_store.close()
            self._cached_store, self._cached_store_owner = SqliteStore(self._path), thread_key
            finalize(self, _close_if_owned, self._cached_store, thread_key)  # the public classes have no `close`
        self._store = self._cached_store if self._cached_store_owner == thread_key else SqliteStore(self._path)
        self._inode = self._path.stat().st_ino
        try:
            yield is_new
        finally:
            if self._store is not self._cached_store:
                self._active_store.close()
            self._store = None


def _get_thread_key() -> tuple[int, int]:
    return os.getpid(), threading.get_ident()


def _close_if_owned(store: SqliteStore, owner: tuple[int, int]) -> None:
    """Close `store` unless another thread opened it, in which case only the garbage collector can close it."""
    if owner == _get_thread_key():
        store.close()
