"""Reads and seeds the record of a schedule with `--done`, which is a named state."""

import shutil
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.client.calls.client import Client
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.send.initial_state import seed_named_state
from coterie.features.items.done_record import STATE_FILE, DoneRecord
from coterie.features.state.named.directories import download_directory

if TYPE_CHECKING:
    from coterie.formats.documents import NamedStateDocument


def fetch_record(client: Client, name: str, done: DoneFile, scratch: Path) -> DoneRecord:
    """Return a copy of the record that the schedule's next run would have. Raise UserError or OSError."""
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
    with path.open("a+b") as file:
        return DoneRecord.read(file, f"{STATE_FILE} in the state {name}")


def seed_record(client: Client, name: str, done: DoneFile, scratch: Path) -> None:
    """Let the record of a new schedule start from the local one."""
    directory = scratch / "record"
    directory.mkdir()
    shutil.copyfile(done.path, directory / STATE_FILE)
    seed_named_state(client, name, directory if done.record.results else None, str(done.path))
