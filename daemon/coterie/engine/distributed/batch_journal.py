"""The journal of a batch: one line for each finished item, in the job's state.

The runner can save the state at any moment. An item's files are in the outbox before its function returns, and its
line follows that, so each save has the files of all its complete lines.
"""

import json
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from coterie.engine.distributed.stored_results import ItemRow, parse_journal
from coterie.formats.humanize import truncate_to_line
from coterie.formats.map_progress import FAILURES_MAX, TEXT_CHARS_MAX, BatchProgress, FailedItem


class BatchJournal:
    """Keeps only the completed items of earlier attempts.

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

    def record(self, row: ItemRow, item: Any) -> None:
        """Add a line, which counts after `flush`. `item` is JSON, and is read only for a failure."""
        if row.state == "completed":
            self._done += 1
        else:
            self._failed += 1
            row = replace(row, error=self._mask(row.error))
            if len(self._failures) < FAILURES_MAX:
                text = truncate_to_line(self._mask(json.dumps(item, ensure_ascii=False)), TEXT_CHARS_MAX)
                self._failures.append(FailedItem(row.index, text, truncate_to_line(row.error, TEXT_CHARS_MAX)))
        self._file.write(row.to_line())

    def flush(self) -> None:
        self._file.flush()
