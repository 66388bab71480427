"""Reads and seeds the record of a schedule with `--done`, which is a named state."""

import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.client.calls.client import Client
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.local.file_digests import hash_path
from coterie.features.exec.local.records import read_record, write_record
from coterie.features.exec.send.initial_state import seed_named_state
from coterie.features.items.done_record import STATE_FILE, DoneRecord
from coterie.features.state.named.directories import download_directory

if TYPE_CHECKING:
    from coterie.formats.documents import NamedStateDocument


class RecordCopy:
    """The record that a schedule's next run will have. The constructor and `keep` raise UserError or OSError.

    Only a run can write the state. Until the next one has accepted the results that the user has kept, this machine
    therefore remembers their lines.
    """

    def __init__(self, client: Client, name: str, done: DoneFile, scratch: Path) -> None:
        path = _fetch_record(client, name, done, scratch)
        with path.open("a+b") as file:
            self.record = DoneRecord.read(file, f"{STATE_FILE} in the state {name}")
        self._key = f"kept {name}"
        self._digest = hash_path(str(path))
        digest, lines = read_record(self._key) or ("", "")
        self._kept: str = lines if digest == self._digest else ""
        for line in self._kept.encode().splitlines():
            self.record.apply(line)

    @property
    def has_kept_results(self) -> bool:
        return bool(self._kept)

    def keep(self, lines: bytes) -> None:
        write_record(self._key, (self._digest, self._kept + lines.decode()))

    def forget_kept(self) -> None:
        if self._kept:
            write_record(self._key, None)
        self._kept = ""


def _fetch_record(client: Client, name: str, done: DoneFile, scratch: Path) -> Path:
    state: NamedStateDocument = client.get("/v1/state", name=name)
    directory = scratch / "current-record"
    if state["versions"]:
        download_directory(client, {"name": name}, directory)
    else:
        directory.mkdir()
        if done.path.exists() and not state["writer"]:
            shutil.copyfile(done.path, directory / STATE_FILE)
    path = directory / STATE_FILE
    if path.is_symlink():  # other machines have written the state
        path.unlink()
    return path


def seed_record(client: Client, name: str, done: DoneFile, scratch: Path) -> None:
    """Let the record of a new schedule start from the local one."""
    directory = scratch / "record"
    directory.mkdir()
    shutil.copyfile(done.path, directory / STATE_FILE)
    seed_named_state(client, name, directory if done.record.results else None, str(done.path))
