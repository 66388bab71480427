"""Writes the standard output and the files of a run that has ended, one batch at a time."""

import shutil
import sys
import zlib
from itertools import islice
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple
from zipfile import BadZipFile, ZipFile

from coterie.client.calls.client import Client
from coterie.engine.distributed.division import name_batch
from coterie.engine.distributed.stored_results import ItemRow, StoredMap, name_files, name_journal
from coterie.engine.functions.archives import Archives
from coterie.features.exec.invocation import SINGLE_ARTIFACT, STDOUT_MEMBER, STEP
from coterie.features.exec.local_files import LocalFiles
from coterie_protocols.errors import UserError

CHUNK_BYTES: Final = 1024**2


class Failure(NamedTuple):
    item: str
    row: ItemRow


class Delivery:
    """The methods raise UserError or OSError."""

    def __init__(self, client: Client, run: str, artifacts: set[str], files: LocalFiles, scratch: Path) -> None:
        self._client = client
        self._run = run
        self._artifacts = artifacts
        self._files = files
        self._scratch = scratch

    def deliver(self) -> list[Failure]:
        """Return the items that have not succeeded."""
        try:
            if SINGLE_ARTIFACT in self._artifacts:
                self._unpack(SINGLE_ARTIFACT, "", sys.stdout.buffer)
            stored = StoredMap(Archives(self._download, self._scratch), STEP)
            return self._deliver_items(stored) if stored.items_artifact in self._artifacts else []
        except (BadZipFile, zlib.error, EOFError, KeyError, ValueError, TypeError) as error:
            raise UserError(
                f"the run's output is damaged: {error}", f"run it again: coterie rerun {self._run}"
            ) from None
        finally:
            self._files.close()
            sys.stdout.buffer.flush()

    def _download(self, artifact: str) -> Path:
        path = self._scratch / f"{artifact}.zip"
        if not path.exists():
            with path.open("wb") as file:
                file.writelines(self._client.artifact(self._run, artifact))
        return path

    def _unpack(self, artifact: str, batch: str, stdout: IO[bytes]) -> None:
        path = self._download(artifact)
        with ZipFile(path) as archive, archive.open(STDOUT_MEMBER) as data:
            self._files.extract(archive, batch)
            shutil.copyfileobj(data, stdout)
        path.unlink()

    def _deliver_items(self, stored: StoredMap) -> list[Failure]:
        failures: list[Failure] = []
        all_rows = stored.read_rows(self._artifacts)
        for batch, size in enumerate(stored.read_division().sizes):
            artifact = name_files(name_journal(STEP, batch))
            with TemporaryFile(dir=self._scratch) as stdout:
                if artifact in self._artifacts:
                    self._unpack(artifact, name_batch(batch), stdout)
                for item, row in zip(stored.read_items(batch), islice(all_rows, size), strict=True):
                    if row.state == "completed":
                        _write_range(stdout, *row.result)
                    else:
                        failures.append(Failure(item, row))
        return failures


def _write_range(file: IO[bytes], offset: int, size: int) -> None:
    file.seek(offset)
    while size > 0:
        data = file.read(min(size, CHUNK_BYTES))
        if not data:
            raise EOFError("an item's output is missing")
        sys.stdout.buffer.write(data)
        size -= len(data)
