"""Enters the results of one run in the record of `--done`, and removes the files that they make obsolete."""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from coterie.features.exec.local.done_file import DoneFile
from coterie.features.exec.local.edit_history import publish_edits
from coterie.features.exec.local.standard_output import StandardOutput
from coterie.features.exec.receive.changes.received import ReceivedChanges
from coterie.features.exec.receive.lists.run_list import RunList
from coterie.features.items.done_record import SLOT_BYTES, Edit
from coterie.lists.reading import ListReader
from coterie.lists.records import Row
from coterie_protocols.errors import UserError


class _Waiting(NamedTuple):
    row: Row
    files: Sequence[Path]


class Recorder:
    """`run` is the first attempt. The methods raise UserError or OSError, or as a damaged zip does."""

    def __init__(
        self, done: DoneFile, run: str, run_list: RunList, reader: ListReader, changes: ReceivedChanges
    ) -> None:
        self._changes = changes
        changes.note_edits = self._note_edits
        self._done = done
        self._record = done.record
        self._run = run
        self._list = run_list
        self._reader = reader
        self._opened: object = self
        """The value of the reader's `opened` that the record has. At first, it is none of the possible ones."""
        self._waiting: dict[int, _Waiting] = {}
        """The items that count as done once their changes have been delivered, by their numbers."""

    @property
    def _repeats(self) -> Container[str]:
        return self._list.recipe.repeats if self._list.recipe else ()

    def has_result(self, row: Row) -> bool:
        if not row.key:
            raise UserError("--done applies only to a run that was started with it", "omit it")
        return self._record.has_result(row, self._run, self._list.recipe)

    def has_printed(self, row: Row) -> bool:
        return (bytes.fromhex(row.key), self._run) in self._record.shown

    def claim_file(self, row: Row, path: Path, *, force: bool) -> str:
        """Call it before `row` writes a file. Return the item whose file it is, if that forbids it.

        An item that this run repeats gives its file up, and with `force`, any item does. Its result is then stale.
        """
        name = self._done.files.to_name(path)
        slot = bytes.fromhex(row.key)[:SLOT_BYTES]
        others = [owner for owner in self._done.files.list_owners(name) if not owner.key.startswith(slot)]
        for owner in () if force else others:
            if owner.run == self._run or owner.key[:SLOT_BYTES].hex() not in self._repeats:
                return owner.item
        for owner in others:
            rest = tuple(other for other in owner.files if other != name)
            self._done.add(self._record.put(owner._replace(files=rest, overwritten=True)))
        return ""

    def remove_earlier_files(self, row: Row, files: Iterable[Path], remove: Callable[[Path], None]) -> None:
        earlier = self._record.results.get(bytes.fromhex(row.key)[:SLOT_BYTES])
        if earlier is not None and not row.error:
            for path in self._done.files.list_abandoned(earlier, map(self._done.files.to_name, files)):
                remove(path)

    def add(self, row: Row, files: Sequence[Path], *, has_files: bool, awaits_change: bool) -> None:
        if not has_files:
            return
        if not awaits_change:
            self._add_result(row, files)
            return
        self._waiting[row.number] = _Waiting(row, files)
        if not self.has_printed(row):
            self._done.add(self._record.write(shown=row.key, run=self._run))

    def _add_result(self, row: Row, files: Sequence[Path], branch: str = "") -> None:
        recipe = self._list.recipe
        if recipe is not None and self._opened is not self._reader.opened:
            self._opened = self._reader.opened
            self._done.append(self._record.add_dependencies(recipe, self._reader.opened))
        names = list(map(self._done.files.to_name, files))
        self._done.add(self._record.add_result(row, self._run, names, recipe, branch), files)
        self._done.files.note_written(bytes.fromhex(row.key), names)

    def _note_edits(self, number: int, edits: Mapping[str, Edit]) -> None:
        """This precedes them, so that no kill leaves an edited file that looks new."""
        target = self._changes.target
        if target is not None and number in self._waiting:
            self._done.append(self._record.add_edits(self._waiting[number].row.key, self._run, edits))
            publish_edits(target.root, self._done, edits)

    def add_changed(self) -> None:
        """Call it after the changes have been delivered."""
        target = self._changes.target
        prefix = target.prefix if target else ""
        branches = target.list_branches() if target and prefix else ()
        for number, (row, files) in self._waiting.items():
            branch = f"{prefix}/{number}"
            if number not in self._changes.undelivered:
                self._add_result(row, files, branch if branch in branches else "")
        self._waiting.clear()

    def commit(self, stdout: StandardOutput) -> None:
        self._done.commit(stdout)

    def close_run(self, stdout: StandardOutput) -> None:
        """Say that the run has nothing more to give."""
        if self._record.attended_run == self._run and stdout.make_durable():
            self._done.note_attended("")
