"""Writes the standard output and the files of a list that ran in batches, one batch at a time."""

from functools import partial
from tempfile import TemporaryFile
from typing import IO
from zipfile import ZipFile

from coterie.features.exec.invocation import STEP
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.exec.receive.delivery import Delivery, Failure
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.lists.batches import iter_batches
from coterie.lists.plan import name_list


def deliver_batches(delivery: Delivery) -> list[Failure]:
    """Return the items that have not succeeded."""
    if name_list(STEP) not in delivery.artifacts:
        return []
    failures: list[Failure] = []
    for batch in iter_batches(STEP, delivery.artifacts, partial(_read_member, delivery)):
        with TemporaryFile(dir=delivery.scratch) as outputs:
            if batch.files_artifact in delivery.artifacts:
                delivery.unpack(batch.files_artifact, batch.number, outputs.write)
            for item, row in zip(batch.items, batch.rows, strict=True):
                if row.state == "completed":
                    _write_range(delivery.stdout, outputs, *row.result)
                else:
                    failures.append(Failure(item, row))
    return failures


def _read_member(delivery: Delivery, artifact: str, member: str) -> bytes:
    with ZipFile(delivery.download(artifact)) as archive:
        return archive.read(member)


def _write_range(stdout: StandardOutput, file: IO[bytes], offset: int, size: int) -> None:
    file.seek(offset)
    while size > 0:
        data = file.read(min(size, CHUNK_BYTES))
        if not data:
            raise EOFError("an item's output is missing")
        stdout.write(data)
        size -= len(data)
