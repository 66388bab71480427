"""Holds the changes of a run until it has ended, because only then are its results the accepted ones."""

import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import IO, TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from coterie.features.exec.changes.target import ChangeTarget
    from coterie.features.items.done_record import Edit

NoteEdits = Callable[[int, Mapping[str, "Edit"]], None]
"""Gets the number of an item, and what is about to be applied for it."""


class ItemResult(NamedTuple):
    """One command counts as the item 1."""

    number: int
    item: str
    is_success: bool
    duration_s: float
    run_attempt: int


class ReceivedChanges:
    """`target` is None unless the user has asked for the changes."""

    def __init__(self, target: "ChangeTarget | None", scratch: Path) -> None:
        self.target = target
        self._scratch = scratch
        self.archives: dict[int, Path] = {}
        self.results: list[ItemResult] = []
        self.undelivered: set[int] = set()
        """The items whose changes have not arrived."""
        self.note_edits: NoteEdits | None = None

    def add_change(self, content: IO[bytes], number: int) -> None:
        self.archives[number] = self._scratch / f"change-{number}.zip"
        if self.target is not None:
            with self.archives[number].open("wb") as file:
                shutil.copyfileobj(content, file)

    def has_change(self, number: int) -> bool:
        return number in self.archives

    def add_result(self, result: ItemResult) -> None:
        if self.target is not None:
            self.results.append(result)
