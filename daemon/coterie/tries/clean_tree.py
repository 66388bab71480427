"""A copy of a directory that finds its own differences and undoes them, at the cost of one `lstat` for each file."""

import os
import shutil
import stat
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple, Self

from coterie.sandbox.removal import remove_path


class _Stamp(NamedTuple):
    """A program can restore a file's size and modification time, but not its change time."""

    mode: int
    inode: int = 0
    size: int = 0
    modified_ns: int = 0
    changed_ns: int = 0


class Differences(NamedTuple):
    files: list[str]
    """All that may be new, changed or deleted, apart from directories."""
    made_directories: list[str]
    """Only the empty ones."""
    removed_directories: list[str]


class CleanTree:
    """`top` has the content of `original`, which nothing changes. No file is shared. The methods raise OSError."""

    def __init__(self, top: Path, original: Path, stamps: dict[str, _Stamp]) -> None:
        self.top = top
        self.original = original
        self._stamps = stamps
        """Of the clean files and directories in `top`, parents first."""

    @classmethod
    def adopt(cls, top: Path, original: Path) -> Self:
        """`original` must be a copy of `top`."""
        return cls(top, original, dict(_scan(top)))

    @classmethod
    def copy(cls, original: Path, top: Path) -> Self:
        tree = cls(top, original, dict(_scan(original)))
        tree.reset()
        return tree

    def reset(self) -> None:
        if self.top.is_symlink() or self.top.is_file():
            self.top.unlink()
        self.top.mkdir(parents=True, exist_ok=True)
        clean: set[str] = set()
        for name, stamp in _scan(self.top, clean.__contains__):
            expected = self._stamps.get(name)
            if stamp == expected:
                clean.add(name)
            elif expected is not None and stat.S_ISDIR(expected.mode) and stat.S_ISDIR(stamp.mode):
                os.chmod(self.top / name, stat.S_IMODE(expected.mode))
                clean.add(name)
            else:
                remove_path(self.top / name)
        for name, stamp in self._stamps.items():
            if name not in clean:
                self._restore(name, stamp.mode)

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

    def compare(self, is_skipped: Callable[[str], bool]) -> Differences:
        """Do not look at a path that `is_skipped`, or below it. The function must be true for all of those."""
        stamps = dict(_scan(self.top, lambda name: not is_skipped(name)))
        different = stamps.items() ^ self._stamps.items()
        files = {name for name, stamp in different if not stat.S_ISDIR(stamp.mode)}
        before = {name for name, stamp in different if stat.S_ISDIR(stamp.mode) and self._stamps.get(name) == stamp}
        after = {name for name, stamp in different if stat.S_ISDIR(stamp.mode) and stamps.get(name) == stamp}
        made = {name for name in after - before if not os.listdir(self.top / name)}
        kept = (sorted(name for name in names if not is_skipped(name)) for names in (files, made, before - after))
        return Differences(*kept)


def _scan(top: Path, enters: Callable[[str], bool] = lambda _: True) -> Iterator[tuple[str, _Stamp]]:
    """Ask whether it `enters` a directory only after it has yielded that."""
    os.chmod(top, stat.S_IMODE(top.stat().st_mode) | stat.S_IRWXU)
    pending = [""]
    while pending:
        prefix = pending.pop()
        for child in os.listdir(f"{top}/{prefix}"):
            name = prefix + child
            stamp = _read_stamp(f"{top}/{name}")
            yield name, stamp
            if stat.S_ISDIR(stamp.mode) and enters(name):
                pending.append(f"{name}/")


def _read_stamp(path: str) -> _Stamp:
    """Also give the owner access to a directory, because its files may have to be read or replaced."""
    status = os.lstat(path)
    if not stat.S_ISDIR(status.st_mode):
        return _Stamp(status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    mode = status.st_mode | stat.S_IRWXU
    if mode != status.st_mode:
        os.chmod(path, stat.S_IMODE(mode))
    return _Stamp(mode)
