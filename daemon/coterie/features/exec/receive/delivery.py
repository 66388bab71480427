"""Writes the standard output and the files that a run has stored in its artifacts."""

import zlib
from collections.abc import Callable, Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from zipfile import BadZipFile, ZipFile

from coterie.client.calls.client import Client
from coterie.features.exec.artifact_parts import fetch_whole
from coterie.features.exec.baseline import BASELINE_MEMBER
from coterie.features.exec.invocation import STDOUT_MEMBER
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.exec.receive.local_files import LocalFiles
from coterie.features.exec.receive.output_merge import MergeOptions, OutputMerge
from coterie.formats.file_archive import CHUNK_BYTES
from coterie_protocols.errors import BadMessage, UserError

if TYPE_CHECKING:
    from coterie.lists.batches import ItemRow


@contextmanager
def explain_damage(run: str) -> Generator[None]:
    try:
        yield
    except (BadMessage, BadZipFile, zlib.error, EOFError, KeyError, ValueError, TypeError) as error:
        raise UserError(f"the run's output is damaged: {error}", f"run it again: coterie rerun {run}") from None


class Failure(NamedTuple):
    item: str
    row: "ItemRow"


@dataclass(frozen=True, slots=True)
class Delivery:
    """The methods raise UserError or OSError. Call them inside `open`."""

    client: Client
    run: str
    artifacts: set[str]
    files: LocalFiles
    stdout: StandardOutput
    scratch: Path
    merge: MergeOptions | None = None
    """For one command whose files are wanted."""
    unpacked: list[str] = field(default_factory=list[str])
    """The names of the files that `unpack` has written."""

    @contextmanager
    def open(self) -> Generator[None]:
        """Explain damaged archives, and finish what has been written however the block ends."""
        try:
            with explain_damage(self.run):
                yield
        finally:
            self.files.close()
            self.stdout.flush()

    def download(self, artifact: str) -> Path:
        path = self.scratch / f"{artifact}.zip"
        if not path.exists():
            with path.open("wb") as file:
                file.writelines(self.client.artifact(self.run, artifact))
        return path

    def unpack(self, artifact: str, owner: int, write_stdout: Callable[[bytes], object]) -> None:
        path = fetch_whole(artifact, self.download)
        with ZipFile(path) as archive, archive.open(STDOUT_MEMBER) as data:
            merged: set[str] = set()
            if self.merge is not None and BASELINE_MEMBER in archive.NameToInfo:
                merged = OutputMerge(archive, self.merge, self.files.notes).deliver()
            self.unpacked.extend((*merged, *self.files.extract(archive, owner, merged)))
            while chunk := data.read(CHUNK_BYTES):
                write_stdout(chunk)
        path.unlink()
