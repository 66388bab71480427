"""The artifacts in which the results and files of a distributed run travel.

Worker processes import this module, so it may depend only on the standard library.
"""

import base64
import os
import secrets
import stat
import threading
import zlib
from collections import defaultdict
from collections.abc import Callable, Container, Generator, Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

from coterie.engine.functions.item_files import ItemFiles, parse_item_artifact
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.generated.runner_socket import ask_runner, choose_exchange_path
from coterie.lists.reading import Cursor, ListSource
from coterie.lists.records import Record
from coterie_protocols.errors import UserError


class Archives:
    """Reads the artifacts of one run, and extracts files below `directory`. The methods raise UserError."""

    def __init__(
        self, fetch: Callable[[str], Path], directory: Path, open_list: Callable[[str], ListSource] | None = None
    ) -> None:
        self._open_list = open_list
        self._item_files: dict[str, ItemFiles] = {}
        self._fetch = fetch
        self._directory = directory
        self._lock = threading.Lock()
        self._archives: dict[str, ZipFile] = {}
        self._unextracted = defaultdict[tuple[str, str], list[ZipInfo]](list)
        """The entries of the open archives, by artifact and top directory."""

    def read(self, artifact: str, member: str) -> bytes:
        with self._lock, _explain_damage(artifact):
            return self._open(artifact).read(member)

    def add_record(self, job: str, record: Record) -> None:
        """Keep the files of an item of the dispatcher `job`, which saves a search for them."""
        with self._lock, _explain_damage(job):
            self._get_item_files(job).add(record)

    def _get_item_files(self, job: str) -> ItemFiles:
        if self._open_list is None:
            raise KeyError(job)
        if job not in self._item_files:
            self._item_files[job] = ItemFiles(self._open_list(job), self._directory)
        return self._item_files[job]

    def extract(self, artifact: str, member: str) -> Path:
        """Return the path of a file or a directory. Another machine may have chosen its name."""
        path = self._directory / member
        with self._lock, _explain_damage(artifact):
            if item := parse_item_artifact(artifact):
                self._get_item_files(item[0]).extract(item[1])
            else:
                self._extract_directory(artifact, member.partition("/")[0])
            if not path.resolve().is_relative_to(self._directory.resolve()) or not path.exists():
                raise KeyError(member)
        return path

    def _extract_directory(self, artifact: str, name: str) -> None:
        archive = self._open(artifact)
        for entry in self._unextracted[artifact, name]:
            extracted = archive.extract(entry, self._directory)  # it creates no links, and stays in the directory
            if entry.external_attr >> 16 & stat.S_IXUSR:
                os.chmod(extracted, 0o755)
        del self._unextracted[artifact, name]

    def _open(self, artifact: str) -> ZipFile:
        if artifact not in self._archives:
            self._archives[artifact] = ZipFile(self._fetch(artifact))
            for entry in self._archives[artifact].infolist():
                self._unextracted[artifact, entry.filename.partition("/")[0]].append(entry)
        return self._archives[artifact]


@contextmanager
def _explain_damage(artifact: str) -> Generator[None]:
    try:
        yield
    except (BadZipFile, zlib.error, EOFError, KeyError) as error:
        raise UserError(f"the artifact {artifact} is incomplete: {error}", "rerun all jobs") from None


class RunnerList:
    """Implements `ListSource` in a job, for the dispatcher `job` of its run, which has ended."""

    def __init__(self, job: str) -> None:
        self._job = job

    def fetch_page(self, cursor: Cursor, *, follows: bool) -> bytes:
        return base64.b64decode(ask_runner("page", name=self._job, **cursor))

    def iter_blob(self, cid: str) -> Iterator[bytes]:
        path = Path(ask_runner("part", name=self._job, blob=cid))
        with path.open("rb") as file:
            path.unlink()
            yield from iter(partial(file.read, CHUNK_BYTES), b"")


@cache
def open_job_archives(temporary: Path) -> Archives:
    """Return the artifacts of this job's run. Each process extracts its own copies."""
    directory = temporary / f"files-{secrets.token_hex(8)}"
    return Archives(lambda name: Path(ask_runner("fetch", name=name)), directory, RunnerList)


@contextmanager
def create_artifact(name: str) -> Generator[ZipFile]:
    """Store what the block writes, and wait until another machine has a copy. Raise UserError or OSError."""
    path = choose_exchange_path()
    with ZipFile(path, "x", ZIP_DEFLATED, compresslevel=1, strict_timestamps=False) as archive:
        yield archive
    ask_runner("store", name=name, file=path.name)


def store_files(outbox: Path, only: Container[str] | None = None) -> None:
    """Store the files that a job returns, or `only` those in certain directories of its outbox."""
    directories = [path for path in outbox.glob("*") if only is None or path.name in only]
    if directories:
        with create_artifact(outbox.name) as archive:
            for directory in directories:
                add_directory(archive, directory, Path(directory.name))


def add_directory(archive: ZipFile, directory: Path, name: Path) -> None:
    for path in directory.rglob("*"):
        if path.is_file() or path.is_dir():  # reading a pipe would block
            archive.write(path, name / path.relative_to(directory))
