"""Per-member disk quotas: tracks the space used by each other member's runs and rejects writes over the limit."""

import math
import shutil
import sqlite3
import threading
from collections import Counter
from collections.abc import Awaitable, Callable, Generator, Iterable
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.formats.humanize import format_binary_size
from coterie.node.ports.blobs import Blobs, StoredBlob
from coterie.system.disk import DiskFailed
from coterie.system.file_range import FileRange
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import DiskQuotaChanged
from coterie_protocols.sync.messages import DISK, MemberUsage

FULL_THRESHOLD: Final = 15 / 16
"""The fraction of its quota at which a member's runs are no longer accepted, since they would run out of space."""
MEASUREMENT_INTERVAL_S: Final = 10.0
"""How often the default quota is derived from the free space."""
_TABLE: Final = """
CREATE TABLE IF NOT EXISTS kept (name TEXT PRIMARY KEY, member TEXT NOT NULL, size INTEGER NOT NULL) WITHOUT ROWID
"""

log = structlog.get_logger(__name__)


class QuotaExceeded(UserError):
    """A member's runs have used up their disk quota on this machine."""

    code = "no-room"


class DiskQuotas:
    """The disk quota of each member except `me`: `bytes_max` for its blobs, logs and events.

    A blob is charged once, to the first member for which it was stored. Blobs stored before accounting began are not
    charged. `event_bytes` returns the size of a member's events. Events count toward the quota but are never rejected,
    because clocks would diverge. Results, logs and step records are charged to the member that ran the job, and a
    registered workflow's runs to the member that registered it. What this machine's user or a person requests is free.

    If `bytes_max` is None, the quota is half of the sum of the free space and the space that members already use. If
    `file` is lost, accounting restarts from zero. This class is thread-safe.
    """

    def __init__(self, file: Path, me: PeerId, bytes_max: int | None, event_bytes: Callable[[PeerId], int]) -> None:
        self._me = me
        self._event_bytes = event_bytes
        self._lock = threading.RLock()
        self._db = _open_database(file)
        rows = self._db.execute("SELECT member, sum(size) FROM kept GROUP BY member")
        self._stored = Counter({PeerId(member): int(size) for member, size in rows})
        self._reserved: Counter[PeerId] = Counter()
        self._partial: dict[Cid, tuple[PeerId, int]] = {}
        self._directory = file.parent
        self._default_bytes_max = self._measure_default()
        self._token: trio.lowlevel.TrioToken | None = None
        self._changed = trio.Event()
        self.set_limit(bytes_max)

    def set_limit(self, bytes_max: int | None) -> None:
        self._limit = bytes_max
        self._notify()

    @property
    def bytes_max(self) -> int:
        """The quota of each member."""
        return self._default_bytes_max if self._limit is None else self._limit

    def _measure_default(self) -> int:
        with self._lock:
            return (shutil.disk_usage(self._directory).free + self._stored.total() + self._reserved.total()) // 2

    def get_usage(self, member: PeerId) -> int:
        """Return the bytes that count against a member's quota."""
        with self._lock:
            partial_bytes = sum(size for owner, size in self._partial.values() if owner == member)
        return self._stored[member] + self._reserved[member] + partial_bytes + self._event_bytes(member)

    def get_all_usage(self) -> dict[PeerId, int]:
        """Return the usage of each member that has data stored on this machine, largest first."""
        with self._lock:
            stored = [member for member, size in self._stored.items() if size]
        return {member: self.get_usage(member) for member in sorted(stored, key=self.get_usage, reverse=True)}

    def find_exhausted(self) -> tuple[MemberUsage, ...]:
        """Return the members whose quota is used up or nearly so."""
        with self._lock:
            used = {member: self.get_usage(member) for member in self._stored}
        full = sorted(member for member in used if used[member] >= self.bytes_max * FULL_THRESHOLD)
        return tuple(MemberUsage(member, DISK, used[member], self.bytes_max) for member in full)

    @contextmanager
    def open_reservation(self, member: PeerId | None) -> Generator["QuotaReservation"]:
        """Open a reservation for one blob. `member` is None for the local user, who has no quota."""
        reservation = QuotaReservation(self, None if member == self._me else member)
        try:
            yield reservation
        finally:
            reservation.close()

    def put_file(self, blobs: Blobs, path: Path, member: PeerId | None) -> Cid:
        """Store a file and charge it to a member. Raise QuotaExceeded or UserError on failure."""
        with self.open_reservation(member) as reservation:
            size = _get_file_size(path)
            reservation.add(size)
            blob = blobs.put_file(path)
            reservation.add(max(0, blobs.get_size(blob) - size))  # a job may still have been writing the file
            reservation.commit(blob)
        return blob

    def put_range(self, blobs: Blobs, content: FileRange, member: PeerId | None) -> Cid:
        """Like `put_file`, for a part of an open file."""
        with self.open_reservation(member) as reservation:
            reservation.add(content.size)
            blob = blobs.put_range(content)
            reservation.commit(blob)
        return blob

    async def adopt(self, blobs: Blobs, path: Path, member: PeerId | None) -> Cid:
        """Like `put_file`, but for an immutable file that does not need to be copied."""
        with self.open_reservation(member) as reservation:
            reservation.add(_get_file_size(path))
            blob = await blobs.adopt(path)
            reservation.commit(blob)
        return blob

    def charge_blob(self, blobs: Blobs, blob: Cid, member: PeerId | None) -> None:
        """Charge a member for a blob that is already stored, even if that exceeds its quota."""
        if member not in (None, self._me):
            self.charge(blob, member, blobs.get_size(blob))

    def charge_partial(self, blobs: Blobs, blob: Cid, member: PeerId | None) -> None:
        """Charge a member for what remains of a download, until the store deletes that file or the daemon restarts."""
        with self._lock:
            owners = {cid: owner for cid, (owner, _) in self._partial.items()} | {blob: member}
            previous, self._partial = self._partial, {}
            for cid, owner in owners.items():
                if owner is not None and owner != self._me and (size := blobs.get_partial_size(cid)):
                    self._partial[cid] = owner, size
            if self._partial != previous:
                self._notify()

    def reserve(self, member: PeerId, size: int) -> None:
        """Reserve space for incoming bytes. Raise QuotaExceeded if they do not fit."""
        with self._lock:
            used = self.get_usage(member)
            if used + size > self.bytes_max:
                self._stored[member] += 0  # list the member as full even if it has only events here
                self._notify()
                raise QuotaExceeded(
                    f"disk quota exceeded: this machine allows {format_binary_size(self.bytes_max)} per "
                    f"machine, and this "
                    f"machine uses {format_binary_size(used)}",
                    "ask the machine's owner to raise `limits` in the `policy` setting, or run the job on "
                    "another machine",
                )
            self._reserved[member] += size

    def settle(self, member: PeerId, size: int, name: str | None) -> None:
        """Release a reservation and charge its size to the blob `name`. `name` is None if the data was discarded."""
        with self._lock:
            self._reserved[member] -= size
            if name is not None:
                self.charge(name, member, size)
        self._notify()

    def charge(self, name: str, member: PeerId, size: int) -> None:
        """Charge a member for a blob or another file, unless it is already charged to a member."""
        with self._lock:
            if self._write("INSERT OR IGNORE INTO kept VALUES (?, ?, ?)", name, member, size):
                self._stored[member] += size
        self._notify()

    def refund(self, blobs: Iterable[str]) -> None:
        """Remove the charges for deleted blobs or other files, given by name."""
        with self._lock:
            for blob in blobs:
                for member, size in self._find_charges(blob):
                    if self._write("DELETE FROM kept WHERE name = ?", blob):
                        self._stored[member] -= size
        self._notify()

    def shrink(self, blobs: Iterable[StoredBlob]) -> None:
        """Update the charges for blobs that now take less space."""
        with self._lock:
            for blob in blobs:
                for member, size in self._find_charges(blob.cid):
                    if self._write("UPDATE kept SET size = ? WHERE name = ?", blob.bytes, blob.cid):
                        self._stored[member] += blob.bytes - size
        self._notify()

    def _find_charges(self, name: str) -> list[tuple[PeerId, int]]:
        """Return the members that are charged for a blob, each with the size."""
        try:
            return self._db.execute("SELECT member, size FROM kept WHERE name = ?", (name,)).fetchall()
        except sqlite3.Error as error:
            log.warning("cannot read the disk usage index", reason=str(error))
            return []

    def _write(self, statement: str, *values: object) -> bool:
        """Execute a statement and return whether it changed a row.

        Return True on a write error such as a full disk, so that the change counts in memory until the next restart.
        """
        try:
            return self._db.execute(statement, values).rowcount > 0
        except sqlite3.Error as error:
            log.warning("cannot update the disk usage index", reason=str(error))
            return True

    async def report_changes(
        self, deliver: Callable[[DiskQuotaChanged], Awaitable[None]], get_name: Callable[[PeerId], str]
    ) -> None:
        """Report the members with exhausted quotas to the peer on every change, until cancelled.

        Each such member is logged only once. Meanwhile, the default quota follows the free space.
        """
        self._token = trio.lowlevel.current_trio_token()
        reported: tuple[MemberUsage, ...] = ()
        logged = set[PeerId]()
        measure_at = trio.current_time() + MEASUREMENT_INTERVAL_S
        while True:
            if trio.current_time() >= measure_at:
                measure_at = trio.current_time() + MEASUREMENT_INTERVAL_S
                try:
                    self._default_bytes_max = self._measure_default()
                except OSError as error:
                    log.warning("cannot measure the free space; keeping the previous quota", reason=str(error))
            self._changed = trio.Event()
            exhausted = self.find_exhausted()
            if exhausted != reported:
                await deliver(DiskQuotaChanged(exhausted))
                reported = exhausted
            for usage in exhausted:
                if usage.member not in logged:
                    logged.add(usage.member)
                    _log_full(usage, get_name(usage.member))
            with trio.move_on_at(measure_at if self._limit is None else math.inf):
                await self._changed.wait()

    def _notify(self) -> None:
        """Wake `report_changes`. This may be called from any thread."""
        if self._token is not None:
            self._token.run_sync_soon(lambda: self._changed.set())

    def close(self) -> None:
        """Close the database."""
        self._db.close()


class QuotaReservation:
    """The space reserved for one incoming blob. `member` is None if no quota applies."""

    def __init__(self, quotas: DiskQuotas, member: PeerId | None) -> None:
        self._quotas = quotas
        self._member = member
        self._size = 0
        self._name: str | None = None

    def add(self, size: int) -> None:
        """Reserve space for more bytes. Raise QuotaExceeded if they do not fit."""
        if self._member is not None:
            self._quotas.reserve(self._member, size)
            self._size += size

    def commit(self, blob: Cid) -> None:
        """Mark the blob as stored, so that it is charged when the reservation is closed."""
        self._name = blob

    def close(self) -> None:
        """Release the reservation, and charge the blob if it was committed."""
        if self._member is not None:
            self._quotas.settle(self._member, self._size, self._name)


def _get_file_size(path: Path) -> int:
    return path.stat().st_size


def _log_full(usage: MemberUsage, name: str) -> None:
    log.warning(
        "member has used up its disk quota on this machine; its runs go to other machines",
        member=name,
        used=format_binary_size(usage.used),
        limit=format_binary_size(usage.quota),
        remedy="raise `disk` under `limits` in the `policy` setting",
    )


def _open_database(file: Path) -> sqlite3.Connection:
    """Open the database, recreating it if it is corrupt."""
    for _ in range(2):
        connection = sqlite3.connect(file, check_same_thread=False, isolation_level=None)
        try:
            connection.execute("PRAGMA synchronous = OFF")
            connection.execute(_TABLE)
            connection.execute("SELECT count(*) FROM kept")
        except sqlite3.DatabaseError as error:
            connection.close()
            log.warning("recreating the corrupt disk usage index", reason=str(error))
            file.unlink(missing_ok=True)
        else:
            return connection
    raise DiskFailed(f"cannot write {file}", "check the free disk space and the file's owner")
