"""Counts what the runs of each other member take on this disk, and refuses what is too much."""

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

from coterie.ports.blobs import Blobs, KeptBlob
from coterie.sandbox.processes.limits import size_text
from coterie.system.disk import DiskFailed
from coterie_protocols.encoding import Cid
from coterie_protocols.errors import UserError
from coterie_protocols.identity import PeerId
from coterie_protocols.stimuli import RoomChanged
from coterie_protocols.sync.messages import DISK, MemberUsage

NEARLY: Final = 15 / 16
"""The share of its room from which on a member gets no more runs here: they would begin, and then lack the rest."""
_TABLE: Final = """
CREATE TABLE IF NOT EXISTS kept (name TEXT PRIMARY KEY, member TEXT NOT NULL, size INTEGER NOT NULL) WITHOUT ROWID
"""

log = structlog.get_logger(__name__)


class NoRoom(UserError):
    """The runs of a member have used up the room that they have on this machine."""

    code = "no-room"


class DiskQuotas:
    """The room on this disk of each member but `me`: `bytes_max` for blobs, logs and its events.

    A blob is charged once, to the first for whom it was stored here. What was here before anybody counted is charged to
    nobody. `event_bytes` tells what the clock holds of a member: no event is ever refused, or clocks would differ.
    May be used from threads. When `file` is lost, counting begins anew. `bytes_max` None is half of what the disk has
    room for: what is free, and what members have here already.
    """

    def __init__(self, file: Path, me: PeerId, bytes_max: int | None, event_bytes: Callable[[PeerId], int]) -> None:
        self._me = me
        self._event_bytes = event_bytes
        self._lock = threading.RLock()
        self._table = _opened(file)
        rows = self._table.execute("SELECT member, sum(size) FROM kept GROUP BY member")
        self._stored = Counter({PeerId(member): int(size) for member, size in rows})
        free = shutil.disk_usage(file.parent).free
        self.bytes_max = (free + self._stored.total()) // 2 if bytes_max is None else bytes_max
        self._coming: Counter[PeerId] = Counter()
        self._token: trio.lowlevel.TrioToken | None = None
        self._bell = trio.Event()

    def used(self, member: PeerId) -> int:
        """The bytes that count against a member's limit."""
        return self._stored[member] + self._coming[member] + self._event_bytes(member)

    def shown(self) -> dict[PeerId, int]:
        """The same for each member that has something stored here, the greatest first."""
        with self._lock:
            stored = [member for member, size in self._stored.items() if size]
        return {member: self.used(member) for member in sorted(stored, key=self.used, reverse=True)}

    def reached(self) -> tuple[MemberUsage, ...]:
        """The members that have no room left, or next to none."""
        with self._lock:
            used = {member: self.used(member) for member in self._stored}
        full = sorted(member for member in used if used[member] >= self.bytes_max * NEARLY)
        return tuple(MemberUsage(member, DISK, used[member], self.bytes_max) for member in full)

    @contextmanager
    def storing(self, member: PeerId | None) -> Generator["Reservation"]:
        """Room for one blob that is stored for a member, or for this machine's own user: None."""
        reservation = Reservation(self, None if member == self._me else member)
        try:
            yield reservation
        finally:
            reservation.close()

    def put_file(self, blobs: Blobs, path: Path, member: PeerId | None) -> Cid:
        """Stores a file's bytes for a member. Raises NoRoom, UserError."""
        with self.storing(member) as reservation:
            reservation.add(_bytes_in(path))
            blob = blobs.put_file(path)
            reservation.keep(blob)
        return blob

    async def adopt(self, blobs: Blobs, path: Path, member: PeerId | None) -> Cid:
        """The same for a file that never changes again, and so needs no copy."""
        with self.storing(member) as reservation:
            reservation.add(_bytes_in(path))
            blob = await blobs.adopt(path)
            reservation.keep(blob)
        return blob

    def note_blob(self, blobs: Blobs, blob: Cid, member: PeerId | None) -> None:
        """Charges a member for a blob that is there already, however little room is left."""
        if member not in (None, self._me):
            self.note(blob, member, blobs.size(blob))

    def expect(self, member: PeerId, size: int) -> None:
        """Takes room for bytes that come. Raises NoRoom."""
        with self._lock:
            used = self.used(member)
            if used + size > self.bytes_max:
                self._stored[member] += 0  # it may have nothing but events here, and counts as full all the same
                self._ring()
                raise NoRoom(
                    f"this machine keeps {size_text(self.bytes_max)} for the runs of one member, "
                    f"and has {size_text(used)} of this one",
                    "ask its owner for more (`limits` in the setting `policy`), or let another machine run it",
                )
            self._coming[member] += size

    def arrived(self, member: PeerId, size: int, name: str | None) -> None:
        """No more bytes come: they are a blob of that name, or were not kept."""
        with self._lock:
            self._coming[member] -= size
            if name is not None:
                self.note(name, member, size)

    def note(self, name: str, member: PeerId, size: int) -> None:
        """Charges a member for a blob, or another file, unless somebody is charged for it already."""
        with self._lock:
            if self._write("INSERT OR IGNORE INTO kept VALUES (?, ?, ?)", name, member, size):
                self._stored[member] += size
        self._ring()

    def forget(self, blobs: Iterable[str]) -> None:
        """These blobs, or other files that were charged by these names, were removed."""
        with self._lock:
            for blob in blobs:
                for member, size in self._charged(blob):
                    if self._write("DELETE FROM kept WHERE name = ?", blob):
                        self._stored[member] -= size
        self._ring()

    def shrink(self, blobs: Iterable[KeptBlob]) -> None:
        """These blobs take less room from now on."""
        with self._lock:
            for blob in blobs:
                for member, size in self._charged(blob.cid):
                    if self._write("UPDATE kept SET size = ? WHERE name = ?", blob.bytes, blob.cid):
                        self._stored[member] += blob.bytes - size
        self._ring()

    def _charged(self, name: str) -> list[tuple[PeerId, int]]:
        """The members that are charged for a blob, each with the bytes."""
        try:
            return self._table.execute("SELECT member, size FROM kept WHERE name = ?", (name,)).fetchall()
        except sqlite3.Error as error:
            log.warning("not known for whom a blob was kept", reason=str(error))
            return []

    def _write(self, statement: str, *values: object) -> bool:
        """Did it change anything? What a full disk refuses counts until the next start all the same."""
        try:
            return self._table.execute(statement, values).rowcount > 0
        except sqlite3.Error as error:
            log.warning("not noted for whom a blob is kept", reason=str(error))
            return True

    async def tell(self, deliver: Callable[[RoomChanged], Awaitable[None]], name_of: Callable[[PeerId], str]) -> None:
        """Tells the peer who has no room left, whenever that changes, and the log once for each; until cancelled."""
        self._token = trio.lowlevel.current_trio_token()
        told: tuple[MemberUsage, ...] = ()
        logged = set[PeerId]()
        while True:
            self._bell = trio.Event()
            reached = self.reached()
            if reached != told:
                await deliver(RoomChanged(reached))
                told = reached
            for each in reached:
                if each.member not in logged:
                    logged.add(each.member)
                    _log_full(each, name_of(each.member))
            await self._bell.wait()

    def _ring(self) -> None:
        """Wakes `tell`, from whichever thread."""
        if self._token is not None:
            self._token.run_sync_soon(lambda: self._bell.set())

    def close(self) -> None:
        """Ends the use of the file."""
        self._table.close()


class Reservation:
    """One blob that is being stored for `member`, or for nobody who has a limit."""

    def __init__(self, quotas: DiskQuotas, member: PeerId | None) -> None:
        self._quotas = quotas
        self._member = member
        self._size = 0
        self._name: str | None = None

    def add(self, size: int) -> None:
        """More bytes of it come. Raises NoRoom."""
        if self._member is not None:
            self._quotas.expect(self._member, size)
            self._size += size

    def keep(self, blob: Cid) -> None:
        """It is stored, and charged from now on."""
        self._name = blob

    def close(self) -> None:
        """Nothing more of it comes."""
        if self._member is not None:
            self._quotas.arrived(self._member, self._size, self._name)


def _bytes_in(path: Path) -> int:
    return path.stat().st_size


def _log_full(reached: MemberUsage, name: str) -> None:
    log.warning(
        "a member has used up its room here: its runs go to others",
        member=name,
        used=size_text(reached.used),
        limit=size_text(reached.most),
        remedy="raise `disk` among the `limits` of the setting `policy`",
    )


def _opened(file: Path) -> sqlite3.Connection:
    """The table; one that is damaged is begun anew."""
    for _ in range(2):
        table = sqlite3.connect(file, check_same_thread=False, isolation_level=None)
        try:
            table.execute("PRAGMA synchronous = OFF")
            table.execute(_TABLE)
            table.execute("SELECT count(*) FROM kept")
        except sqlite3.DatabaseError as error:
            table.close()
            log.warning("whose blobs are here is counted anew", reason=str(error))
            file.unlink(missing_ok=True)
        else:
            return table
    raise DiskFailed(f"{file} cannot be written", "see that the disk has room, and whose the file is")
