"""The artifacts in which the results and files of a distributed run travel.

Worker processes import this module, so it may depend only on the standard library.
"""

import os
import secrets
import stat
import threading
import zlib
from collections import defaultdict
from collections.abc import Callable, Container, Generator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from zipfile import ZIP_DEFLATED, BadZipFile, ZipFile, ZipInfo

from coterie.engine.functions.runner_socket import EXCHANGE_VARIABLE, ask_runner
from coterie_protocols.errors import UserError


class Archives:
    """Reads the artifacts of one run, and extracts files below `directory`. The methods raise UserError."""

    def __init__(self, fetch: Callable[[str], Path], directory: Path) -> None:
        self._fetch = fetch
        self._directory = directory
        self._lock = threading.Lock()
        self._archives: dict[str, ZipFile] = {}
        self._unextracted = defaultdict[tuple[str, str], list[ZipInfo]](list)
        """The entries of the open archives, by artifact and top directory."""

    def read(self, artifact: str, member: str) -> bytes:
        with self._lock, _explain_damage(artifact), ZipFile(self._fetch(artifact)) as archive:
            return archive.read(member)

    def extract(self, artifact: str, member: str) -> Path:
        """Return the path of a file or a directory. Another machine may have chosen its name."""
        path = self._directory / member
        with self._lock, _explain_damage(artifact):
            archive = self._open(artifact)
            key = artifact, member.partition("/")[0]
            for entry in self._unextracted[key]:
                extracted = archive.extract(entry, self._directory)  # it creates no links, and stays in the directory
                if entry.external_attr >> 16 & stat.S_IXUSR:
                    os.chmod(extracted, 0o755)
            del self._unextracted[key]
            if not path.resolve().is_relative_to(self._directory.resolve()) or not path.exists():
                raise KeyError(member)
        return path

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


@cache
def open_job_archives(temporary: Path) -> Archives:
    """Return the artifacts of this job's run. Each process extracts its own copies."""
    return Archives(lambda name: Path(ask_runner("fetch", name=name)), temporary / f"files-{secrets.token_hex(8)}")


def choose_exchange_path() -> Path:
    """Return a new path from which the runner can store an artifact."""
    return Path(os.environ[EXCHANGE_VARIABLE], f"results-{secrets.token_hex(16)}")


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
