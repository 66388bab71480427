"""Saves the replica's derived state to disk, so that startup time does not grow with the history.

The snapshot is written at shutdown. It is authenticated with this peer's key, because unpickling can execute code. A
snapshot written by a different version of the code or for another store is ignored, and the replica then replays all
events.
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
from coterie.app.data_directory import SNAPSHOT_FILE
from coterie.node.store.sqlite import SqliteStore
from coterie.system.disk import DiskFailed, write_file_durably
from coterie_protocols.clock.clock import Clock
from coterie_protocols.encoding import Cid
from coterie_protocols.identity import SigningKey
from coterie_protocols.replica.persistence import DerivedState
from coterie_protocols.replica.replica import Replica
from coterie_protocols.scheduling.state import State

EVENTS_AFTER_MAX: Final = 20_000
"""If startup replays more events than this (about a second of work), a new snapshot is written immediately."""
_DOMAIN: Final = b"coterie/snapshot/1\n"
_HASH_BYTES: Final = 32
_POSITION_BYTES: Final = 8

log = structlog.get_logger(__name__)


class SnapshotFile:
    """The snapshot in the data directory of the peer that owns `key`.

    The file contains an HMAC, a hash of the core's code and the pruning checkpoints, the position and hash of the last
    event included, and the pickled state.
    """

    def __init__(self, data_dir: Path, key: SigningKey, store: SqliteStore) -> None:
        self._path = data_dir / SNAPSHOT_FILE
        self._secret = hashlib.sha256(_DOMAIN + key.seed).digest()
        self._store = store
        self._code = _code()  # computed now, because an upgrade may replace the files before shutdown

    def load(self, replica: Replica, interrupted_tasks: Iterable[Cid] = ()) -> None:
        """Load the stored state into a new replica. Raise StoreFailed if an event is corrupt."""
        position, derived = self._read(replica)
        self._store.check(position)
        if derived is None:
            replica.persistence.restore_horizon(self._store.get_checkpoints(), self._store.get_partial_snapshot())
        replica.load(self._store.replay_verified(position), interrupted_tasks, derived)
        if self._store.get_last()[0] - position > EVENTS_AFTER_MAX:
            self.write(replica)

    def write(self, replica: Replica) -> None:
        """Replace the snapshot. A failure is only logged, because it merely slows down the next start."""
        if replica.log.event_count != self._store.count():
            return
        position, digest = self._store.get_last()
        body = (
            self._compute_stamp(replica) + position.to_bytes(_POSITION_BYTES, "big") + digest + _pickle_state(replica)
        )
        try:
            write_file_durably(self._path, self._compute_mac(body) + body)
        except DiskFailed as error:
            log.warning("cannot write the snapshot; the next start will be slower", reason=error.message)

    def _read(self, replica: Replica) -> tuple[int, DerivedState | None]:
        """Return the position of the snapshot's last event and its state, or (0, None) without a valid snapshot."""
        try:
            data = self._path.read_bytes()
        except OSError:
            return 0, None
        mac, body = data[:_HASH_BYTES], data[_HASH_BYTES:]
        stamp, payload = body[:_HASH_BYTES], body[_HASH_BYTES:]
        position, digest = (
            int.from_bytes(payload[:_POSITION_BYTES], "big"),
            payload[_POSITION_BYTES : _POSITION_BYTES + _HASH_BYTES],
        )
        if (
            not hmac.compare_digest(mac, self._compute_mac(body))
            or stamp != self._compute_stamp(replica)
            or not self._store.has_event_at(position, digest)
        ):
            return 0, None
        return position, _SnapshotUnpickler(payload[_POSITION_BYTES + _HASH_BYTES :], replica).load()

    def _compute_stamp(self, replica: Replica) -> bytes:
        """Hash the code, the pruning checkpoints, and whether this replica retains runs that others pruned."""
        checkpoints = [event.cid for event in self._store.get_checkpoints()]
        return hashlib.sha256(self._code + repr((checkpoints, replica.settings.keeps_pruned_runs)).encode()).digest()

    def _compute_mac(self, body: bytes) -> bytes:
        return hmac.digest(self._secret, body, "sha256")


def _code() -> bytes:
    """Hash the interpreter version and the paths, sizes and modification times of the core's files."""
    root = Path(coterie_protocols.__path__[0])
    files = sorted(root.rglob("*.py"))
    file_stamps = [f"{file.relative_to(root)} {file.stat().st_size} {file.stat().st_mtime_ns}" for file in files]
    return hashlib.sha256("\n".join((sys.version, *file_stamps)).encode()).digest()


def _pickle_state(replica: Replica) -> bytes:
    file = io.BytesIO()
    pickler = pickle.Pickler(file, pickle.HIGHEST_PROTOCOL)
    owners = {Clock: lambda _: (_the_clock, ()), State: lambda _: (_the_state, ())}
    pickler.dispatch_table = {**copyreg.dispatch_table, **owners}
    pickler.dump(replica.persistence.export_derived_state())
    return file.getvalue()


def _the_clock() -> Clock:
    """A placeholder for the replica's clock in the pickle. Its name is stored in snapshots."""
    raise TypeError("the clock placeholder can only be resolved while unpickling")


def _the_state() -> State:
    """A placeholder for the replica's state, so that unpickled objects do not refer to a second copy."""
    raise TypeError("the state placeholder can only be resolved while unpickling")


class _SnapshotUnpickler(pickle.Unpickler):
    """An unpickler that resolves the placeholders to the clock and state of a new replica."""

    def __init__(self, data: bytes, replica: Replica) -> None:
        super().__init__(io.BytesIO(data))
        self._replica = replica

    def find_class(self, module: str, name: str) -> Any:
        if (module, name) == (__name__, _the_clock.__name__):
            return lambda: self._replica.persistence.resolve_reference(Clock)
        if (module, name) == (__name__, _the_state.__name__):
            return lambda: self._replica.persistence.resolve_reference(State)
        return super().find_class(module, name)
