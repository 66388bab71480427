"""Reads the plan and the items that a submitter has supplied."""

import shutil
import tarfile
import zlib
from array import array
from pathlib import Path
from typing import IO, Final
from zipfile import BadZipFile, ZipFile

from pydantic import TypeAdapter, ValidationError

from coterie.features.items.plan import (
    GROUP_ITEMS_MAX,
    ITEMS_MAX,
    ITEMS_MEMBER,
    PLAN_MEMBER,
    SCHEDULED_ARCHIVE,
    VERSION,
    Plan,
)
from coterie_protocols.errors import BadMessage

PLAN_BYTES_MAX: Final = 1024**2
LINE_BYTES_MAX: Final = 1024**2
LIST_BYTES_MAX: Final = 1024**3
_PLAN: Final = TypeAdapter(Plan)


class ItemList:
    """Keeps the lines of the items in an empty file, and only their offsets in memory. The constructor blocks."""

    def __init__(self, archive: Path | IO[bytes], file: IO[bytes]) -> None:
        """Raise BadMessage or OSError."""
        self._file = file
        self._offsets = array("L", [0])
        try:
            with ZipFile(archive) as zip_file:
                with zip_file.open(PLAN_MEMBER) as member:
                    self.plan = _decode_plan(member.read(PLAN_BYTES_MAX))
                with zip_file.open(ITEMS_MEMBER) as member:
                    self._copy_lines(member)
        except (BadZipFile, zlib.error, EOFError, KeyError, ValueError, RuntimeError) as error:
            raise BadMessage(f"its archive is malformed: {error}") from None

    def _copy_lines(self, member: IO[bytes]) -> None:
        for _ in range(self.plan.total):
            line = member.readline(LINE_BYTES_MAX)
            if not line.endswith(b"\n") or self._offsets[-1] > LIST_BYTES_MAX:
                raise BadMessage("an item is missing or too long")
            self._offsets.append(self._offsets[-1] + self._file.write(line))

    def read(self, position: int) -> bytes:
        self._file.seek(self._offsets[position])
        return self._file.read(self._offsets[position + 1] - self._offsets[position])


def _decode_plan(data: bytes) -> Plan:
    try:
        plan = _PLAN.validate_json(data)
    except ValidationError:
        raise BadMessage("its plan is malformed") from None
    if plan.version != VERSION:
        raise BadMessage("it was submitted by a newer release of Coterie; upgrade this machine")
    is_valid = (
        0 <= plan.total <= ITEMS_MAX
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
