"""A tree that is an overlay on the checkout, at the checkout's own path. It costs neither time nor space to create."""

import os
import stat
from collections.abc import Collection, Iterator
from pathlib import Path

from coterie.sandbox.processes.system_calls import detach_mount, mount
from coterie.sandbox.removal import remove_path
from coterie.source.walker import IsSkipped, walk
from coterie.tries.mounts import bind
from coterie.tries.tree import BYTECODE_DIR, Content, Differences, list_stale_bytecode, read_content


class OverlayTree:
    """Implements `Tree` for the calling thread, which must have its own mount namespace.

    `original` is another path to the checkout `top`, and `storage` a new directory. The `shared` names lead straight to
    the checkout. The overlay covers the parent of `top`, so that a file can be renamed from a TMPDIR there.
    """

    def __init__(self, top: Path, original: Path, storage: Path, shared: Collection[str]) -> None:
        self.top = top
        self._original = original
        self._storage = storage
        self._upper = storage / "upper" / top.name
        """Has whatever differs from the checkout. It is changed only through the mount."""
        self._shared = shared
        self._mount()

    def _mount(self) -> None:
        for name in ("upper", "work"):
            (self._storage / name).mkdir(parents=True)
        layers = f"lowerdir={self.top.parent},upperdir={self._storage}/upper,workdir={self._storage}/work"
        mount("overlay", str(self.top.parent), 0, f"{layers},userxattr,volatile")
        for name in self._shared:
            bind(self._original / name, self.top / name)

    def read_clean(self, name: str) -> Content | None:
        return read_content(self._original / name)

    def iter_candidates(self, is_skipped: IsSkipped) -> Iterator[str]:
        """Yield the names that may differ from the checkout.

        An entry of the upper directory hides all below that name, unless it is a directory that is not opaque.
        """
        if self._hides_clean(""):
            yield from (name for name, _ in walk(self._original, "", is_skipped))
        for name, _ in walk(self._upper, "", is_skipped):
            yield name
            if self._hides_clean(name):
                yield from (name for name, _ in walk(self._original, name, is_skipped))

    def _hides_clean(self, name: str) -> bool:
        upper = _read_mode(self._upper, name)
        if not upper or not stat.S_ISDIR(_read_mode(self._original, name)):
            return False
        return not stat.S_ISDIR(upper) or not upper & stat.S_IRUSR or _is_opaque(self._upper / name)

    def compare(self, is_skipped: IsSkipped) -> Differences:
        differences = Differences([], [], [], [])
        for name in sorted(set(self.iter_candidates(is_skipped))):
            before = _read_mode(self._original, name)
            after = _read_mode(self.top, name)
            if any(mode and not stat.S_ISDIR(mode) for mode in (before, after)):
                differences.files.append(name)
            if stat.S_ISDIR(after) and not stat.S_ISDIR(before) and not os.listdir(self.top / name):
                differences.made_directories.append(name)
            if stat.S_ISDIR(before) and not stat.S_ISDIR(after):
                differences.removed_directories.append(name)
            if stat.S_ISDIR(after) and after != before:
                differences.changed_directories.append(name)
        return differences

    def reset(self) -> None:
        new: list[str] = []
        if self._find_new("", new):
            for name in (*new, *list_stale_bytecode(new)):
                remove_path(self.top / name)
            return
        detach_mount(str(self.top.parent))
        remove_path(self._storage)
        self._mount()

    def _find_new(self, directory: str, new: list[str]) -> bool:
        """Add the topmost new names below `directory`. Return False if anything of the checkout has changed there."""
        mode = _read_mode(self._upper, directory)
        if not mode:
            return True
        if not stat.S_ISDIR(mode) or mode != _read_mode(self._original, directory) or self._hides_clean(directory):
            return False
        for child in os.listdir(self._upper / directory):
            name = os.path.join(directory, child)
            if child == BYTECODE_DIR:
                continue
            if not _read_mode(self._original, name):
                new.append(name)
            elif not self._find_new(name, new):
                return False
        return True


def _read_mode(top: Path, name: str) -> int:
    """Return 0 if there is no such file."""
    try:
        return os.lstat(os.path.join(top, name).rstrip("/")).st_mode
    except (FileNotFoundError, NotADirectoryError):
        return 0


def _is_opaque(directory: Path) -> bool:
    return "user.overlay.opaque" in os.listxattr(directory)
