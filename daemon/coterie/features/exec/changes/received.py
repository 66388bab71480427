"""Holds the changes of a run until it has ended, because only then are its results the accepted ones."""

import shutil
from pathlib import Path
from typing import IO, TYPE_CHECKING, NamedTuple

from coterie.cli.render.output import print_message
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.features.exec.changes.target import ChangeTarget
    from coterie.features.exec.delivery import Delivery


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
        self._target = target
        self._scratch = scratch
        self._archives: dict[int, Path] = {}
        self._results: list[ItemResult] = []
        self.undelivered: set[int] = set()
        """The items whose changes have not arrived."""

    def add_change(self, content: IO[bytes], number: int) -> None:
        self._archives[number] = self._scratch / f"change-{number}.zip"
        if self._target is not None:
            with self._archives[number].open("wb") as file:
                shutil.copyfileobj(content, file)

    def has_change(self, number: int) -> bool:
        return number in self._archives

    def add_result(self, result: ItemResult) -> None:
        if self._target is not None:
            self._results.append(result)

    def deliver(self, delivery: "Delivery") -> bool:
        """Return whether all have arrived. Raise UserError or OSError."""
        if self._target is None:
            if self._archives:
                command = f"coterie output {delivery.run[:RUN_CHARS_SHOWN]}"
                print_message("error: the run has changed files of its project, which were not delivered")
                print_message(f"hint: in that project, add --apply or --branch PREFIX to: {command}")
            self.undelivered.update(self._archives)
            return not self.undelivered
        from coterie.features.exec.changes.delivery import ChangeDelivery  # slow to import

        self.undelivered = ChangeDelivery(self._target, delivery, self._archives).deliver(sorted(self._results))
        return not self.undelivered
