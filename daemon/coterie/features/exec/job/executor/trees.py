"""Gives each lease a tree in which it has its own input files and its own output directories.

A tree has real directories with hard links to the checkout's files, and symbolic links to the directories that the
set-up has made, which can be large. An edit in place is therefore shared, as it is locally. Paths through those
directories lead back to the checkout, so that has a link to each input, and a `Tripwire` for each output.
"""

import os
import shutil
import stat
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import Final

from coterie.features.exec.invocation import Invocation
from coterie.features.exec.job.executor.tripwire import Tripwire
from coterie.features.exec.job.left_behind import ChangeFinder
from coterie.formats.file_archive import Scan, escape_name, scan_outputs
from coterie.lists.plan import InputFile
from coterie.sandbox.removal import remove_path
from coterie_protocols.errors import format_truncated_list

SCAN_PAUSE_FACTOR: Final = 100
"""After a search for changed files, the next one waits this many times as long as it took."""
_SQLITE_HEADER: Final = b"SQLite format 3\0"


class Trees:
    """If `is_serial`, there is only one lane, and it uses the checkout. The methods raise OSError."""

    def __init__(self, invocation: Invocation, source: Path, home: Path, lanes_dir: Path, *, is_serial: bool) -> None:
        self.invocation = invocation
        self._source = source
        self._home = home
        self._lanes_dir = lanes_dir
        self._is_serial = is_serial
        self._outputs = {os.path.normpath(f"{invocation.directory}/{name}") for name in invocation.outputs}
        self._directories: list[str] = []
        """Those of the checkout, parents first."""
        self._entries: list[tuple[str, bool]] = []
        """Their other entries after the set-up, each with whether it needs a symbolic link."""
        self._checkout: Tree | None = None
        self._free: list[Tree] = []
        self._lock = threading.Lock()
        self._numbers = count()
        self._tripwires: list[Tripwire] = []
        self.output_directories: list[str] = list(invocation.outputs)
        """What each try finds: the output directories, with the subdirectories that the set-up has made."""
        self.set_up_warning = ""
        self.touched_inputs: set[str] = set()
        """Placing these was not a change by the command."""

    @property
    def _is_shared(self) -> bool:
        return self._is_serial or not (self.invocation.outputs or self.invocation.has_input_files)

    def _create_outputs(self) -> None:
        for name in self._outputs:
            (self._source / name).mkdir(parents=True, exist_ok=True)

    def prepare_set_up(self) -> None:
        self._create_outputs()
        pending = [] if self._is_shared else ["."]
        while pending:
            self._directories.append(pending.pop())
            entries = self._list_entries(self._directories[-1])
            pending += (name for name, is_directory in entries if is_directory and os.path.basename(name) != ".git")

    def _list_entries(self, directory: str) -> Iterator[tuple[str, bool]]:
        with suppress(FileNotFoundError, NotADirectoryError), os.scandir(self._source / directory) as entries:
            for entry in entries:
                name = entry.name if directory == "." else f"{directory}/{entry.name}"
                if name not in self._outputs:
                    yield name, entry.is_dir(follow_symlinks=False)

    def finish_set_up(self) -> None:
        real = set(self._directories)
        self._directories = [name for name in self._directories if not (self._source / name).is_symlink()]
        entries = (entry for directory in self._directories for entry in self._list_entries(directory))
        self._entries = [
            (name, is_directory or _is_database(f"{self._source}/{name}"))
            for name, is_directory in entries
            if not (is_directory and name in real)
        ]
        self._note_set_up_outputs()
        self._checkout = Tree(self, self._source, self._home)
        if not self._is_shared:
            self._set_tripwires(self._outputs)

    def _note_set_up_outputs(self) -> None:
        made = scan_outputs(self._source / self.invocation.directory, self.invocation.outputs).entries
        self.output_directories += (entry.name for entry in made if entry.is_directory)
        if files := [escape_name(entry.name) for entry in made if not entry.is_directory]:
            self.set_up_warning = (
                f"--setup wrote files that do not come back, because each item starts with an empty output directory: "
                f"{format_truncated_list(files)}"
            )

    def _set_tripwires(self, names: Iterable[str]) -> None:
        for number, name in enumerate(names):
            remove_path(self._source / name)
            self._tripwires.append(Tripwire(self._source / name, self._lanes_dir / f"stray-{number}"))

    @property
    def checkout(self) -> "Tree":
        assert self._checkout is not None, "lanes start after the set-up"
        return self._checkout

    def has_try_strayed(self) -> bool:
        return any(tripwire.is_tripped() for tripwire in self._tripwires)

    def take(self) -> "Tree":
        """Prefer the tree that was used last, so that items that run one after the other see each other's files."""
        if self._is_shared:
            return self.checkout
        with self._lock:
            if self._free:
                return self._free.pop()
            number = next(self._numbers)
        return self._create(self._lanes_dir / str(number) / self._source.name)

    def give_back(self, tree: "Tree") -> None:
        if not self._is_shared:
            with self._lock:
                self._free.append(tree)

    def _create(self, top: Path) -> "Tree":
        for name in self._directories:
            (top / name).mkdir(parents=True, exist_ok=True)
        for name, is_symbolic in self._entries:
            with suppress(FileNotFoundError):  # an item has removed it
                _link(f"{self._source}/{name}", f"{top}/{name}", is_symbolic=is_symbolic)
        return Tree(self, top, self._home)


def _is_database(path: str) -> bool:
    """SQLite keeps its journal beside the file's real path. With one for each hard link, it would lose commits."""
    try:
        with open(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb", buffering=0) as file:
            return file.read(len(_SQLITE_HEADER)) == _SQLITE_HEADER
    except OSError:  # a link, a socket or an unreadable file
        return False


def _link(original: str, path: str, *, is_symbolic: bool) -> None:
    if is_symbolic:
        os.symlink(original, path)
        return
    try:
        os.link(original, path, follow_symlinks=False)
    except OSError:  # a sandbox or a file system can forbid hard links
        shutil.copy2(original, path, follow_symlinks=False)


class Tree:
    """The files of one lease at a time, or the checkout. All leases share that if they have no inputs or outputs."""

    def __init__(self, trees: Trees, top: Path, home: Path) -> None:
        self._trees = trees
        self.top = top
        self.directory = top / trees.invocation.directory
        self.directory.mkdir(parents=True, exist_ok=True)
        self._outputs = [self.directory / name for name in trees.invocation.outputs]
        kept = [top] if trees.invocation.has_changes else self._outputs
        self._changes = ChangeFinder(top, home, self.directory, kept)
        self._scanning = threading.Lock()
        self._next_scan_at = 0.0
        self._inputs: dict[str, tuple[InputFile, os.stat_result]] = {}

    def begin_try(self, item: str) -> None:
        self.empty_outputs()

    def collect(self, item: str) -> Scan:
        """Return the files of the try that has ended."""
        return self.scan_outputs()

    def empty_outputs(self) -> None:
        for output in self._outputs:
            remove_path(output)
        for name in self._trees.output_directories:
            (self.directory / name).mkdir(parents=True, exist_ok=True)

    def create_parents(self, arguments: Iterable[str]) -> None:
        """Create the directory of each argument that is a path below an output directory, also after an `=`."""
        for argument in arguments if self._outputs else ():
            for path in (argument, argument.partition("=")[2]):
                parent = Path(os.path.normpath(self.directory / os.path.dirname(path)))
                if any(map(parent.is_relative_to, self._outputs)):
                    with suppress(OSError):  # the command reports it, if the argument is a path at all
                        parent.mkdir(parents=True, exist_ok=True)

    def scan_outputs(self) -> Scan:
        return scan_outputs(self.directory, self._trees.invocation.outputs)

    def _find_twin(self, item: str) -> Path | None:
        """Return the path of an input in the checkout, unless it is in a directory that both share."""
        twin = self._trees.checkout.directory / item
        twin.parent.mkdir(parents=True, exist_ok=True)
        return None if twin.parent.resolve() == (self.directory / item).parent.resolve() else twin

    def place_input(self, item: str, file: InputFile, chunks: Iterable[bytes]) -> None:
        """It is never a link, which programs such as gzip refuse."""
        path = self.directory / item
        self._trees.touched_inputs.add(item)
        if file.pieces is None:
            _replace_with_copy(path)
        else:
            path.parent.mkdir(parents=True, exist_ok=True)
            path.unlink(missing_ok=True)  # it could be a link to another tree's file
            decompress(chunks, path)
            if twin := self._find_twin(item):
                twin.unlink(missing_ok=True)
                twin.symlink_to(path)
        set_metadata(path, file)
        self._inputs[item] = file, path.stat()

    def remove_input(self, item: str) -> bool:
        """Return whether the command has changed or removed it."""
        if item not in self._inputs:
            return False
        file, before = self._inputs.pop(item)
        path = self.directory / item
        if file.pieces is not None and (twin := self._find_twin(item)):
            remove_path(twin)
        try:
            after = path.stat()
        except OSError:
            return True
        if file.pieces is not None:
            remove_path(path)
        return (before.st_ino, before.st_size, before.st_mtime_ns) != (after.st_ino, after.st_size, after.st_mtime_ns)

    def list_warnings(self, *, is_last_chance: bool) -> list[str]:
        """Return warnings about changed files, if it is time to look. The first call always looks."""
        with self._scanning:
            started_at = time.monotonic()
            if started_at < self._next_scan_at and not is_last_chance:
                return []
            self._changes.ignore(self.directory / item for item in self._trees.touched_inputs.copy())
            warnings = self._changes.list_warnings()
            self._next_scan_at = started_at + SCAN_PAUSE_FACTOR * (time.monotonic() - started_at)
            return warnings


def decompress(chunks: Iterable[bytes], path: Path) -> None:
    from zstandard import ZstdDecompressor  # slow to import

    with ZstdDecompressor().stream_writer(path.open("xb")) as content:
        for chunk in chunks:
            content.write(chunk)


def set_metadata(path: Path, file: InputFile) -> None:
    os.chmod(path, file.mode & 0o1777 | stat.S_IRUSR)
    os.utime(path, ns=(file.mtime_ns, file.mtime_ns))


def _replace_with_copy(path: Path) -> None:
    draft = path.with_name(f".coterie-{os.urandom(8).hex()}")
    shutil.copy2(path, draft)
    draft.replace(path)
