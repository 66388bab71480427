"""Gives each lane of a pilot a tree, in the cheapest way that keeps the tries apart on this machine.

| Separation | A lane's tree                                              | A try has *strayed* if       |
|------------|------------------------------------------------------------|------------------------------|
| MOUNTS     | An overlay or a copy, mounted at the checkout's path       | it starts a container        |
| SHARED     | The checkout itself, if tries have no files of their own   | any try writes there         |
| COPIES     | A copy at another path, or the checkout for a single lane  | never                        |

Servers and containers see only the checkout, so they rule out mounts. A try that has strayed may have seen the wrong
files. It does not count, and its machine sets up again with the next separation.
"""

import threading
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import NamedTuple

from coterie.lists.executor_frames import Separation
from coterie.sandbox.processes.system_calls import CLONE_NEWNS, unshare
from coterie.source.walker import IsSkipped
from coterie.tries.clean_tree import CleanTree
from coterie.tries.mounts import bind, gain_mounts
from coterie.tries.open_watch import OpenWatch
from coterie.tries.overlay_tree import OverlayTree
from coterie.tries.place import TEMPORARY_NAME, Place
from coterie.tries.private_paths import has_own_mounts
from coterie.tries.processes import TryProcesses
from coterie.tries.set_up import SetUp, has_container_engine_started
from coterie.tries.tree import Content, Differences, Tree
from coterie.tries.write_watch import WriteWatch


class Needs(NamedTuple):
    has_own_files: bool
    """Whether each try has inputs or outputs in its tree."""
    needs_checkout_path: bool
    """Whether the set-up can have recorded that path."""
    is_serial: bool
    clean_copy: Path | None = None
    """A copy of the checkout. With one, tries share nothing, and can rename any directory, unlike in an overlay."""


class Trees:
    """Create it after the set-up, and before any thread. `storage` is a directory outside the checkout's parent.

    `best` is the first separation to consider. `opened` is made to watch the files that the tries see. The constructor
    and the methods raise OSError.
    """

    def __init__(
        self, set_up: SetUp, needs: Needs, storage: Path, best: Separation, opened: OpenWatch | None = None
    ) -> None:
        self._opened = opened
        self._set_up = set_up
        self._checkout = set_up.top
        self._needs = needs
        self._storage = storage
        self._original = storage / "original"
        self._numbers = count()
        self._watch = WriteWatch()
        self._shared: CleanTree | None = None
        storage.mkdir(parents=True, exist_ok=True)
        self.separation = self._choose(best)
        self.is_serial = needs.is_serial or (self.separation is Separation.COPIES and needs.needs_checkout_path)
        if opened is not None and not self._has_copies:
            opened.watch(self._checkout)

    @property
    def _has_copies(self) -> bool:
        """Whether each lane has private files, instead of those of the checkout."""
        if self.separation is Separation.MOUNTS:
            return self._needs.clean_copy is not None
        return self.separation is Separation.COPIES

    def _choose(self, best: Separation) -> Separation:
        has_outside_user = self._set_up.has_outside_user
        if best is Separation.MOUNTS and not has_outside_user and has_own_mounts() and self._try_mounts():
            return Separation.MOUNTS
        if best is Separation.COPIES or self._needs.has_own_files or self._needs.is_serial:
            return Separation.COPIES
        self._shared = CleanTree.adopt(self._checkout, self._checkout, self._set_up.is_shared)
        self._shared.follow(self._watch)
        return Separation.COPIES if self._shared.list_written() is None else Separation.SHARED

    def _try_mounts(self) -> bool:
        """Some file systems, such as another overlay, cannot have an overlay."""
        try:
            gain_mounts()
        except OSError:
            return False
        if self._needs.clean_copy is not None:
            return True
        self._original.mkdir()
        bind(self._checkout, self._original)
        places: list[Place] = []

        def probe() -> None:
            with suppress(OSError):
                places.append(self._open_mounted(self._storage / "probe"))
            if places and self._opened is not None:
                self._opened.require_events(self._original, self._checkout)

        thread = threading.Thread(target=probe)
        thread.start()
        thread.join()
        return bool(places)

    def open_place(self) -> Place:
        """Call it in the thread that will use the place, and start its processes."""
        place = self._create_place()
        if self._opened is not None and self._has_copies:
            self._opened.watch(place.tree.top)
        return place

    def _create_place(self) -> Place:
        storage = self._storage / str(next(self._numbers))
        storage.mkdir()
        if self.separation is Separation.MOUNTS:
            return self._open_mounted(storage)
        if self.separation is Separation.SHARED:
            tree: Tree = _SharedTree(self._checkout)
        else:
            tree = self._copy(storage)
        return Place(tree, storage / TEMPORARY_NAME, TryProcesses(), has_own_parent=tree.top != self._checkout)

    def _open_mounted(self, storage: Path) -> Place:
        unshare(CLONE_NEWNS)
        parent = self._checkout.parent
        if self._needs.clean_copy is None:
            tree: Tree = OverlayTree(self._checkout, self._original, storage, self._set_up.shared)
        else:
            bind(storage, parent)
            tree = CleanTree.copy(self._needs.clean_copy, self._checkout)
        return Place(tree, parent / TEMPORARY_NAME, TryProcesses(has_own_mounts=True), has_own_parent=True)

    def _copy(self, storage: Path) -> CleanTree:
        clean_copy = self._needs.clean_copy
        copy = storage / self._checkout.name
        if clean_copy is not None:
            return CleanTree.adopt(self._checkout, clean_copy) if self.is_serial else CleanTree.copy(clean_copy, copy)
        tree = CleanTree.copy(self._checkout, copy, self._set_up.is_shared)
        if self.is_serial:
            tree = CleanTree.adopt(self._checkout, copy, self._set_up.is_shared)
        tree.follow(self._watch)
        return tree

    def begin_try(self, place: Place, own_input: str) -> None:
        if self._opened is not None:
            self._opened.begin_try(place.tree.top, own_input)

    def list_opened(self, place: Place, start: int) -> tuple[str, ...] | None:
        """Call it after each try, before the place is reset. See `OpenWatch.list_from`."""
        if self._opened is None:
            return None
        if isinstance(place.tree, OverlayTree):  # it deletes and replaces files without touching those of the checkout
            self._opened.add(list(place.tree.iter_candidates(lambda name: name not in self._set_up.travelled)))
        self._opened.end_try(place.tree.top)
        return self._opened.list_from(start)

    def has_try_strayed(self) -> bool:
        """It can be any of those that are running."""
        if self.separation is Separation.MOUNTS:
            return has_container_engine_started()
        return self.separation is Separation.SHARED and self._shared is not None and self._shared.list_written() != []


class _SharedTree:
    """Implements `Tree`. It has no differences, because a try that makes one has strayed."""

    def __init__(self, top: Path) -> None:
        self.top = top

    def compare(self, is_skipped: IsSkipped) -> Differences:
        return Differences([], [], [], [])

    def read_clean(self, name: str) -> Content | None:
        return None

    def reset(self) -> None:
        """It is clean."""
