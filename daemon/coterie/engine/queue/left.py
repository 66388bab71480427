"""Finds the files that an item of a map has left, although its worker's tree is never reset.

Only the paths that were written since the previous item are examined. An item that writes nothing costs no scan, and
one that follows thousands of returned files costs no more than the first.
"""

import json
import os
import shlex
import stat
from collections.abc import Callable, Collection, Iterator
from math import inf
from pathlib import Path
from typing import Final

from coterie.source.walker import IsSkipped, walk
from coterie.tries.left_files import Left, LeftFile, LeftFileFinder, Rules, Stamp, read_stamp, suggest_patterns
from coterie.tries.place import Place
from coterie.tries.set_up import SetUp
from coterie.tries.tree import BYTECODE_DIR, Content, Differences, iter_ancestry
from coterie.tries.write_watch import EVERYTHING, WriteWatch

PATTERNS_MAX: Final = 5
NamedFiles = dict[str, Stamp | None]
"""The files in the job's own /tmp, /usr and /etc that a try's arguments name, as they were before it."""


class TreeWrites:
    """Implements `Tree`, but reports each difference once. The methods raise OSError, and need the place's thread."""

    def __init__(self, place: Place, travelled: Collection[str], watch: WriteWatch) -> None:
        self.place = place
        self.top = place.tree.top
        self.handle = f"/proc/self/fd/{os.open(self.top, os.O_PATH)}"
        """A path that distinguishes this tree from the others that are mounted at `top`."""
        self.is_accepted: Callable[[str], bool] = lambda _: False
        """Selects the files that need no comparison."""
        self._travelled = travelled
        self._watch = watch
        self._stamps: dict[str, Stamp | None] = {}
        """Of the paths that have been examined."""
        self._directories = {name for name, is_directory in self._follow(EVERYTHING, _is_bytecode) if is_directory}
        """Those of the clean tree."""
        if place.has_own_parent:
            watch.add(self.handle, "..")

    def _follow(self, directory: str, is_skipped: IsSkipped) -> Iterator[tuple[str, bool]]:
        """Watch each directory before it is listed, so that no file is missed."""
        self._watch.add(self.handle, directory)
        yield directory, True
        for name, is_directory in walk(self.top, directory, is_skipped):
            if is_directory:
                self._watch.add(self.handle, name)
            yield name, is_directory

    def _iter_written(self, is_skipped: IsSkipped) -> Iterator[str]:
        for name in self._watch.list_written(self.handle, forgets=True):
            if name.partition("/")[0] == ".." or is_skipped(name):
                continue
            yield name
            if os.path.isdir(self.top / name) and not os.path.islink(self.top / name):
                yield from (child for child, _ in self._follow(name, is_skipped))
            if name in self._directories:  # the files of one that was renamed have caused no events
                prefix = os.path.join(name, "")
                yield from (child for child in self._travelled if child.startswith(prefix) and not is_skipped(child))

    def compare(self, is_skipped: IsSkipped) -> Differences:
        differences = Differences([], [], [], [])
        for name in sorted(set(self._iter_written(is_skipped))):
            stamp = read_stamp(self.top / name)
            if name in self._stamps and self._stamps[name] == stamp:
                continue
            self._stamps[name] = stamp
            if self.is_accepted(name):
                continue
            if stamp is None or not stat.S_ISDIR(stamp.mode):
                (differences.removed_directories if name in self._directories else differences.files).append(name)
            elif name not in self._directories and not os.listdir(self.top / name):
                differences.made_directories.append(name)
        return differences

    def read_clean(self, name: str) -> Content | None:
        return self.place.tree.read_clean(name)

    def reset(self) -> None:
        """Accept the tree as it is. What an import or a failed try has written is no fault of the next item."""
        self.compare(_is_bytecode)


def _is_bytecode(name: str) -> bool:
    return os.path.basename(name) == BYTECODE_DIR


class LeftFiles:
    """One instance serves all workspaces, because they share the home directory. `arguments` are those of all items."""

    _finder: LeftFileFinder

    def __init__(self, set_up: SetUp, home: Path, rules: Rules, arguments: str) -> None:
        self._arguments = arguments
        self._named: list[str] = []
        self.rules = rules
        self.found_at = -inf
        """When an item last failed for its files. The leases of that time start no further try."""
        self._set_up = set_up
        self._home = str(home)
        self._watch = WriteWatch()
        self._outside: set[tuple[Path, Stamp | None]] = set()
        """The files outside the trees that have been returned or kept."""

    def follow(self, place: Place) -> TreeWrites:
        return TreeWrites(place, self._set_up.travelled, self._watch)

    def finish_set_up(self) -> None:
        """Accept what the first imports have put into the home directory."""
        self._watch.add(self._home, "")
        self._finder = LeftFileFinder(self._set_up, Path(self._home), self.rules)
        self._named = list(self._finder.stamp_named_files([self._arguments]))

    def stamp_named_files(self, item: str) -> NamedFiles:
        return self._finder.stamp_named_files([item, *self._named])

    def may_have_changes(self, writes: TreeWrites) -> bool:
        """This is quick, and any thread may call it. A new directory in the home has no watch, and stays suspect."""
        in_tree, in_home = self._watch.peek(writes.handle, self._home)
        return bool(in_tree) or (bool(in_home) and not all(name.startswith(".") for name in in_home))

    def find(self, writes: TreeWrites, returned: Collection[str], named: NamedFiles) -> Left:
        """Call it in the place's thread, after a successful try that has `returned` these paths. Raise OSError."""
        top = writes.top

        def is_returned(path: Path) -> bool:
            return any(
                part in returned for part in iter_ancestry(os.path.join(os.path.realpath(path.parent), path.name))
            )

        writes.is_accepted = lambda name: is_returned(top / name) or self._finder.is_discarded(top, name)
        left = self._finder.find(writes.place, self._finder.list_changed(writes), named)
        files: list[LeftFile] = []
        for file in left.files:
            version = file.path, read_stamp(file.path)
            if not file.is_outside or (version not in self._outside and not is_returned(file.path)):
                files.append(file)
            if file.is_outside:
                self._outside.add(version)
        return Left(files, files if left.failing else [])


def advise(files: list[LeftFile]) -> str:
    patterns = [shlex.split(pattern)[0] for pattern in suggest_patterns(files)]
    return (
        "to get them, return each as coterie.File(path); if you do not need them, write them to a temporary directory, "
        f"or add discard={json.dumps(patterns[:PATTERNS_MAX])}"
    )
