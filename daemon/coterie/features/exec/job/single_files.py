"""The files of one command. It runs in the checkout itself, because it has no other lane to be kept apart from."""

from pathlib import Path
from typing import TYPE_CHECKING

from coterie.features.exec.job.checkout import set_up_checkout
from coterie.features.exec.job.launcher import Launcher
from coterie.features.exec.job.left import LeftReport, keep
from coterie.tries.clean_tree import CleanTree, UncopiedTree
from coterie.tries.place import TEMPORARY_NAME, Place
from coterie.tries.processes import TryProcesses
from coterie.tries.tree import iter_ancestry

if TYPE_CHECKING:
    from coterie.formats.file_archive import Scan


class SingleFiles:
    """The constructor runs the set-up. It and the methods raise UserError or OSError.

    Unless the command `is_tracked`, its files are neither reset nor kept.
    """

    def __init__(self, launcher: Launcher, home: Path, temporary: Path, *, is_tracked: bool) -> None:
        self._invocation = launcher.invocation
        self._is_tracked = is_tracked
        self._covered = set(self._invocation.covered)
        self._checkout = set_up_checkout(launcher, home, temporary)
        self.place = Place(self._create_tree(temporary), temporary / TEMPORARY_NAME, TryProcesses())
        self.place.empty_temporary()
        named = (*self._invocation.arguments, *self._invocation.env.values())
        self._named_files = self._checkout.finder.stamp_named_files(named)

    def _create_tree(self, temporary: Path) -> CleanTree:
        set_up, _, tracker = self._checkout
        if tracker is not None:
            return tracker.adopt_checkout()
        if not self._invocation.retries:
            return UncopiedTree(set_up.top, self._is_shared)
        original = CleanTree.copy(set_up.top, temporary / ".coterie-original", self._is_shared).top
        return CleanTree.adopt(set_up.top, original, self._is_shared)

    def _is_shared(self, name: str) -> bool:
        is_covered = bool(self._covered) and not self._covered.isdisjoint(iter_ancestry(name))
        return is_covered or self._checkout.set_up.is_shared(name) or not self._is_tracked

    def reset(self) -> None:
        """The output directories and the state are the caller's."""
        self.place.reset()

    def collect(self, *, has_succeeded: bool) -> "tuple[Scan | None, Scan | None, LeftReport]":
        """Return the change with the files of the output directories if there are changes, and then the left files."""
        set_up, finder, tracker = self._checkout
        scan = None
        if tracker is not None:
            scan, changed = tracker.collect(self.place.tree)
        else:
            changed = finder.list_changed(self.place.tree) if has_succeeded else []
        left = finder.find(self.place, changed, self._named_files) if has_succeeded else None
        if left is None or not left.files:
            return scan, None, LeftReport()
        from coterie.formats.file_archive import Scan  # slow to import

        kept = Scan()
        return scan, kept, keep(left, kept, self._invocation, set_up, is_list=False)
