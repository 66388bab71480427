"""Finds the *left* files: what a successful try has changed, and nothing brings back. They are kept with the run."""

import os
import re
import shlex
from collections.abc import Collection, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from coterie.generated.outside_writes import is_packaged
from coterie.source.patterns import IgnoreFiles, Patterns
from coterie.source.walker import walk
from coterie.system.file_clock import read_file_clock_ns
from coterie.tries.place import Place
from coterie.tries.private_paths import PRIVATE_PREFIX, is_private
from coterie.tries.set_up import SetUp
from coterie.tries.tree import BYTECODE_DIR, Tree, iter_ancestry, read_content

NAMES_MAX: Final = 5
NAME_CHARS_MAX: Final = 200
_BY_PRODUCT: Final = re.compile(rf"\..*|{BYTECODE_DIR}|node_modules|.*\.egg-info", re.DOTALL)
_TOP_OF_PATH: Final = re.compile(rf"(~/|{PRIVATE_PREFIX}|(\.\./)*)[^/]*")
_PRIVATE_PATH: Final = re.compile(rf"""(?<![\w./~$}}-])(?:-\w+)?({PRIVATE_PREFIX}[^\s'"`;|&<>(),]+)""")


class Rules(NamedTuple):
    directory: str = "."
    """Where the command runs, relative to the tree. Patterns and the names in messages are relative to it."""
    covered: Collection[str] = ()
    """The directories of the tree that come back, or are saved, in another way."""
    discard: Sequence[str] = ()
    included: Sequence[str] = ()
    """Patterns, relative to the tree, for the ignored files that belong to a change."""
    tolerates_ignored: bool = False
    """Whether new files that Git ignores fail nothing."""
    is_strict: bool = True
    """Whether any file fails its try."""


class LeftFile(NamedTuple):
    shown: str
    """Its name as the command would write it."""
    name: str
    """Its name among the kept files."""
    path: Path
    is_ignored: bool = False
    is_outside: bool = False


class Left(NamedTuple):
    files: list[LeftFile]
    failing: list[LeftFile]
    """Those of the `files` that fail the try."""


class Stamp(NamedTuple):
    """A hard link, as from `ln {} out/`, changes none of these."""

    mode: int
    inode: int
    size: int
    modified_ns: int


def read_stamp(path: Path | str) -> Stamp | None:
    try:
        status = os.lstat(path)
    except (OSError, ValueError):  # an argument need not be a path at all
        return None
    return Stamp(status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns)


class LeftFileFinder:
    """Create it after the set-up. The methods raise OSError, and any thread may call them."""

    def __init__(self, set_up: SetUp, home: Path, rules: Rules) -> None:
        self._set_up = set_up
        self._started_ns = read_file_clock_ns()
        self._home = home
        self._rules = rules
        self._covered = set(rules.covered)
        self._home_directories = {path.name for path in home.iterdir() if path.is_dir()}
        self._home_files = self._stamp_home()
        self._ignore_files = IgnoreFiles(set_up.top, counts=set_up.travelled.__contains__)
        self._discarded = Patterns.parse(pattern.removeprefix("./") for pattern in rules.discard)
        self._included = Patterns.parse("*" if pattern == "." else f"/{pattern}" for pattern in rules.included)

    def _stamp_home(self) -> dict[str, Stamp | None]:
        names = (name for name in os.listdir(self._home) if name not in self._home_directories)
        return {name: read_stamp(self._home / name) for name in names if not _BY_PRODUCT.fullmatch(name)}

    def stamp_named_files(self, arguments: Iterable[str]) -> dict[str, Stamp | None]:
        """Call it before a try, for the files in the job's own /tmp, /usr and /etc that its arguments name."""
        paths: set[str] = set()
        for argument in arguments:
            if re.search(PRIVATE_PREFIX, argument):
                paths.update(_PRIVATE_PATH.findall(argument), (argument, argument.partition("=")[2]))
        paths = {os.path.normpath(path) for path in paths if path.startswith("/")}
        return {path: read_stamp(path) for path in paths if is_private(path)}

    def list_changed(self, tree: Tree) -> list[str]:
        """Return the names that differ from the clean tree, and that no rule for whole directories exempts."""
        differences = tree.compare(self._is_exempt)
        files = [name for name in differences.files if read_content(tree.top / name) != tree.read_clean(name)]
        with_other_mode = self._set_up.travelled.intersection(differences.changed_directories)
        return [*files, *differences.made_directories, *differences.removed_directories, *with_other_mode]

    def _is_exempt(self, name: str) -> bool:
        """Only the new part of a name counts, so a new file in `.github` is no hidden one."""
        for part in iter_ancestry(name):
            if part in self._covered or part in self._set_up.shared or os.path.basename(part) == BYTECODE_DIR:
                return True
            if part not in self._set_up.travelled and _BY_PRODUCT.fullmatch(os.path.basename(part)):
                return True
        return False

    def find(self, place: Place, changed: Iterable[str], named_files: dict[str, Stamp | None]) -> Left:
        """`changed` are the names in the tree that do not come back."""
        top = place.tree.top
        files = [
            self._describe(top, name)
            for name in changed
            if not self.is_by_product(top, name) and not self._is_exempt(name)
        ]
        home_files = self._stamp_home()
        for name, _ in home_files.items() - self._home_files.items():
            files += _iter_outside(self._home / name, f"~/{name}", f"_home/{name}")
        if not self._rules.is_strict:  # the list goes on, and its later items have not written these
            self._home_files = home_files
        for path, stamp in named_files.items():
            if read_stamp(path) not in (stamp, None) and not is_packaged(path):
                below = _iter_outside(Path(path), path, f"_{path[1:]}")
                files += (file for file in below if file.path.lstat().st_ctime_ns >= self._started_ns)
        for neighbor in place.list_neighbors():
            names = self._show(f"../{neighbor.name}"), f"_parent/{neighbor.name}"
            files += list(_iter_outside(neighbor, *names)) or _list_if_result(neighbor, *names)
        files = [file for file in dict.fromkeys(files) if not self._is_discarded(file.shown, file.path)]
        files.sort(key=lambda file: (file.shown.count("/"), file.shown))
        failing = [file for file in files if not (file.is_ignored and self._rules.tolerates_ignored)]
        return Left(files, failing if self._rules.is_strict else [])

    def is_by_product(self, top: Path, name: str) -> bool:
        new = (part for part in iter_ancestry(name) if part not in self._set_up.travelled)
        return any(_BY_PRODUCT.fullmatch(os.path.basename(part)) or _is_environment(top / part) for part in new)

    def _show(self, name: str) -> str:
        return os.path.relpath(f"/parent/top/{name}", f"/parent/top/{self._rules.directory}")

    def _describe(self, top: Path, name: str) -> LeftFile:
        is_ignored = name not in self._set_up.travelled and self._is_ignored(top, name)
        return LeftFile(self._show(name), name, top / name, is_ignored)

    def _is_ignored(self, top: Path, name: str) -> bool:
        parts = iter_ancestry(name)
        return any(self._ignore_files.ignores(part, is_directory=os.path.isdir(top / part)) for part in parts)

    def _is_discarded(self, shown: str, path: Path) -> bool:
        return bool(self._discarded) and self._discarded.matches(shown.removeprefix("/"), is_directory=path.is_dir())

    def is_discarded(self, top: Path, name: str) -> bool:
        return self._is_discarded(self._show(name), top / name)

    def is_included(self, name: str) -> bool:
        return self._included.matches(name)


def _is_environment(directory: Path) -> bool:
    return os.path.isfile(directory / "pyvenv.cfg") or os.path.isdir(directory / "conda-meta")


def _iter_outside(path: Path, shown: str, name: str) -> Iterator[LeftFile]:
    if path.is_symlink() or not path.is_dir():
        if path.is_file():
            yield LeftFile(shown, name, path, is_outside=True)
    elif not _is_environment(path):
        for child, is_directory in walk(path, "", lambda child: bool(_BY_PRODUCT.fullmatch(os.path.basename(child)))):
            if not is_directory and os.path.isfile(path / child):
                yield LeftFile(f"{shown}/{child}", f"{name}/{child}", path / child, is_outside=True)


def _list_if_result(path: Path, shown: str, name: str) -> list[LeftFile]:
    """An empty directory next to the tree would exist at home too."""
    is_result = path.is_dir() and not _BY_PRODUCT.fullmatch(path.name) and not _is_environment(path)
    return [LeftFile(shown, name, path, is_outside=True)] if is_result else []


def format_names(files: Sequence[LeftFile]) -> str:
    """A name is shown whole or not at all, because a part of a secret could not be masked."""
    names = [file.shown + ("" if os.path.lexists(file.path) else " (deleted)") for file in files[:NAMES_MAX]]
    shown = [name if name.isprintable() else ascii(name) for name in names if len(name) <= NAME_CHARS_MAX]
    if len(files) > len(shown):
        return f"{', '.join(shown)} and {len(files) - len(shown):,} more"
    return ", ".join(shown)


def suggest_patterns(files: Sequence[LeftFile]) -> list[str]:
    """Return patterns that match all of the files. Those of other items probably differ only in their stems."""
    patterns: dict[str, None] = {}
    for file in files:
        top = _TOP_OF_PATH.match(file.shown)
        assert top is not None, "every name has a first part"
        extension = os.path.splitext(file.shown)[1]
        if top[0] == file.shown and extension:
            patterns[f"*{_escape(extension)}"] = None
        else:
            patterns[_escape(top[0])] = None
    return list(map(shlex.quote, patterns))


def _escape(name: str) -> str:
    return re.sub(r"[*?[\\]|^[!#]", r"\\\g<0>", name)
