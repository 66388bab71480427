"""Where the tries of one lane run, one after the other."""

import os
from pathlib import Path
from typing import Final, NamedTuple

from coterie.sandbox.removal import remove_path
from coterie.tries.processes import MARK_VARIABLE, TryProcesses
from coterie.tries.repository_probe import build_trace_variables
from coterie.tries.tree import Tree

TEMPORARY_NAME: Final = "tmp"


class Place(NamedTuple):
    tree: Tree
    temporary: Path
    """Their TMPDIR."""
    processes: TryProcesses
    has_own_parent: bool = False
    """Whether the parent directory of the tree is the lane's too."""

    @property
    def variables(self) -> dict[str, str]:
        directories = dict.fromkeys(("TMPDIR", "TMP", "TEMP"), str(self.temporary))
        return {**directories, **build_trace_variables(self.temporary), MARK_VARIABLE: self.processes.mark}

    def list_neighbors(self) -> list[Path]:
        """Return what a try has created next to the tree."""
        top = self.tree.top
        names = os.listdir(top.parent) if self.has_own_parent else []
        return [top.parent / name for name in names if name not in (top.name, TEMPORARY_NAME)]

    def reset(self) -> None:
        """Raise OSError."""
        self.tree.reset()
        for path in self.list_neighbors():
            remove_path(path)
        self.empty_temporary()

    def empty_temporary(self) -> None:
        try:
            names = os.listdir(self.temporary)
        except OSError:  # there is none yet, or the try has replaced or locked it
            remove_path(self.temporary)
            self.temporary.mkdir(0o700)
            return
        for name in names:
            remove_path(self.temporary / name)
