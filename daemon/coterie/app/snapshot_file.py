"""Keeps on disk what the replica worked out from its events, so that a start takes no longer the more history there is.

It is written when the daemon stops, and signed with this peer's key, since reading it could run any code. One by other
code, or of another store, counts as none: the replica then takes in all events again.
"""

import copyreg
import hashlib
import hmac
import io
import pickle
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

import structlog

import coterie_protocols
from coterie.store.sqlite import SqliteStore
from coterie.system.disk import DiskFailed, write_file_durably
from coterie_protocols.clock.clock import Clock
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import SigningKey
from coterie_protocols.replica.persistence import Derived
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.state import State

SNAPSHOT_FILE: Final = "state.snapshot"
EVENTS_AFTER_MAX: Final = 20_000
"""After a start that took in more events than this, about a second of work, a new snapshot is written at once."""
_DOMAIN: Final = b"coterie/snapshot/1\n"
_HASH_BYTES: Final = 32
_PLACE_BYTES: Final = 8

log = structlog.get_logger(__name__)


class SnapshotFile:
    """The snapshot in a data directory, of the peer that has `key`.

    It consists of a code that only this peer can make, a hash of the core's code and of what is forgotten, the position
    and the hash of the last event that it follows from, and the pickled objects.
    """

    def __init__(self, data_dir: Path, key: SigningKey, store: SqliteStore) -> None:
        self._path = data_dir / SNAPSHOT_FILE
        self._secret = hashlib.sha256(_DOMAIN + key.seed).digest()
        self._store = store
        self._code = _code()  # ours: by the time that we write, an upgrade may have put other files there

    def load(self, replica: Replica, killed_during: Iterable[Cid] = ()) -> None:
        """Brings a new replica to where the store is. Raises StoreFailed where an event is damaged."""
        position, derived = self._read(replica)
        self._store.check(position)
        if derived is None:
            replica.persistence.restore_horizon(self._store.forgotten(), self._store.excerpt())
        replica.load(self._store.replay_checked(position), killed_during, derived)
        if self._store.last()[0] - position > EVENTS_AFTER_MAX:
            self.write(replica)

    def write(self, replica: Replica) -> None:
        """Replaces the snapshot. Without one the next start takes longer, and no more."""
        if replica.log.event_count != self._store.count():
            return
        position, digest = self._store.last()
        body = self._stamp(replica) + position.to_bytes(_PLACE_BYTES, "big") + digest + _pickled(replica)
        try:
            write_file_durably(self._path, self._mac(body) + body)
        except DiskFailed as error:
            log.warning("no snapshot written, so that the next start takes longer", reason=error.message)

    def _read(self, replica: Replica) -> tuple[int, Derived | None]:
        """The position of the last event that the snapshot follows from, and what it holds; 0 and None without one."""
        try:
            data = self._path.read_bytes()
        except OSError:
            return 0, None
        mac, body = data[:_HASH_BYTES], data[_HASH_BYTES:]
        code, rest = body[:_HASH_BYTES], body[_HASH_BYTES:]
        position, digest = int.from_bytes(rest[:_PLACE_BYTES], "big"), rest[_PLACE_BYTES : _PLACE_BYTES + _HASH_BYTES]
        if (
            not hmac.compare_digest(mac, self._mac(body))
            or code != self._stamp(replica)
            or not self._store.has_at(position, digest)
        ):
            return 0, None
        return position, _Reader(rest[_PLACE_BYTES + _HASH_BYTES :], replica).load()

    def _stamp(self, replica: Replica) -> bytes:
        """Tells the code and the checkpoints that a snapshot is of, and whether it shows what others forgot."""
        checkpoints = [event.cid for event in self._store.forgotten()]
        return hashlib.sha256(self._code + repr((checkpoints, replica.settings.keeps_all)).encode()).digest()

    def _mac(self, body: bytes) -> bytes:
        return hmac.digest(self._secret, body, "sha256")


def _code() -> bytes:
    """Tells the code that a snapshot is of: the files of the core, and the interpreter."""
    root = Path(coterie_protocols.__path__[0])
    files = sorted(root.rglob("*.py"))
    told = [f"{file.relative_to(root)} {file.stat().st_size} {file.stat().st_mtime_ns}" for file in files]
    return hashlib.sha256("\n".join((sys.version, *told)).encode()).digest()


def _pickled(replica: Replica) -> bytes:
    file = io.BytesIO()
    pickler = pickle.Pickler(file, pickle.HIGHEST_PROTOCOL)
    owners = {Clock: lambda _: (_the_clock, ()), State: lambda _: (_the_state, ())}
    pickler.dispatch_table = {**copyreg.dispatch_table, **owners}
    pickler.dump(replica.persistence.derived())
    return file.getvalue()


def _the_clock() -> Clock:
    """Stands for the replica's clock wherever something refers to it."""
    raise TypeError("only a reader has the clock")


def _the_state() -> State:
    """Stands for the replica's state in the same way: what it holds would else ask a second one."""
    raise TypeError("only a reader has the state")


class _Reader(pickle.Unpickler):
    """Reads a snapshot for a new replica, which has a clock and a state of its own."""

    def __init__(self, data: bytes, replica: Replica) -> None:
        super().__init__(io.BytesIO(data))
        self._replica = replica

    def find_class(self, module: str, name: str) -> Any:
        """Finds what a name stands for."""
        if (module, name) == (__name__, _the_clock.__name__):
            return lambda: self._replica.persistence.resolve_reference(Clock)
        if (module, name) == (__name__, _the_state.__name__):
            return lambda: self._replica.persistence.resolve_reference(State)
        return super().find_class(module, name)
