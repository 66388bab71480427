"""Presents the results of a finished list as the artifacts that the manual documents.

Most are blobs of the journal. A result with large content has no zip file, so one is built when it is requested.
"""

import stat
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby, islice
from pathlib import Path
from typing import Final, NamedTuple
from zipfile import BadZipFile, ZipInfo

import trio

from coterie.features.items.downloads import ListDownloads
from coterie.features.items.journal.journal import ANY_WRITER
from coterie.features.items.journal.manifest import Blob, Manifest
from coterie.features.items.reader import ResultReader
from coterie.formats.file_archive import CHUNK_BYTES, PartWriter, build_info
from coterie.formats.frozen_zip import FrozenZip
from coterie.lists.reading import ListSource, OutputReader
from coterie.lists.records import (
    FAILED_STDOUT_MEMBER,
    STDOUT_MEMBER,
    Record,
    decode_record_untrusted,
    iter_frames_untrusted,
)
from coterie.sandbox.untrusted_files import create_temporary_tree
from coterie.system.disk import translate_disk_errors
from coterie_protocols.bounded_cache import BoundedCache
from coterie_protocols.clock.job_files import Artifact
from coterie_protocols.errors import BadMessage, TryLater, UserError
from coterie_protocols.scheduling.runs.run import Run

BUILT_REMEMBERED_MAX: Final = 100_000
"""An artifact that is forgotten is built again, and gets the same CID."""


class _Batch(NamedTuple):
    """One artifact. It has either `parts`, or the ID and the first `record` of the result to build it from."""

    position: int
    parts: tuple[Blob, ...]
    result_id: str = ""
    record: int = 0


@dataclass(slots=True)
class ListArtifacts:
    reader: ResultReader
    scratch: Path
    part_bytes: int
    _built: BoundedCache[tuple[str, str], tuple[Blob, ...]] = field(
        default_factory=lambda: BoundedCache(BUILT_REMEMBERED_MAX)
    )
    """By the run and the result's ID."""

    async def find(self, run: Run, task: str, should_build: Callable[[str], bool]) -> list[Artifact]:
        """Omit the artifacts that have to be built, unless `should_build` accepts their name. Raise UserError."""
        stored = self.reader.journals.find_manifest(run, task)
        if stored is None:
            return []
        try:
            manifest = await self.reader.read_manifest(run, task)
        except (TryLater, BadMessage):  # the download then says why, whereas an empty list would pass for no output
            return [Artifact(_name_files(task, 1), stored.blob, stored.size_bytes)]
        batches = {_name_files(task, number): batch for number, batch in enumerate(_list_batches(manifest), 1)}
        requested = [batch for name, batch in batches.items() if batch.result_id and should_build(name)]
        built = await self._obtain(run, task, requested) if requested else {}
        artifacts: list[Artifact] = []
        for name, batch in batches.items():
            for number, part in enumerate(built.get(batch.result_id, batch.parts), 1):
                artifacts.append(Artifact(name if number == 1 else f"{name}.part-{number}", part.cid, part.size))
        return artifacts

    async def _obtain(self, run: Run, task: str, batches: Sequence[_Batch]) -> dict[str, tuple[Blob, ...]]:
        """Return the parts of each zip file, by the result's ID."""
        built = {batch.result_id: self._built.get((run.id, batch.result_id)) or () for batch in batches}
        blobs = [part.cid for parts in built.values() for part in parts]
        evicted = set(blobs) - await self.reader.journals.run_blobs.files.select_stored(blobs)
        built = {key: parts for key, parts in built.items() if parts and evicted.isdisjoint(part.cid for part in parts)}
        missing = [batch for batch in batches if batch.result_id not in built]
        source = ListDownloads(self.reader, run, task, self.scratch)
        results = _iter_results(source, missing)
        try:
            while records := await trio.to_thread.run_sync(next, results, None):
                result_id = records[0].row.result_id
                built[result_id] = await trio.to_thread.run_sync(self._build, source, records)
                self._built.put((run.id, result_id), built[result_id])
        except (BadMessage, BadZipFile, zlib.error, EOFError, KeyError) as error:
            raise UserError(f"the run's output is damaged: {error}", f"run it again: coterie rerun {run.id}") from None
        return built

    def _build(self, source: ListDownloads, records: Sequence[Record]) -> tuple[Blob, ...]:
        parts: list[Blob] = []

        def store(path: Path) -> None:
            blob = trio.from_thread.run(self.reader.journals.run_blobs.store, path, source.run.id, None)
            parts.append(Blob(blob, path.stat().st_size))

        with (
            translate_disk_errors(self.scratch),
            create_temporary_tree(self.scratch, "upload-") as directory,
            closing(OutputReader(source, self.scratch)) as outputs,
            PartWriter(lambda: directory / "part", self.part_bytes, store) as writer,
        ):
            write_result(FrozenZip(writer.write), outputs, records)
        return tuple(parts)


def write_result(archive: FrozenZip, outputs: OutputReader, records: Sequence[Record]) -> None:
    """Write the zip file of an item or a group. The order of its members is frozen, because it determines the CID."""
    for entry, content in outputs.iter_files(records[0]):
        archive.add(build_info(entry), iter(partial(content.read, CHUNK_BYTES), b""))
    for member in (STDOUT_MEMBER, FAILED_STDOUT_MEMBER):
        info = ZipInfo(member)
        info.external_attr = (stat.S_IFREG | 0o600) << 16
        owners = (record for record in records if record.row.stdout_member == member)
        archive.add(info, (chunk for record in owners for chunk in outputs.iter_stdout(record)))
    archive.finish()


def _iter_results(source: ListSource, batches: Sequence[_Batch]) -> Iterator[list[Record]]:
    """Yield the records of each batch. They are in one page, because a result is committed as a whole."""
    pending = {batch.result_id: batch.record for batch in batches}
    while pending:
        first = min(pending, key=pending.__getitem__)
        frames = iter_frames_untrusted(
            source.fetch_page({"count": pending[first], "writer": ANY_WRITER}, follows=False)
        )
        records = (decode_record_untrusted(*frame) for frame in islice(frames, 1, None))
        for result_id, result in groupby(records, key=lambda record: record.row.result_id):
            if result_id in pending:
                del pending[result_id]
                yield list(result)
        if first in pending:
            raise BadMessage("the journal lacks a result that its manifest names")


def _list_batches(manifest: Manifest) -> list[_Batch]:
    batches = [
        _Batch(archive.items.start, () if archive.result_id else archive.parts, archive.result_id, archive.record)
        for archive in manifest.archives
    ]
    batches += (_Batch(segment.first, (segment.blob,)) for segment in manifest.segments if segment.first is not None)
    return sorted(batches, key=lambda batch: batch.position)


def _name_files(task: str, number: int) -> str:
    return f"{task}.batch-{number:03}.files"
