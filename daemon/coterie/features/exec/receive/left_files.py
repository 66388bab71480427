"""`coterie output --left DIR`: fetches the files that a run has kept, because no option brought them back."""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, TYPE_CHECKING
from zipfile import ZipFile

from coterie.cli.render.output import print_message, print_success
from coterie.client.calls.client import Client
from coterie.client.list_source import DaemonList
from coterie.features.exec.artifact_parts import fetch_whole
from coterie.features.exec.invocation import LEFT_ARTIFACT, STEP
from coterie.features.exec.local.records import Destination
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.exec.receive.delivery import Delivery
from coterie.features.exec.receive.local_files import LocalFiles
from coterie.features.exec.receive.shortened_lists import print_some
from coterie.features.exec.receive.withheld import iter_withheld_files
from coterie.formats.file_archive import LEFT_PREFIX, FileEntry, iter_entries
from coterie.formats.humanize import format_count, format_names
from coterie.formats.result_guard import WITHHELD_NAME
from coterie.lists.reading import ListReader, OutputReader
from coterie.lists.tallies import number_item
from coterie_protocols.errors import NotFound

if TYPE_CHECKING:
    from coterie.formats.documents import RunDocument

_File = tuple[FileEntry, IO[bytes]]


def fetch_left_files(client: Client, run: "RunDocument", target: Path, scratch: Path, *, force: bool) -> int:
    """Return the exit code. Raise UserError or OSError."""
    target = target.resolve()
    target.mkdir(parents=True, exist_ok=True)
    files = LocalFiles(Destination(str(target.parent), [target.name]), force)
    artifacts = client.list_stored_artifacts(run["run"])
    delivery = Delivery(client, run["run"], artifacts, files, StandardOutput(), scratch)
    count = 0
    with delivery.open():
        for directory, (entry, content) in _iter_files(delivery, run):
            for kept, kept_content in _iter_kept(delivery, entry, content):
                files.write(replace(kept, name=f"{target.name}/{directory}{kept.name}"), kept_content, 1)
                count += 1
    if not count:
        raise NotFound("the run has kept no such files", "omit --left to get its output")
    notes = files.notes
    print_some([f"error: {problem}" for problem in notes.problems], notes.problems.total)
    if notes.changed:
        print_message(f"error: local files were kept: {format_names(notes.changed)}")
        print_message("hint: to replace them, add --force")
    if notes.failure_count:
        return 1
    print_success(f"wrote {format_count(count, 'file')} to {target}")
    return 0


def _iter_kept(delivery: Delivery, entry: FileEntry, content: IO[bytes]) -> Iterator[_File]:
    if entry.name == LEFT_PREFIX + WITHHELD_NAME:
        yield from iter_withheld_files(delivery.client, content, delivery.scratch)
    elif entry.name.startswith(LEFT_PREFIX):
        yield replace(entry, name=entry.name.removeprefix(LEFT_PREFIX)), content


def _iter_files(delivery: Delivery, run: "RunDocument") -> Iterator[tuple[str, _File]]:
    """Yield all files of the run, each with the directory of its item."""
    if LEFT_ARTIFACT in delivery.artifacts:
        with ZipFile(fetch_whole(LEFT_ARTIFACT, delivery.download)) as archive:
            yield from (("", file) for file in _iter_archive(archive))
    lists = [job["id"] for job in run["jobs"] if job.get("is_dispatcher")]
    for job in lists:
        source = DaemonList(delivery.client, delivery.run, job)
        prefix = f"{job}/" if len(lists) > 1 else ""
        with TemporaryFile(dir=delivery.scratch) as spool, closing(OutputReader(source, delivery.scratch)) as outputs:
            for records in ListReader(source, spool, lambda _: None, is_ordered=False).iter_rest():
                for record in records:
                    row = record.row
                    number = number_item(row.position, row.shift, is_map=job != STEP)
                    yield from ((f"{prefix}{number}/", file) for file in outputs.iter_files(record))


def _iter_archive(archive: ZipFile) -> Iterator[_File]:
    for entry, info in iter_entries(archive):
        with archive.open(info) as content:
            yield entry, content
