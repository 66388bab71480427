"""The secrets of a command or a map, and the refusal to submit anything else that contains their values."""

import hashlib
import os
import stat
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from coterie.client.calls.client import Client
from coterie.formats.checked_secrets import CHECKED_FILE_BYTES_MAX, CHECKED_VARIABLE, CheckedSecrets
from coterie.formats.file_archive import escape_name
from coterie.formats.secret_finder import WINDOW_BYTES, SecretFinder, iter_texts
from coterie.source.git.git_command import GIT_S_MAX, query_git
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.formats.documents import SecretSearchDocument

_BATCH_TEXTS_MAX: Final = 10_000


class Input(NamedTuple):
    """Something that other machines would get. `subject` and `hint` are for the refusal."""

    subject: str
    chunks: Iterable[bytes]
    hint: str
    path: Path | None = None
    """If it is a file. Its `chunks` can then be read again."""


@dataclass(frozen=True)
class RunSecrets:
    """The methods raise UserError or OSError."""

    client: Client
    names: Sequence[str]
    """Those of the variables, as the user has written them."""
    given: Mapping[str, str]
    """The values by upper-case name. The other secrets are stored, and only the daemon can read them."""
    repositories: Sequence[str]
    checked: Sequence[str]
    revealed: Collection[str] = ()
    """The names of the secrets that results may contain."""

    def __post_init__(self) -> None:
        if unknown := [name for name in self.revealed if name not in self.names]:
            raise UserError(f"cannot reveal {unknown[0]}, because the run has no such secret", "check the name")

    @property
    def request_fields(self) -> dict[str, Any]:
        return {"secrets": dict(self.given), "repositories": self.repositories}

    @property
    def unrevealed(self) -> list[str]:
        return [name for name in self.checked if name not in self.revealed]

    def build_job_variables(self) -> dict[str, str]:
        if not self.unrevealed:
            return {}
        return {CHECKED_VARIABLE: CheckedSecrets(self.unrevealed, self.client.status()["peer"]).encode()}

    @cached_property
    def _finder(self) -> SecretFinder:
        return SecretFinder({name: self.given.get(name.upper(), "") for name in self.checked})

    def refuse(self, inputs: Iterable[Input]) -> None:
        """Raise if an input contains a secret, unless it is a file that was committed with that secret."""
        for found, secret in self._iter_hits(inputs):
            if found.path is None or not replace(self, checked=[secret])._is_committed_in(found.path):
                raise UserError(
                    f"{found.subject} contains the secret {secret}, and every machine could read it", found.hint
                )
            replace(self, checked=[name for name in self.checked if name != secret]).refuse([found])

    def refuse_in_files(self, paths: Iterable[Path], hint: str) -> None:
        self.refuse(_iter_uncommitted_files(paths, hint))

    def _is_committed_in(self, path: Path) -> bool:
        committed = query_git(path.parent, "cat-file", "blob", f"HEAD:./{path.name}", timeout_s=GIT_S_MAX)
        return any(self._iter_hits([Input("", [os.fsencode(committed)], "")]))

    def _iter_hits(self, inputs: Iterable[Input]) -> Iterator[tuple[Input, str]]:
        stored = [name for name in self.checked if name.upper() not in self.given]
        if not stored and not self._finder:
            return
        batch: list[tuple[Input, str]] = []
        size = 0
        for current in inputs:
            for text in iter_texts(current.chunks):
                if secret := self._finder.find_in_text(text):
                    yield current, secret
                if not stored:
                    continue
                if size + len(text.encode()) > WINDOW_BYTES or len(batch) == _BATCH_TEXTS_MAX:
                    yield from self._search_stored(stored, batch)
                    batch = []
                    size = 0
                batch.append((current, text))
                size += len(text.encode())
        yield from self._search_stored(stored, batch)

    def _search_stored(self, names: list[str], batch: list[tuple[Input, str]]) -> Iterator[tuple[Input, str]]:
        while batch:
            body = {"names": names, "repositories": self.repositories, "texts": [text for _, text in batch]}
            found: SecretSearchDocument = self.client.post("/v1/exec/secret-search", body)
            if not found["secret"]:
                return
            yield batch[found["index"]][0], found["secret"]
            batch = batch[found["index"] + 1 :]


def describe_texts(subject: str, texts: Iterable[str], hint: str) -> Input:
    return Input(subject, (f"{text}\n".encode(errors="replace") for text in texts), hint)


def _iter_uncommitted_files(paths: Iterable[Path], hint: str) -> Iterator[Input]:
    """Yield the small ones. Hashing skips most committed files, and sees the edits that `git status` may hide."""
    listing = query_git(Path.cwd(), "ls-tree", "-r", "--full-tree", "-z", "HEAD", timeout_s=GIT_S_MAX)
    entries = (line.partition("\t") for line in listing.split("\0")[:-1])
    committed = {(metadata.split()[2], os.path.basename(name)) for metadata, _, name in entries}
    for path in paths:
        status = path.lstat()
        if not stat.S_ISREG(status.st_mode) or status.st_size > CHECKED_FILE_BYTES_MAX:
            continue
        content = path.read_bytes()
        blob = hashlib.sha1(b"blob %d\0%b" % (len(content), content), usedforsecurity=False).hexdigest()
        if (blob, path.name) not in committed:
            name = os.path.relpath(path)
            yield Input(escape_name(name), [os.fsencode(name), b"\n", content], hint, path)
