"""Holds the plan and the items of a list: those that a submitter has supplied, and those that items have added."""

import re
import shutil
import sqlite3
import tarfile
import zlib
from array import array
from collections.abc import Generator, Iterable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final
from zipfile import BadZipFile, ZipFile

from pydantic import TypeAdapter, ValidationError

from coterie.features.items.done_record import compute_key
from coterie.features.items.ledger.hosts import Hosts
from coterie.features.items.recipe import Recipe
from coterie.lists.host_names import find_host
from coterie.lists.plan import (
    GROUP_ITEMS_MAX,
    ITEMS_MAX,
    ITEMS_MEMBER,
    KEY_BYTES,
    KNOWN_ITEMS_MAX,
    KNOWN_MEMBER,
    PLAN_MEMBER,
    SCHEDULED_ARCHIVE,
    VERSION,
    InputKey,
    Item,
    Plan,
)
from coterie_protocols.errors import BadMessage, TryLater
from coterie_protocols.names import STATE_NAME_PATTERN

PLAN_BYTES_MAX: Final = 16 * 1024**2
LINE_BYTES_MAX: Final = 1024**2
LIST_BYTES_MAX: Final = 1024**3
_PLAN: Final = TypeAdapter(Plan)
_SCHEMA: Final = """
PRAGMA journal_mode = OFF;
PRAGMA synchronous = OFF;
PRAGMA cache_size = -16000;
CREATE TABLE known (key BLOB PRIMARY KEY) WITHOUT ROWID;
BEGIN;
"""
"""The database is temporary, so its only transaction never ends."""


class ItemList:
    """Keeps the lines of the items in an empty file, and only their offsets in memory. The constructor blocks.

    `known` is an empty database for the keys of all items that must not be added again.
    """

    def __init__(self, archive: Path | IO[bytes], file: IO[bytes], known: sqlite3.Connection) -> None:
        """Raise BadMessage or OSError."""
        self._file = file
        self._known = known
        self._offsets = array("L", [0])
        try:
            with ZipFile(archive) as zip_file:
                with zip_file.open(PLAN_MEMBER) as member:
                    self.plan = _decode_plan(member.read(PLAN_BYTES_MAX))
                with zip_file.open(ITEMS_MEMBER) as member:
                    self._copy_lines(member)
                self.inputs = dict(self._iter_inputs())
                """The input of the items from each position on."""
                self.recipe = Recipe.read_untrusted(zip_file) if self.plan.record_state else None
                if self.plan.can_add:
                    self._index(zip_file)
        except (BadZipFile, zlib.error, EOFError, KeyError, TypeError, ValueError, RuntimeError) as error:
            raise BadMessage(f"its archive is malformed: {error}") from None

    def _copy_lines(self, member: IO[bytes]) -> None:
        for _ in range(self.plan.total):
            line = member.readline(LINE_BYTES_MAX)
            if not line.endswith(b"\n") or self._offsets[-1] > LIST_BYTES_MAX:
                raise BadMessage("an item is missing or too long")
            self._offsets.append(self._offsets[-1] + self._file.write(line))

    def _iter_inputs(self) -> Iterator[tuple[int, InputKey]]:
        for start in self.plan.pack_starts:
            if start < len(self) and (key := Item.decode(self.read(start)).input_key) is not None:
                yield start, key

    def _index(self, archive: ZipFile) -> None:
        self._insert(compute_key(item.text) for item in self)
        if KNOWN_MEMBER not in archive.namelist():
            return
        if archive.getinfo(KNOWN_MEMBER).file_size > LIST_BYTES_MAX:
            raise BadMessage("its record is too large")
        with archive.open(KNOWN_MEMBER) as member:
            self._insert(iter(lambda: member.read(KEY_BYTES), b""))

    def _insert(self, keys: Iterable[bytes]) -> int:
        """Return how many are new."""
        try:
            return self._known.executemany("INSERT OR IGNORE INTO known VALUES (?)", zip(keys)).rowcount
        except sqlite3.OperationalError as error:
            raise TryLater(f"cannot store the keys of the items: {error}") from None

    def __len__(self) -> int:
        return len(self._offsets) - 1

    def __iter__(self) -> Iterator[Item]:
        return (Item.decode(self.read(position)) for position in range(len(self)))

    def add(self, lines: Iterable[str]) -> tuple[str, ...]:
        """Append those that are new, and return them."""
        if self.plan.is_trial:
            return ()
        return self._append(line for line in lines if self._insert([compute_key(line)]))

    def restore(self, added: Iterable[str]) -> None:
        """Append lines that an earlier dispatcher has found to be new."""
        self._insert(map(compute_key, self._append(added)))

    def _append(self, lines: Iterable[str]) -> tuple[str, ...]:
        texts = tuple(lines)
        self._file.seek(self._offsets[-1])
        for text in texts:
            item = Item(text, None, self.plan.added_shift, compute_key(text).hex() if self.plan.has_keys else "")
            self._offsets.append(self._offsets[-1] + self._file.write(item.encode()))
        return texts

    def index_hosts(self, is_finished: bytes) -> Hosts:
        """This blocks."""
        hosts = Hosts(self.plan.host_rate)
        for item, has_result in zip(self, is_finished, strict=True):
            hosts.append(find_host(item.text), is_fresh=not has_result)
        return hosts

    def read(self, position: int) -> bytes:
        self._file.seek(self._offsets[position])
        return self._file.read(self._offsets[position + 1] - self._offsets[position])


@contextmanager
def open_item_list_files(scratch: Path) -> Generator[tuple[IO[bytes], sqlite3.Connection]]:
    """Yield the last two arguments of an `ItemList`. Neither has a name, so a crash leaves nothing behind."""
    database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
    with closing(database), TemporaryFile(dir=scratch) as file:
        database.executescript(_SCHEMA)
        yield file, database


def _decode_plan(data: bytes) -> Plan:
    try:
        plan = _PLAN.validate_json(data)
    except ValidationError:
        raise BadMessage("its plan is malformed") from None
    if not 1 <= plan.version <= VERSION:
        raise BadMessage("it was submitted by a newer release of Coterie; upgrade this machine")
    is_valid = (
        0 <= plan.pending <= plan.total <= min(KNOWN_ITEMS_MAX, ITEMS_MAX + plan.pending)
        and 0 <= plan.skipped <= ITEMS_MAX
        and all(number >= 0 for number in (plan.host_rate, plan.items_max, plan.added_shift, plan.finished_before))
        and 0 <= plan.tried <= plan.total
        and 0 <= (plan.failures_percent or 0) <= 100
        and not (plan.is_grouped and (plan.can_add or plan.host_rate or plan.items_max or plan.is_at_most_once))
        and re.fullmatch(f"({STATE_NAME_PATTERN})?", plan.record_state)
        and all(number >= 0 for number in (plan.jobs, plan.rate, plan.retries, plan.batch_size))
        and (not plan.is_grouped or 1 <= plan.batch_size <= GROUP_ITEMS_MAX)
        and all(0 <= start <= plan.total for start in plan.pack_starts)
    )
    if not is_valid:
        raise BadMessage("its plan has a number that is out of range")
    return plan


def extract_scheduled_archive(source: Path, file: IO[bytes]) -> None:
    """Copy the archive of a schedule's list from its source tree. This blocks, and raises BadMessage or OSError."""
    try:
        with tarfile.open(source, "r:") as tar:
            content = tar.extractfile(SCHEDULED_ARCHIVE)
            if content is None:
                raise KeyError(SCHEDULED_ARCHIVE)
            shutil.copyfileobj(content, file)
    except (tarfile.TarError, KeyError):
        raise BadMessage("the run has no items") from None
    file.flush()
