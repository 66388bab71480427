"""Writes the items that a batch's engine finishes to its journal."""

from collections.abc import Sequence
from dataclasses import dataclass

from coterie.engine.distributed.batch_journal import BatchJournal
from coterie.engine.distributed.stored_results import ItemRow
from coterie.engine.executor.state import ExecutionState
from coterie.engine.functions.values import to_json_or_document
from coterie.engine.journal.port import ExecutionChange, JournalNote, StepRow


@dataclass(frozen=True, slots=True)
class ItemRecorder:
    """Implements `ExecutionObserver`."""

    journal: BatchJournal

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
                    self._record(live, row)
        self.journal.flush()

    def _record(self, live: ExecutionState, row: StepRow) -> None:
        item, index = live.steps.item(row.position)
        assert index is not None, "it is a child of a map"
        if row.state == "failed":
            failure = ItemRow(index, "tolerated" if row.tolerated else "failed", error=row.reason)
            self.journal.record(failure, to_json_or_document(item))
        else:
            self.journal.record(ItemRow(index, "completed", live.results.get(row.position)), None)
