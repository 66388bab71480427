"""Simulates power failures: computes what a directory may contain if power is lost at any point while a program runs.

A preloaded library (power_cut.c) logs, in order, every change to the files under one directory, every fsync, and the
program's own marks. `SimulatedDisk` replays the log. Synced data is always on the disk, and any subset of the unsynced
data may be. A typical test:

    library = compile_recorder(tmp_path)      # skips the test if there is no C compiler
    subprocess.run([...], env={**os.environ, **make_recorder_env(library, directory, log)})  # may also be killed
    disk = SimulatedDisk(directory)
    for record in read_records(log):          # the program calls mark("done 7") for each acknowledgement
        disk.apply(record)
        ...
        disk.write_image(copy)                # only synced data
        disk.write_image(copy, Random(7))     # plus a random subset of unsynced data
        # assert that copy contains everything that disk.marks acknowledges

As in POSIX, syncing a file makes its content durable, but its name is durable only after its directory is synced.
A rename is atomic across both directories. Memory-mapped writes are not recorded; SQLite maps only the `-shm` file,
which it rebuilds. Child processes are recorded too, unless their environment lacks LD_PRELOAD.
"""

import ctypes
import shutil
import struct
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

from support.tools import require_tool

SECTOR_BYTES = 512  # sector writes are atomic
COMPILE_TIMEOUT_S = 60
_HEADER = struct.Struct("<cQqQQ")


@dataclass(frozen=True, slots=True)
class Record:
    """A recorded change. `offset` is the new size if the change is a truncation."""

    kind: str
    inode: int
    offset: int
    path: str
    data: bytes


def compile_recorder(directory: Path) -> Path:
    """Compile the recording library into `directory` and return its path."""
    compiler = require_tool("gcc", "cc")
    library = directory / "power_cut.so"
    source = Path(__file__).with_suffix(".c")
    command = [compiler, "-std=gnu11", "-O1", "-shared", "-fPIC", "-o", str(library), str(source)]
    process = subprocess.run(command, capture_output=True, text=True, timeout=COMPILE_TIMEOUT_S, check=False)
    assert process.returncode == 0, process.stderr
    return library


def make_recorder_env(library: Path, directory: Path, log: Path) -> dict[str, str]:
    """Return the environment variables that make a program log its changes under `directory` to `log`.

    The directory must exist, and the log must be outside it.
    """
    return {"LD_PRELOAD": str(library), "POWER_CUT_FOLDER": str(directory.resolve()), "POWER_CUT_LOG": str(log)}


def mark(text: str) -> None:
    """Record an acknowledgement. Raise AttributeError if the recording library is not loaded."""
    data = text.encode()
    ctypes.CDLL(None).power_cut_mark(ctypes.c_char_p(data), ctypes.c_uint64(len(data)))


def read_records(log: Path) -> Iterator[Record]:
    """Yield the records in order, skipping a truncated last record from a killed program."""
    with log.open("rb") as file:
        while len(header := file.read(_HEADER.size)) == _HEADER.size:
            kind, inode, offset, path_bytes, data_bytes = _HEADER.unpack(header)
            path, data = file.read(path_bytes), file.read(data_bytes)
            if len(data) == data_bytes:
                yield Record(kind.decode(), inode, offset, path.decode(), data)


@dataclass(slots=True, eq=False)
class _File:
    synced: bytearray = field(default_factory=bytearray)
    pending: list[tuple[int, bytes | None]] = field(default_factory=list[tuple[int, bytes | None]])

    def sync(self) -> None:
        for offset, data in self.pending:
            _apply_write(self.synced, offset, data)
        self.pending.clear()

    def compute_content(self, random: Random | None) -> bytes:
        content = bytearray(self.synced)
        for offset, data in self.pending if random is not None else ():
            assert random is not None
            match random.randrange(3):
                case 0:
                    _apply_write(content, offset, data)
                case 1 if data is not None:
                    _apply_write(content, offset, data[: random.randrange(len(data)) // SECTOR_BYTES * SECTOR_BYTES])
                case _:
                    pass
        return bytes(content)


@dataclass(slots=True, eq=False)
class _EntryChange:
    """An atomic change to the entries of one or two directories. A node adds an entry, and None removes one."""

    changes: list[tuple["_Directory", str, "_Node | None"]]
    synced: bool = False

    def sync(self) -> None:
        if not self.synced:
            self.synced = True
            for directory, name, node in self.changes:
                _set_entry(directory.synced, name, node)


@dataclass(slots=True, eq=False)
class _Directory:
    synced: "dict[str, _Node]" = field(default_factory=dict[str, "_Node"])
    visible: "dict[str, _Node]" = field(default_factory=dict[str, "_Node"])  # the entries that running programs see
    pending: list[_EntryChange] = field(default_factory=list[_EntryChange])

    def sync(self) -> None:
        for change in self.pending:
            change.sync()  # a rename also syncs the other directory's entry
        self.pending.clear()
        self.synced = dict(self.visible)


_Node = _File | _Directory


class SimulatedDisk:
    """The simulated disk under `directory`. Its initial content is a copy of `base`, or empty."""

    def __init__(self, directory: Path, base: Path | None = None) -> None:
        self._directory = directory.resolve()
        self._root = _Directory() if base is None else _load_directory(base)
        self._files: dict[int, _File] = {}
        self.marks: list[str] = []

    def apply(self, record: Record) -> None:
        """Apply the next record."""
        match record.kind:
            case "o":
                new_file = self._files[record.inode] = _File()
                self._change_entries({record.path: new_file})
            case "d":
                self._change_entries({record.path: _Directory()})
            case "u":
                self._change_entries({record.path: None})
            case "r":
                self._change_entries({record.path: None, record.data.decode(): self._find_node(record.path)})
            case "w":
                self._get_file(record).pending.append((record.offset, record.data))
            case "t":
                self._get_file(record).pending.append((record.offset, None))
            case "s":
                (self._find_node(record.path) or self._get_file(record)).sync()
            case "m":
                self.marks.append(record.data.decode())
            case _:
                raise ValueError(f"unknown record kind {record.kind}")

    def write_image(self, target: Path, random: Random | None = None) -> None:
        """Replace the directory `target` with the disk's content after a power failure at this point.

        The image contains all synced data. With `random`, it also contains a subset of the unsynced data: a prefix of
        the entry changes in each directory, and each write either complete, torn at a sector boundary, or missing. The
        disk itself is not modified.
        """
        shutil.rmtree(target, ignore_errors=True)
        persisted_early = set[_EntryChange]() if random is None else _choose_persisted_changes(self._root, random)
        _write_directory(self._root, target, persisted_early, random)

    def _get_file(self, record: Record) -> _File:
        file = self._files.get(record.inode)
        if file is None:
            node = self._find_node(record.path)
            assert isinstance(node, _File), f"{record.path} was written but never created"
            file = self._files[record.inode] = node
        return file

    def _find_node(self, path: str) -> "_Node | None":
        """Return the file or directory that programs currently see at `path`."""
        node: _Node | None = self._root
        for part in Path(path).relative_to(self._directory).parts:
            node = node.visible.get(part) if isinstance(node, _Directory) else None
        return node

    def _change_entries(self, names: Mapping[str, "_Node | None"]) -> None:
        changes: list[tuple[_Directory, str, _Node | None]] = []
        for path, node in names.items():
            directory = self._find_node(str(Path(path).parent))
            assert isinstance(directory, _Directory), path
            changes.append((directory, Path(path).name, node))
        change = _EntryChange(changes)
        for directory, name, node in changes:
            _set_entry(directory.visible, name, node)
            directory.pending.append(change)


def _set_entry(names: "dict[str, _Node]", name: str, node: "_Node | None") -> None:
    if node is None:
        names.pop(name, None)
    else:
        names[name] = node


def _apply_write(content: bytearray, offset: int, data: bytes | None) -> None:
    """Write `data` at the offset. If `data` is None, truncate or extend the content to the offset."""
    if data is None:
        del content[offset:]
        content.extend(bytes(offset - len(content)))
    elif data:
        content.extend(bytes(max(0, offset - len(content))))
        content[offset : offset + len(data)] = data


def _load_directory(path: Path) -> _Directory:
    nodes: dict[str, _Node] = {
        entry.name: _load_directory(entry) if entry.is_dir() else _File(bytearray(entry.read_bytes()))
        for entry in path.iterdir()
    }
    return _Directory(nodes, dict(nodes))


def _choose_persisted_changes(directory: _Directory, random: Random) -> "set[_EntryChange]":
    """Choose unsynced entry changes that reached the disk anyway. A rename applies to both of its directories."""
    chosen = set(directory.pending[: random.randint(0, len(directory.pending))])
    for node in directory.visible.values():
        if isinstance(node, _Directory):
            chosen |= _choose_persisted_changes(node, random)
    return chosen


def _write_directory(
    directory: _Directory, target: Path, persisted_early: "set[_EntryChange]", random: Random | None
) -> None:
    target.mkdir(parents=True)
    names = dict(directory.synced)
    for change in directory.pending:
        if change.synced or change in persisted_early:
            for changed_directory, name, node in change.changes:
                if changed_directory is directory:
                    _set_entry(names, name, node)
    for name, node in names.items():
        if isinstance(node, _File):
            (target / name).write_bytes(node.compute_content(random))
        else:
            _write_directory(node, target / name, persisted_early, random)
