"""Finds a secret in the result of a try, and withholds that result from all machines but its submitter.

A withheld result is one left file, WITHHELD_NAME. It is a sealed zip file with the layout of `file_archive.py`, which
has all files of the result, its standard output, and the lines that it has added.
"""

import os
from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import NamedTemporaryFile, TemporaryFile
from typing import TYPE_CHECKING, Final
from zipfile import ZipFile

from coterie.formats.checked_secrets import CHECKED_FILE_BYTES_MAX, CheckedSecrets
from coterie.formats.file_archive import LEFT_PREFIX, FileEntry, Scan, UnreadableContent, add_file, escape_name

if TYPE_CHECKING:
    from coterie.formats.secret_finder import SecretFinder

WITHHELD_NAME: Final = ".coterie-withheld"
STDOUT_MEMBER: Final = "stdout"
ADDED_MEMBER: Final = "added"


@dataclass(frozen=True, slots=True)
class ResultGuard:
    finder: "SecretFinder"
    submitter: str

    @classmethod
    def create(cls, variables: Mapping[str, str]) -> "ResultGuard | None":
        """Return None if the job with these variables has no secret that could be found."""
        checked = CheckedSecrets.read(variables)
        if checked is None:
            return None
        finder = checked.create_finder(variables)
        return cls(finder, checked.submitter) if finder else None

    def find_leak(self, stdout: Iterable[bytes], directory: Path, scan: Scan, added: Sequence[str] = ()) -> str:
        """Return why the result must be withheld, or "". Raise OSError."""
        if leak := next(filter(None, scan.checked.values()), ""):
            return leak
        if secret := self.finder.find(stdout):
            return f"its output contains the secret {secret}"
        if secret := self.finder.find(f"{line}\n".encode() for line in added):
            return f"a line that it added contains the secret {secret}"
        for entry in scan.entries:
            if secret := self.finder.find_in_text(entry.name):
                return f"the name of a file contains the secret {secret}"
            if entry.name in scan.checked:
                continue
            if secret := self.finder.find(_read_small(scan.locate(directory, entry), entry)):
                return f"{escape_name(entry.name.removeprefix(LEFT_PREFIX))} contains the secret {secret}"
        return ""

    @contextmanager
    def withhold(
        self, stdout: Iterable[bytes], directory: Path, scan: Scan, added: Sequence[str], temporary: Path
    ) -> Generator[Scan]:
        """Yield the files to return instead of the result. Raise OSError."""
        from coterie.formats.sealed_files import seal_file  # slow to import

        with TemporaryFile(dir=temporary) as plain, NamedTemporaryFile(dir=temporary, prefix=".coterie-") as sealed:
            with ZipFile(plain, "w") as archive:
                with archive.open(STDOUT_MEMBER, "w", force_zip64=True) as member:
                    member.writelines(stdout)
                archive.writestr(ADDED_MEMBER, "".join(f"{line}\n" for line in added))
                for entry in scan.entries:
                    with suppress(UnreadableContent):  # the try has already failed, and the other files still count
                        add_file(archive, scan.locate(directory, entry), entry)
            plain.seek(0)
            seal_file(plain, sealed, self.submitter)
            sealed.flush()
            replacement = Scan()
            replacement.add_left(WITHHELD_NAME, Path(sealed.name))
            yield replacement


def _read_small(path: Path, entry: FileEntry) -> Iterator[bytes]:
    """A file that cannot be read is not returned either. If it has become a pipe, an ordinary open would block."""
    if entry.is_directory or entry.size > CHECKED_FILE_BYTES_MAX:
        return
    with suppress(OSError), open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        yield file.read(entry.size) or b""
