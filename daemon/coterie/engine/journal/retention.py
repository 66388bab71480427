"""File storage for large results, and pruning of finished executions, oldest first, in bounded batches.

A result that is too large for a row is stored in a content-addressed file, which is written before the row that
references it.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol, cast

from coterie.engine.journal.errors import JournalDamaged, build_corruption_error
from coterie.engine.journal.executions import ExecutionRecords
from coterie.engine.journal.file import JournalFile
from coterie.engine.journal.rows import FROM_POSITION
from coterie.node.store.database import sync_directory

if TYPE_CHECKING:  # workflow definitions do not need these, and they import trio and a decoder
    from coterie.node.store.blobs.file_blobs import FileBlobs
    from coterie_protocols.encoding import Cid

_ANY_SIZE: Final = 2**62  # the engine has already enforced result_bytes_max
BATCH_ROWS_MAX: Final = 500  # rows deleted per transaction
BATCH_BYTES_MAX: Final = 1024 * 1024  # result bytes deleted per transaction; freeing a page requires reading it
BATCH_EXECUTIONS_MAX: Final = 100
_ENDED: Final = "state IN ('completed', 'failed', 'cancelled')"
_OLDEST: Final = f"SELECT number, id, plan, ended_ms FROM execution WHERE {_ENDED} ORDER BY ended_ms LIMIT 1"
_STEPS: Final = f"SELECT position, coalesce(length(result), 0) FROM step WHERE {FROM_POSITION}"
_NOTES: Final = (
    "SELECT sequence, length(body) FROM note WHERE execution = ?1 AND sequence >= ?2 ORDER BY sequence LIMIT ?3"
)
_REMOVE_STEPS: Final = "DELETE FROM step WHERE key >= (?1 << 32) AND key <= (?1 << 32) + ?2"
_REMOVE_NOTES: Final = "DELETE FROM note WHERE execution = ? AND sequence <= ?"
_FILES: Final = "SELECT coalesce(sum(bytes), 0) FROM (SELECT max(bytes) AS bytes FROM result_file GROUP BY cid)"


class BlobsPort(Protocol):
    """Content-addressed storage. `put` returns only once the data would survive a power loss."""

    def put(self, data: bytes) -> "Cid":
        """Store bytes and return their CID. Raise UserError if they are too large, or DiskFailed."""
        ...

    def get_path(self, cid: "Cid") -> Path:
        """Return the path of the blob's file. Raise KeyError if it is not stored locally."""
        ...


class ResultFiles:
    """Storage for large results, in a shared `blobs` store or else in the journal's private `directory`.

    Files are only ever deleted from the private directory.
    """

    def __init__(self, blobs: BlobsPort | None, directory: Path | None) -> None:
        self._blobs = blobs
        self._directory = directory if blobs is None else None

    @property
    def usable(self) -> bool:
        """Whether file storage is available. If not, results of any size stay in their rows."""
        return self._blobs is not None or self._directory is not None

    @property
    def owned(self) -> bool:
        """Whether the files belong exclusively to the journal."""
        return self._directory is not None

    def put(self, data: bytes) -> str:
        """Store a result durably and return its CID. Raise DiskFailed."""
        return self._open().put(data)

    def get(self, cid: str) -> bytes:
        """Read a result. Raise JournalDamaged if its file is missing or has been modified."""
        from coterie_protocols.formats.unixfs import create_hasher_for

        try:
            path = self._open().get_path(cast("Cid", cid))
            data = path.read_bytes()
        except (KeyError, FileNotFoundError):
            raise _build_missing_file_error(cid) from None
        hasher = create_hasher_for(cast("Cid", cid))
        hasher.update(data)
        if hasher.cid() != cid:
            raise build_corruption_error(str(path), "the content of a result does not match its hash")
        return data

    def get_size(self, cid: str) -> int:
        """Return the size of an existing result file. Raise JournalDamaged if it is missing."""
        try:
            return self._open().get_path(cast("Cid", cid)).stat().st_size
        except (KeyError, FileNotFoundError):
            raise _build_missing_file_error(cid) from None

    def remove(self, cids: Iterable[str]) -> None:
        """Delete unreferenced files from the private directory, ignoring missing ones."""
        for cid in cids:
            try:
                self._open().get_path(cast("Cid", cid)).unlink(missing_ok=True)
            except KeyError:
                continue

    def iter_cids(self) -> Iterator[str]:
        """Yield the CIDs of all files in the private directory, referenced or not."""
        if self._directory is not None and self._directory.is_dir():
            for path in self._directory.glob("??/*"):
                yield path.name

    def _open(self) -> "BlobsPort | FileBlobs":
        if self._blobs is None:
            from coterie.node.store.blobs.file_blobs import FileBlobs

            assert self._directory is not None
            self._blobs = FileBlobs(self._directory, _ANY_SIZE)
            sync_directory(self._directory.parent)  # make the directory entry itself durable
        return self._blobs


def _build_missing_file_error(cid: str) -> JournalDamaged:
    return JournalDamaged(
        f"the file of a large result is missing: {cid}",
        "restore it next to the journal from a backup, or run the step again with `coterie rerun`",
    )


@dataclass(frozen=True, slots=True)
class PruneBatchResult:
    """The number of executions that one pruning batch deleted, and whether more work remains."""

    executions: int
    has_more: bool


class _BatchBudget:
    """The rows and bytes that the current batch may still delete."""

    def __init__(self) -> None:
        self.rows, self._bytes = BATCH_ROWS_MAX, BATCH_BYTES_MAX

    @property
    def has_remaining(self) -> bool:
        return self.rows > 0 and self._bytes > 0

    def consume(self, rows: int, size: int) -> None:
        self.rows -= rows
        self._bytes -= size


class Retention:
    """Pruning of `file` and its result files to stay within the retention limits.

    An execution's record is deleted atomically. Its steps and notes are then deleted in batches, continuing after a
    restart if necessary.
    """

    def __init__(self, file: JournalFile, executions: ExecutionRecords, results: ResultFiles) -> None:
        self._file = file
        self._executions = executions
        self._results = results
        self._unswept = results.iter_cids()

    def prune_batch(self, keep_bytes_max: int, keep_s: float, now_ms: int) -> PruneBatchResult:
        """Delete up to about one batch of expired data. Raise JournalFailed."""
        deleted_ids: list[str] = []
        unreferenced: list[str] = []
        budget, done = _BatchBudget(), False
        with self._file.transaction():
            while not done and budget.has_remaining and len(deleted_ids) < BATCH_EXECUTIONS_MAX:
                remains = self._file.fetch_one("SELECT execution FROM remains LIMIT 1")
                if remains is not None:
                    self._delete_remains(int(remains[0]), budget, unreferenced)
                elif (id_ := self._delete_oldest(keep_bytes_max, now_ms - keep_s * 1000)) is not None:
                    deleted_ids.append(id_)
                else:
                    done = True
        for id_ in deleted_ids:
            self._executions.evict(id_)
        self._results.remove(unreferenced)
        return PruneBatchResult(len(deleted_ids), has_more=not (done and self._sweep()))

    def get_used_bytes(self) -> int:
        """Return the disk space used by the database, excluding free pages, and by private result files."""
        return self._file.get_used_bytes() + (self._file.fetch_int(_FILES) if self._results.owned else 0)

    def _sweep(self) -> bool:
        """Delete orphans among the next batch of private result files. Return whether all files have been checked.

        An orphan is left when a crash or a full disk occurs between writing a file and writing its row.
        """
        files = list(islice(self._unswept, BATCH_ROWS_MAX))
        self._results.remove(cid for cid in files if not self._is_referenced(cid))
        return len(files) < BATCH_ROWS_MAX

    def _delete_oldest(self, keep_bytes_max: int, ended_before_ms: float) -> str | None:
        oldest = self._file.fetch_one(_OLDEST)
        if oldest is None:
            return None
        number, id_, plan, ended_ms = oldest
        if (ended_ms or 0) >= ended_before_ms and self.get_used_bytes() <= keep_bytes_max:
            return None
        execute = self._file.connection.execute
        execute("INSERT INTO remains (execution) VALUES (?)", (number,))
        execute("DELETE FROM submission WHERE execution = ?", (number,))
        execute("DELETE FROM execution WHERE number = ?", (number,))
        execute("DELETE FROM plan WHERE number = ?1 AND NOT EXISTS (SELECT 1 FROM execution WHERE plan = ?1)", (plan,))
        return str(id_)

    def _delete_remains(self, number: int, budget: _BatchBudget, unreferenced: list[str]) -> None:
        """Delete the remaining rows of a pruned execution, within the budget."""
        self._delete_rows(number, budget, _STEPS, _REMOVE_STEPS)
        self._delete_rows(number, budget, _NOTES, _REMOVE_NOTES)
        if budget.has_remaining:
            execute = self._file.connection.execute
            cids = [
                str(row[0])
                for row in self._file.fetch_all("SELECT cid FROM result_file WHERE execution = ?", (number,))
            ]
            execute("DELETE FROM result_file WHERE execution = ?", (number,))
            execute("DELETE FROM remains WHERE execution = ?", (number,))
            if self._results.owned:
                unreferenced += [cid for cid in cids if not self._is_referenced(cid)]
            budget.consume(len(cids), 0)

    def _delete_rows(self, number: int, budget: _BatchBudget, select: str, delete: str) -> None:
        if not budget.has_remaining:
            return
        row_keys: list[int] = []
        for row_key, size in self._file.fetch_all(select, (number, 0, budget.rows)):
            row_keys.append(row_key)
            budget.consume(1, size)
            if not budget.has_remaining:
                break
        if row_keys:
            self._file.connection.execute(delete, (number, row_keys[-1]))

    def _is_referenced(self, cid: str) -> bool:
        return self._file.fetch_one("SELECT 1 FROM result_file WHERE cid = ? LIMIT 1", (cid,)) is not None
