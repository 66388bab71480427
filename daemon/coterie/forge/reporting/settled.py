"""Remembers across restarts which commits the forge shows correctly. Losing the file costs requests, but no status."""

from dataclasses import dataclass
from pathlib import Path
from typing import Final

import structlog
import trio

from coterie.system.disk import write_file_durably
from coterie_protocols.errors import UserError

SETTLED_FILE: Final = "settled-commits"

log = structlog.get_logger(__name__)


@dataclass(slots=True)
class SettledFile:
    """A file with one digest per line, of a commit and its statuses. A damaged line matches no commit."""

    path: Path
    _saved: frozenset[str] = frozenset()

    def load(self) -> frozenset[str]:
        try:
            self._saved = frozenset(self.path.read_text(errors="replace").split())
        except OSError as error:
            log.debug("no record of settled commits", reason=str(error))
        return self._saved

    async def save(self, digests: frozenset[str]) -> None:
        if digests != self._saved:
            self._saved = digests
            try:
                await trio.to_thread.run_sync(write_file_durably, self.path, "\n".join(sorted(digests)).encode())
            except UserError as error:  # the next change tries again
                log.warning("cannot record the settled commits", reason=error.message)
