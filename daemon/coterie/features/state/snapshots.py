"""Converts between a job's directory and a tree of blocks.

The daemon can reach more than the job, so it opens each name relative to its parent, and never follows a link.
"""

import os
import stat
import struct
import tempfile
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from coterie.features.state.blocks import DATA_BYTES_MAX, Block, TreeBuilder, compute_digest, iter_items_untrusted
from coterie.features.state.database import StateDatabase
from coterie.features.state.holes import HOLE_SIZES, iter_extents, may_have_holes, store_hole
from coterie.features.state.stamps import compute_stamp, stamps_mapped_writes
from coterie.formats.checked_secrets import CHECKED_FILE_BYTES_MAX
from coterie.formats.file_archive import escape_name
from coterie.formats.humanize import format_binary_size, format_count
from coterie.formats.secret_finder import SecretFinder
from coterie.sandbox.removal import remove_path
from coterie.source.walker import IsSkipped
from coterie.system.directories import open_directory
from coterie.system.disk import write_with_reserve
from coterie_protocols.errors import BadMessage, UserError

STATE_BYTES_MAX: Final = 10 * 1024**3
HOLE_BYTES_MAX: Final = 128 * 1024**4
"""Holes do not count toward STATE_BYTES_MAX. This is as much as a process can map."""
ENTRIES_MAX: Final = 1_000_000
LEVELS_MAX: Final = 60
"""With names of 255 bytes, the longest path still fits in a block."""
TICK_NS: Final = 20_000_000
"""A file that changes twice within this time can get the same timestamp."""
COARSE_TICK_NS: Final = 2_000_000_000
_SECOND_NS: Final = 1_000_000_000
_HEADER: Final = struct.Struct(">HQ")
"""The mode and the modification time with which an entry starts. Its path follows."""
_TOP_MODE_TAG: Final = b"top-mode/1\0"
_SAVED_TYPES: Final = (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)
_OPEN_FLAGS: Final = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_SMALLER_HINT: Final = "keep only what the job needs to continue in that directory"


@dataclass(frozen=True, slots=True)
class Snapshot:
    """A stored tree. `root` is its digest in hexadecimal. `size` excludes the holes of sparse files."""

    root: str
    files: int
    size: int

    def __str__(self) -> str:
        return f"{format_count(self.files, 'file')}, {format_binary_size(self.size)}"


class _Entry(NamedTuple):
    parent: int
    names: tuple[str, ...]
    status: os.stat_result

    @property
    def path(self) -> str:
        return "/".join(self.names)


@dataclass(slots=True)
class _Totals:
    entries: int = 0
    size: int = 0
    hole_size: int = 0

    def add_file(self, entry: _Entry, extents: list[range]) -> None:
        size = sum(map(len, extents))
        self.add(size=size, hole_size=entry.status.st_size - size)

    def add(self, *, entries: int = 0, size: int = 0, hole_size: int = 0) -> None:
        self.entries += entries
        self.size += size
        self.hole_size += hole_size
        if self.hole_size > HOLE_BYTES_MAX:
            raise UserError(f"the state's sparse files exceed {format_binary_size(HOLE_BYTES_MAX)}", _SMALLER_HINT)
        if self.size > STATE_BYTES_MAX:
            raise UserError(f"the state is larger than {format_binary_size(STATE_BYTES_MAX)}", _SMALLER_HINT)
        if self.entries > ENTRIES_MAX:
            raise UserError(f"the state has more than {ENTRIES_MAX:,} files and directories", _SMALLER_HINT)


@dataclass(frozen=True, slots=True)
class StateDirectory:
    """The directory `top`/`names`. The job cannot change the parent of `top`.

    If it `is_shared` with the users of a container, restored files are writable for all. The methods block, and call
    `checkpoint` regularly.
    """

    top: Path
    names: tuple[str, ...]
    checkpoint: Callable[[], None] = lambda: None
    is_shared: bool = False
    may_be_mapped: bool = True
    """False if no process writes to its files through memory, so that their stamps show every change."""
    secrets: SecretFinder | None = None
    """A snapshot is refused if one of them is in a name, or in a small file that has changed."""
    is_skipped: IsSkipped = lambda _: False

    def create(self) -> None:
        """Raise OSError if a part of the path is a link or a file."""
        with open_directory(self.top, self.names, creates=True) as directory:
            if self.is_shared and os.fstat(directory).st_uid == os.geteuid():
                os.fchmod(directory, 0o777)

    def check_limits(self) -> None:
        """Raise UserError if the directory is too large for a snapshot, without reading its files."""
        totals = _Totals()
        with open_directory(self.top, self.names) as directory:
            for entry in _walk(directory, (), self.is_skipped):
                self.checkpoint()
                totals.add(entries=1)
                if stat.S_ISREG(entry.status.st_mode):
                    totals.add_file(entry, _list_extents(entry))

    def take_snapshot(self, is_mapped: Callable[[int], bool], database: StateDatabase) -> Snapshot:
        """Store what has changed, given which inodes are mapped into memory. Raise UserError or OSError."""
        may_hide_writes = self._select_unreliable_stamps(is_mapped)
        tree = TreeBuilder(database.put)
        totals = _Totals()
        files = 0
        with open_directory(self.top, self.names) as directory:
            for entry in _walk(directory, (), self.is_skipped):
                self.checkpoint()
                totals.add(entries=1)
                self.refuse_secrets("the name of a file", [os.fsencode(entry.path)])
                if stat.S_ISREG(entry.status.st_mode):
                    extents = _list_extents(entry)
                    totals.add_file(entry, extents)
                    files += 1
                    digest = self._store_file(entry, extents, database, is_mapped=may_hide_writes(entry.status.st_ino))
                elif stat.S_ISLNK(entry.status.st_mode):
                    target = os.fsencode(os.readlink(entry.names[-1], dir_fd=entry.parent))
                    self.refuse_secrets(entry.path, [target])
                    digest = database.put(_build_item(entry, database.put(Block(target))))
                else:
                    digest = database.put(_build_item(entry))
                if totals.entries == 1:
                    digest = _attach_top_mode(digest, os.fstat(directory).st_mode, database)
                tree.add(digest)
        return Snapshot(tree.finish().hex(), files, totals.size)

    def refuse_secrets(self, subject: str, chunks: Iterable[bytes]) -> None:
        """Raise UserError. Call it before the content is stored, because other machines copy every save."""
        if self.secrets and (secret := self.secrets.find(chunks)):
            raise UserError(
                f"{escape_name(subject)} contains the secret {secret}",
                f"if every machine may read it, add --reveal-secret {secret}",
            )

    def _select_unreliable_stamps(self, is_mapped: Callable[[int], bool]) -> Callable[[int], bool]:
        """Return a test for the inodes whose content can change without a new stamp."""
        if not self.may_be_mapped:
            return lambda _: False
        if not stamps_mapped_writes(self.top.parent):
            return lambda _: True  # a map that no longer exists may have changed any file
        return is_mapped

    def _store_file(self, entry: _Entry, extents: list[range], database: StateDatabase, *, is_mapped: bool) -> bytes:
        stamp = compute_stamp(entry.path, entry.status)
        if known := database.find_stamped(stamp):
            if not is_mapped:
                return known
            database.set_stamp(known, None)
        is_settled = time.time_ns() > entry.status.st_ctime_ns + _get_tick_ns(entry.status)
        content = TreeBuilder(database.put)
        with _open_at(entry.parent, entry.names[-1], os.O_RDONLY) as file:
            _require_unchanged(entry, file)
            if self.secrets and entry.status.st_size <= CHECKED_FILE_BYTES_MAX:
                self.refuse_secrets(entry.path, [os.pread(file, CHECKED_FILE_BYTES_MAX, 0)])
            end = 0
            for extent in extents:
                for link in store_hole(database.put, extent.start - end):
                    content.add(link)
                for offset in extent[::DATA_BYTES_MAX]:
                    self.checkpoint()
                    content.add(database.put(Block(os.pread(file, DATA_BYTES_MAX, offset))))
                end = extent.stop
            _require_unchanged(entry, file)
        digest = database.put(_build_item(entry, content.finish()))
        if is_settled and not is_mapped:
            database.set_stamp(digest, stamp)
        return digest

    def restore(self, snapshot: Snapshot, database: StateDatabase) -> None:
        """Replace the directory, which must exist. On UserError, BadMessage or OSError, it stays as it was."""
        with ExitStack() as cleanup:
            scratch = Path(tempfile.mkdtemp(prefix="state-", dir=self.top.parent))
            cleanup.callback(remove_path, scratch)
            restored = scratch / "new"
            restored.mkdir()
            with open_directory(self.top, self.names) as previous:
                restored.chmod(stat.S_IMODE(os.fstat(previous).st_mode) | stat.S_IRWXU)  # unless the tree has a mode
            totals = _Totals()
            for item in iter_items_untrusted(database.get, bytes.fromhex(snapshot.root)):
                self.checkpoint()
                totals.add(entries=1)
                self._restore_entry(item, restored, totals, database)
            time.sleep(TICK_NS / _SECOND_NS)  # any later change must give its file another stamp
            with open_directory(self.top, self.names[:-1]) as parent:
                os.rename(self.names[-1], scratch / "old", src_dir_fd=parent)
                os.rename(restored, self.names[-1], dst_dir_fd=parent)

    def _restore_entry(self, item: Block, top: Path, totals: _Totals, database: StateDatabase) -> None:
        mode, time_ns, names = _parse_item_untrusted(item)
        content_links = 0 if stat.S_ISDIR(mode) else 1
        if len(item.links) > content_links:
            attribute = database.get(item.links[content_links]).data
            if attribute.startswith(_TOP_MODE_TAG):
                top.chmod(self._choose_directory_mode(int.from_bytes(attribute.removeprefix(_TOP_MODE_TAG))))
            item = Block(item.data, item.links[:content_links])  # the form that gets the stamp
        with open_directory(top, names[:-1]) as parent:
            if stat.S_ISDIR(mode):
                os.mkdir(names[-1], dir_fd=parent)
                os.chmod(names[-1], self._choose_directory_mode(mode), dir_fd=parent)
            elif stat.S_ISLNK(mode):
                os.symlink(database.get(item.links[0]).data.partition(b"\0")[0], names[-1], dir_fd=parent)
            else:
                with _open_at(parent, names[-1], os.O_WRONLY | os.O_CREAT | os.O_EXCL) as file:
                    self._restore_content(item.links[0], file, totals, database)
                    os.fchmod(file, mode & 0o777 | (0o666 if self.is_shared else 0))
                    os.utime(file, ns=(time_ns, time_ns))
                    status = os.fstat(file)
                if _get_tick_ns(status) == TICK_NS:
                    database.set_stamp(compute_digest(item.encode()), compute_stamp("/".join(names), status))

    def _choose_directory_mode(self, saved: int) -> int:
        return 0o777 if self.is_shared else saved & 0o777 | stat.S_IRWXU

    def _restore_content(self, root: bytes, file: int, totals: _Totals, database: StateDatabase) -> None:
        for piece in iter_items_untrusted(database.get, root, whole=HOLE_SIZES):
            self.checkpoint()
            if piece.data:
                totals.add(size=len(piece.data))
                write_with_reserve(file, piece.data)
            else:
                totals.add(hole_size=HOLE_SIZES[piece])
                os.ftruncate(file, os.lseek(file, HOLE_SIZES[piece], os.SEEK_CUR))


def _list_extents(entry: _Entry) -> list[range]:
    if not may_have_holes(entry.status):
        return [range(entry.status.st_size)]
    with _open_at(entry.parent, entry.names[-1], os.O_RDONLY) as file:
        return list(iter_extents(file, entry.status.st_size))


def _attach_top_mode(digest: bytes, mode: int, database: StateDatabase) -> bytes:
    """Return a copy of an entry that also links to the mode of the top directory.

    Release 0.6.0 would reject an entry for that directory, but it ignores additional links. The new block links to the
    original entry, which would otherwise be freed together with its stamp.
    """
    item = database.get(digest)
    attribute = database.put(Block(_TOP_MODE_TAG + mode.to_bytes(2), (digest,)))
    return database.put(Block(item.data, (*item.links, attribute)))


def _walk(directory: int, parents: tuple[str, ...], is_skipped: IsSkipped) -> Iterator[_Entry]:
    """Yield the files, links and directories in order, each directory before its content."""
    for name in sorted(os.listdir(directory)):
        entry = _Entry(directory, (*parents, name), os.lstat(name, dir_fd=directory))
        if is_skipped(entry.path):
            continue
        if len(entry.names) > LEVELS_MAX:
            raise UserError(f"the state has more than {LEVELS_MAX} levels of directories", _SMALLER_HINT)
        if stat.S_IFMT(entry.status.st_mode) in _SAVED_TYPES:
            yield entry
        if stat.S_ISDIR(entry.status.st_mode):
            with _open_at(directory, name, os.O_RDONLY | os.O_DIRECTORY) as child:
                yield from _walk(child, entry.names, is_skipped)


@contextmanager
def _open_at(parent: int, name: str, flags: int) -> Generator[int]:
    descriptor = os.open(name, flags | _OPEN_FLAGS, 0o600, dir_fd=parent)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _build_item(entry: _Entry, *links: bytes) -> Block:
    """Only files keep their times. That of a directory changes with every temporary file."""
    status = entry.status
    time_ns = min(max(status.st_mtime_ns, 0), 2**63) if stat.S_ISREG(status.st_mode) else 0
    return Block(_HEADER.pack(status.st_mode, time_ns) + os.fsencode(entry.path), links)


def _parse_item_untrusted(item: Block) -> tuple[int, int, list[str]]:
    """Return the mode, the modification time and the path of an entry."""
    names = os.fsdecode(item.data[_HEADER.size :]).split("/")
    if len(names) > LEVELS_MAX or any(name in ("", ".", "..") or "\0" in name for name in names):
        raise BadMessage("an entry has an invalid path")
    mode, time_ns = _HEADER.unpack_from(item.data)
    if stat.S_IFMT(mode) not in _SAVED_TYPES or not (item.links or stat.S_ISDIR(mode)):
        raise BadMessage("an entry has an invalid type")
    return mode, time_ns, names


def _get_tick_ns(status: os.stat_result) -> int:
    return TICK_NS if status.st_ctime_ns % _SECOND_NS else COARSE_TICK_NS


def _require_unchanged(entry: _Entry, file: int) -> None:
    if compute_stamp("", os.fstat(file)) != compute_stamp("", entry.status):
        raise UserError(f"{entry.path!r} changed while it was read", "a container must not write to it during a save")
