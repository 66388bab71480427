"""A tree that needs no mounts. It finds its differences with `lstat`, and undoes them from a copy."""

import os
import shutil
import stat
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Self

from coterie.sandbox.removal import remove_path
from coterie.source.walker import IsSkipped
from coterie.tries.tree import (
    BYTECODE_DIR,
    Content,
    Differences,
    iter_ancestry,
    list_stale_bytecode,
    read_content,
)

if TYPE_CHECKING:
    from coterie.tries.write_watch import WriteWatch


class _Stamp(NamedTuple):
    """A program can restore a file's size and modification time, but not its change time."""

    mode: int
    inode: int = 0
    size: int = 0
    modified_ns: int = 0
    changed_ns: int = 0


def _skip_nothing(_: str) -> bool:
    return False


class CleanTree:
    """Implements `Tree`. `top` has the content of `original`, which nothing changes, and shares no file with it.

    What `is_shared` is neither copied, compared nor reset.
    """

    def __init__(self, top: Path, original: Path, clean: Path, is_shared: IsSkipped) -> None:
        self.top = top
        self.original = original
        self._is_shared = is_shared
        self._stamps = dict(self._scan(clean, None))
        """Of the clean files and directories in `top`, parents first."""
        self._watch: WriteWatch | None = None

    @classmethod
    def adopt(cls, top: Path, original: Path, is_shared: IsSkipped = _skip_nothing) -> Self:
        """`original` must be a copy of `top`."""
        return cls(top, original, top, is_shared)

    @classmethod
    def copy(cls, original: Path, top: Path, is_shared: IsSkipped = _skip_nothing) -> Self:
        tree = cls(top, original, original, is_shared)
        tree.reset()
        return tree

    def follow(self, watch: "WriteWatch") -> None:
        """From now on, look only at the paths that have been written to."""
        self._watch = watch
        watch.add(str(self.top), "")
        for name, stamp in self._stamps.items():
            self._add_watch(name, stamp.mode)

    def _add_watch(self, name: str, mode: int) -> None:
        if self._watch is not None and stat.S_ISDIR(mode) and os.path.basename(name) != BYTECODE_DIR:
            self._watch.add(str(self.top), name)

    def list_written(self) -> list[str] | None:
        """Return the topmost names that may have changed, or None for all."""
        written = {""} if self._watch is None else self._watch.list_written(str(self.top))
        if "" in written:
            return None
        written = {name for name in written if os.path.basename(name) != BYTECODE_DIR and not self._is_shared(name)}
        written |= list_stale_bytecode(written)
        return [name for name in written if sum(map(written.__contains__, iter_ancestry(name))) == 1]

    def _select_stamps(self, roots: list[str] | None) -> dict[str, _Stamp]:
        if roots is None:
            return self._stamps
        return {name: self._stamps[name] for name, _ in self._scan(self.original, roots) if name in self._stamps}

    def read_clean(self, name: str) -> Content | None:
        return read_content(self.original / name) if name in self._stamps else None

    def reset(self) -> None:
        roots = self.list_written()
        if roots == []:
            return
        if roots is None:
            if self.top.is_symlink() or self.top.is_file():
                self.top.unlink()
            self.top.mkdir(parents=True, exist_ok=True)
            self._add_watch("", stat.S_IFDIR)
        clean: set[str] = set()
        for name, stamp in self._scan(self.top, roots, clean.__contains__):
            expected = self._stamps.get(name)
            if stamp == expected:
                clean.add(name)
            elif expected is not None and stat.S_ISDIR(expected.mode) and stat.S_ISDIR(stamp.mode):
                os.chmod(self.top / name, stat.S_IMODE(expected.mode))
                clean.add(name)
            else:
                remove_path(self.top / name)
        stamps = self._select_stamps(roots)
        for name, stamp in stamps.items():
            if name not in clean:
                self._restore(name, stamp.mode)
            self._add_watch(name, stamp.mode)  # the try can have replaced a directory by another
        directories = {name for name, stamp in stamps.items() if stat.S_ISDIR(stamp.mode)}
        self._restore_times({"", *directories, *map(os.path.dirname, roots or ())})
        if self._watch is not None:
            self._watch.list_written(str(self.top), forgets=True)

    def _restore_times(self, directories: Iterable[str]) -> None:
        """This comes last, because each new or removed entry changes the time of its directory."""
        for name in directories:
            if not name or name in self._stamps:
                status = os.stat(f"{self.original}/{name}")
                os.utime(f"{self.top}/{name}", ns=(status.st_atime_ns, status.st_mtime_ns))

    def _restore(self, name: str, mode: int) -> None:
        path = f"{self.top}/{name}"
        if stat.S_ISDIR(mode):
            os.mkdir(path)
            os.chmod(path, stat.S_IMODE(mode))
        elif stat.S_ISREG(mode) or stat.S_ISLNK(mode):
            shutil.copy2(f"{self.original}/{name}", path, follow_symlinks=False)
        else:  # a socket or a pipe is of no use without its process
            return
        self._stamps[name] = _read_stamp(path)

    def compare(self, is_skipped: IsSkipped) -> Differences:
        roots = self.list_written()
        stamps = dict(self._scan(self.top, roots, lambda name: not is_skipped(name)))
        different = stamps.items() ^ self._select_stamps(roots).items()
        files = {name for name, stamp in different if not stat.S_ISDIR(stamp.mode)}
        before = {name for name, stamp in different if stat.S_ISDIR(stamp.mode) and self._stamps.get(name) == stamp}
        after = {name for name, stamp in different if stat.S_ISDIR(stamp.mode) and stamps.get(name) == stamp}
        made = {name for name in after - before if not os.listdir(self.top / name)}
        groups = (files, made, before - after, after)
        return Differences(*(sorted(name for name in names if not is_skipped(name)) for names in groups))

    def _scan(
        self, top: Path, roots: list[str] | None, enters: Callable[[str], bool] = lambda _: True
    ) -> Iterator[tuple[str, _Stamp]]:
        """Yield the `roots` that exist, and all below them. Ask whether it `enters` a directory after yielding that."""
        if roots is None:
            if not top.exists():
                return
            os.chmod(top, stat.S_IMODE(top.stat().st_mode) | stat.S_IRWXU)
        pending = os.listdir(top) if roots is None else [name for name in roots if os.path.lexists(f"{top}/{name}")]
        while pending:
            name = pending.pop()
            if self._is_shared(name):
                continue
            stamp = _read_stamp(f"{top}/{name}")
            yield name, stamp
            if stat.S_ISDIR(stamp.mode) and enters(name):
                pending += (f"{name}/{child}" for child in os.listdir(f"{top}/{name}"))


class UncopiedTree(CleanTree):
    """The checkout of a command that has only one try. Instead of a copy for `reset`, it has the files' digests."""

    def __init__(self, top: Path, is_shared: IsSkipped) -> None:
        super().__init__(top, top, top, is_shared)
        self._contents = {name: read_content(f"{top}/{name}") for name in self._stamps}

    def read_clean(self, name: str) -> Content | None:
        return self._contents.get(name)


def _read_stamp(path: str) -> _Stamp:
    """Also give the owner access to a directory, because its files may have to be read or replaced."""
    status = os.lstat(path)
    if not stat.S_ISDIR(status.st_mode):
        return _Stamp(status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    mode = status.st_mode | stat.S_IRWXU
    if mode != status.st_mode:
        os.chmod(path, stat.S_IMODE(mode))
    return _Stamp(mode)
