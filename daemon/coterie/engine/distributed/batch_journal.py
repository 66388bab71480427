"""The journal of a batch: one line for each finished item, in the job's state.

The runner can save the state at any moment. An item's files are in the outbox before its function returns, and its
line follows that, so each save has the files of all its complete lines.
"""

import json
import os
from collections.abc import Callable, Sequence
from pathlib import Path

from coterie.engine.distributed.stored_results import ItemRow, parse_journal
from coterie.engine.executor.state import ExecutionState
from coterie.engine.functions.values import to_json_or_document
from coterie.engine.journal.port import ExecutionChange, JournalNote, StepRow
from coterie.engine.model import Json
from coterie.formats.humanize import truncate_to_line
from coterie.formats.map_progress import FAILURES_MAX, TEXT_CHARS_MAX, BatchProgress, FailedItem


class BatchJournal:
    """Implements `ExecutionObserver`. It keeps only the completed items of earlier attempts.

    Their failures do not count, because an item also fails when its machine is being stopped.
    """

    def __init__(self, path: Path, mask: Callable[[str], str]) -> None:
        self._mask = mask
        earlier = parse_journal(path.read_bytes()) if path.exists() else []
        kept = [row for row in earlier if row.state == "completed"]
        replacement = path.with_suffix(".new")
        replacement.write_bytes(b"".join(row.to_line() for row in kept))
        os.replace(replacement, path)
        self._file = path.open("ab")
        self.restored = {row.index for row in kept}
        self._done = len(kept)
        self._failed = 0
        self._failures: list[FailedItem] = []

    def close(self) -> None:
        self._file.close()

    @property
    def progress(self) -> BatchProgress:
        return BatchProgress(self._done, self._failed, len(self.restored), tuple(self._failures))

    def committed(
        self,
        live: ExecutionState,
        rows: Sequence[StepRow],
        notes: Sequence[JournalNote],
        change: ExecutionChange | None,
    ) -> None:
        for row in rows:
            if row.state in ("completed", "skipped", "failed") and row.position >= len(live.spec.steps):
                parent, _ = live.steps.parent(row.position)
                if parent in live.steps.indexes:  # the items of a nested map are part of their parent's result
                    self._file.write(self._record(live, row).to_line())
        self._file.flush()

    def _record(self, live: ExecutionState, row: StepRow) -> ItemRow:
        item, index = live.steps.item(row.position)
        assert index is not None, "it is a child of a map"
        if row.state != "failed":
            self._done += 1
            return ItemRow(index, "completed", live.results.get(row.position))
        self._failed += 1
        error = self._mask(row.reason)
        if len(self._failures) < FAILURES_MAX:
            self._failures.append(FailedItem(index, self._describe(item), truncate_to_line(error, TEXT_CHARS_MAX)))
        return ItemRow(index, "tolerated" if row.tolerated else "failed", error=error)

    def _describe(self, item: Json) -> str:
        text = json.dumps(to_json_or_document(item), ensure_ascii=False)
        return truncate_to_line(self._mask(text), TEXT_CHARS_MAX)
