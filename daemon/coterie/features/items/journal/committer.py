"""Makes the results of a dispatcher durable on two machines, and only then shows them to readers.

A blob is copied before the save that names it, and a save before `committed` has it. Whatever a reader or a pilot has
seen therefore survives the loss of this machine, if any other could take the copies.
"""

from collections.abc import Sequence
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

import trio

from coterie.actions.runner.jobs.feature_actions import SavedParts
from coterie.cluster.repair.run_blobs import RunBlobs
from coterie.features.items.journal.journal import Journal
from coterie.features.items.journal.manifest import Blob
from coterie.features.items.journal.segments import write_segment
from coterie.lists.records import Record
from coterie.system.disk import translate_disk_errors
from coterie_protocols.effects import StartTask

TAIL_BYTES_MAX: Final = 1024**2
"""Each save reads the whole tail, and each segment costs a blob."""


class Committer:
    """Calls must not overlap, and may raise UserError. One that is cancelled leaves its records to the next."""

    def __init__(self, task: StartTask, journal: Journal, saves: SavedParts, blobs: RunBlobs, scratch: Path) -> None:
        self._task = task
        self._saves = saves
        self._blobs = blobs
        self._scratch = scratch
        self._encoded_tail = bytearray().join(record.encode() for record in journal.tail)
        self.journal = journal
        self.committed = journal.copy()
        self.has_lacked_copy = False
        """Whether no other machine has taken a save or a blob of the last commit."""

    def append(self, records: Sequence[Record]) -> None:
        self.journal.append(records)
        self._encoded_tail += b"".join(record.encode() for record in records)

    async def commit(self) -> None:
        self.has_lacked_copy = False
        if len(self._encoded_tail) > TAIL_BYTES_MAX:
            await self.seal()
        saved = self.journal.copy()
        self.has_lacked_copy |= not await self._saves.save([saved.manifest.encode(), bytes(self._encoded_tail)])
        self.committed = saved

    async def seal(self) -> None:
        if not self.journal.tail:
            return
        with translate_disk_errors(self._scratch), NamedTemporaryFile(dir=self._scratch, prefix="upload-") as file:
            await trio.to_thread.run_sync(write_segment, file, self.journal.tail)
            file.flush()
            blob = Blob(await self._blobs.store(Path(file.name), self._task.run, self._task.account), file.tell())
        self.has_lacked_copy |= not await self._blobs.copy(blob.cid, self._task.run)
        self.journal.seal(blob)
        self._encoded_tail.clear()
