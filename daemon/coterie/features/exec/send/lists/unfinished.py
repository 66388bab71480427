"""Chooses the items of a list that the record of `--done` lacks."""

import hashlib
import shutil
from array import array
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TypeVar

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.send.initial_state import seed_named_state
from coterie.features.exec.send.items import Items
from coterie.features.exec.send.lists.chunks import Chunks
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie.features.items.done_record import STATE_FILE, DoneRecord, compute_file_key, compute_key
from coterie.formats.humanize import format_count
from coterie.lists.plan import Item, Plan

T = TypeVar("T")


class Unfinished:
    """`plan` is that of the whole list. The constructor reads all files, and raises OSError."""

    def __init__(self, record: DoneRecord, items: Items, files: InputFiles, plan: Plan) -> None:
        self._keys = list(_number_repetitions(_iter_keys(items, files)))
        self._record = record
        self.positions = array("L", (position for position, key in enumerate(self._keys) if not record.skips(key)))
        """In the whole list."""
        self.plan, self._pending = record.plan_rest(plan, self._keys)

    def select(self, values: Iterable[T]) -> Iterator[T]:
        """`values` has one for each item of the whole list."""
        return (value for value, key in zip(values, self._keys, strict=True) if not self._record.skips(key))

    def complete(self, items: Iterable[Item]) -> Iterator[Item]:
        """Give the selected items their keys and numbers, and append those that earlier runs have added."""
        for number, (item, position) in enumerate(zip(items, self.positions, strict=True)):
            yield item._replace(shift=position - number, key=self._keys[position].hex())
        yield from self._pending

    def iter_known_keys(self) -> Iterable[bytes]:
        return self._record.iter_known_keys() if self.plan.can_add else ()

    def report(self, path: Path) -> None:
        if self.plan.skipped:
            print_message(f"skipped {self.plan.skipped:,} of {format_count(len(self._keys), 'item')}, which {path} has")
        if self.plan.pending:
            print_message(f"continuing with {format_count(self.plan.pending, 'added item')} from {path}")


def _iter_keys(items: Items, files: InputFiles) -> Iterator[bytes]:
    if isinstance(items, Chunks):
        with items.path.open("rb") as file:
            for position in range(len(items)):
                digest = hashlib.sha256()
                for piece in items.iter_content(file, position):
                    digest.update(piece)
                yield compute_key("", "chunk", digest.hexdigest())
    elif files.names:
        for item, name in zip(items, files.names, strict=True):
            with open(files.locate(name), "rb") as file:
                yield compute_file_key(item, hashlib.file_digest(file, "sha256").hexdigest())
    else:
        yield from map(compute_key, items)


def _number_repetitions(keys: Iterable[bytes]) -> Iterator[bytes]:
    counts = Counter[bytes]()
    for key in keys:
        counts[key] += 1
        yield key if counts[key] == 1 else compute_key(key.hex(), "repetition", str(counts[key]))


def seed_record(client: Client, name: str, done: DoneFile, scratch: Path) -> None:
    """Let the record of a new schedule start from the local one."""
    directory = scratch / "record"
    directory.mkdir()
    shutil.copyfile(done.path, directory / STATE_FILE)
    seed_named_state(client, name, directory if done.record.finished else None, str(done.path))
