"""Gives the leases that run at the same time their own directories, as separate jobs would have."""

import shutil
from collections.abc import Generator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.engine.journal.port import ExecutionRecord


@dataclass(slots=True)
class _Workspace:
    source: Path
    work: Path
    users: int = 0


_CURRENT: Final = ContextVar[_Workspace]("coterie_workspace")


class Workspaces:
    """Implements `DirectoryProvider`. There is one for each slot, so items share one only if they share a slot.

    The constructor copies the checkout, which no item may have changed yet. It blocks, and raises OSError.
    """

    def __init__(self, checkout: Path, temporary: Path, count: int) -> None:
        self._all = [_Workspace(checkout, temporary)]
        for number in range(1, count):
            top = temporary / ".coterie-workspaces" / str(number)
            shutil.copytree(checkout, top / "source", symlinks=True)
            (top / "work").mkdir()
            self._all.append(_Workspace(top / "source", top / "work"))
        self.copy_parents = [workspace.source.parent for workspace in self._all[1:]]

    @contextmanager
    def use(self) -> Generator[None]:
        """Steps that this task runs meanwhile get the least busy one."""
        workspace = min(self._all, key=lambda workspace: workspace.users)
        workspace.users += 1
        token = _CURRENT.set(workspace)
        try:
            yield
        finally:
            _CURRENT.reset(token)
            workspace.users -= 1

    def source_dir(self, record: ExecutionRecord) -> Path:
        return _CURRENT.get().source

    def work_dir(self, record: ExecutionRecord) -> Path:
        return _CURRENT.get().work
