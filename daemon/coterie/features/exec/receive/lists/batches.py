"""Writes the standard output and the files of a list that ran in batches, one batch at a time."""

from itertools import islice
from tempfile import TemporaryFile
from typing import IO

from coterie.engine.distributed.division import name_batch
from coterie.engine.distributed.stored_results import StoredMap, name_files, name_journal
from coterie.engine.functions.archives import Archives
from coterie.features.exec.invocation import STEP
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.exec.receive.delivery import Delivery, Failure
from coterie.formats.file_archive import CHUNK_BYTES


def deliver_batches(delivery: Delivery) -> list[Failure]:
    """Return the items that have not succeeded."""
    stored = StoredMap(Archives(delivery.download, delivery.scratch), STEP)
    if stored.items_artifact not in delivery.artifacts:
        return []
    failures: list[Failure] = []
    all_rows = stored.read_rows(delivery.artifacts)
    for batch, size in enumerate(stored.read_division().sizes):
        artifact = name_files(name_journal(STEP, batch))
        with TemporaryFile(dir=delivery.scratch) as outputs:
            if artifact in delivery.artifacts:
                delivery.unpack(artifact, int(name_batch(batch)), outputs.write)
            for item, row in zip(stored.read_items(batch), islice(all_rows, size), strict=True):
                if row.state == "completed":
                    _write_range(delivery.stdout, outputs, *row.result)
                else:
                    failures.append(Failure(item, row))
    return failures


def _write_range(stdout: StandardOutput, file: IO[bytes], offset: int, size: int) -> None:
    file.seek(offset)
    while size > 0:
        data = file.read(min(size, CHUNK_BYTES))
        if not data:
            raise EOFError("an item's output is missing")
        stdout.write(data)
        size -= len(data)
