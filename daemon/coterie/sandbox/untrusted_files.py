"""Safely reads, moves and removes files in directories that job steps may have tampered with."""

import os
import shutil
import stat
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

from coterie.sandbox.processes.system_calls import detach_mount
from coterie.sandbox.processes.users import read_subordinate_ids
from coterie.system.apparmor import add_launcher
from coterie.system.directories import open_directory
from coterie.system.symlinks import locate, resolve_links

SMALL_TREE_ENTRIES: Final = 300
"""Trees with fewer entries than this are faster to remove in this process than with a subprocess."""
SMALL_TREE_BYTES: Final = 256 * 1024**2
"""Freeing more space than this takes a noticeable time, however few files there are."""

_SOURCE_ROOT: Final = str(Path(__file__).parents[2])
_RECLAIM_SCRIPT: Final = """
import sys
sys.path.insert(0, sys.argv[1])
from coterie.sandbox.processes.users import reclaim_ownership
reclaim_ownership(sys.argv[2])
"""


def remove_tree(root: Path) -> None:
    """Remove a directory tree, even if it is read-only, immutable, large or thousands of levels deep.

    File systems that are mounted inside it are unmounted and not modified. Raise OSError on failure.
    """
    if not os.path.lexists(root):
        return
    for mount_point in _list_submounts(root):
        detach_mount(mount_point)  # otherwise its content would be deleted
    if is_small_tree(root):
        try:
            shutil.rmtree(root)
        except (OSError, RecursionError):
            _remove_by_force(root)
    else:
        _remove_by_force(root)


@contextmanager
def create_temporary_tree(parent: Path, prefix: str) -> Generator[Path]:
    """Yield a new directory in `parent`. Unlike a TemporaryDirectory, it is removed however deep it has become."""
    directory = Path(tempfile.mkdtemp(prefix=prefix, dir=parent))
    try:
        yield directory
    finally:
        remove_tree(directory)


def is_small_tree(root: Path) -> bool:
    """Return whether the tree has fewer than SMALL_TREE_ENTRIES entries and SMALL_TREE_BYTES bytes."""
    count, size, pending = 0, 0, [str(root)]
    while pending:
        try:
            with os.scandir(pending.pop()) as scan:
                entries = list(islice(scan, SMALL_TREE_ENTRIES))
                size += sum(entry.stat(follow_symlinks=False).st_size for entry in entries)
        except OSError:
            return False  # unreadable, or the path is too long
        count += len(entries)
        if count >= SMALL_TREE_ENTRIES or size >= SMALL_TREE_BYTES:
            return False
        pending += [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    return True


def _remove_by_force(root: Path) -> None:
    """Remove a tree with external programs, which have no depth limit and do not hold this process's GIL."""
    if _run("rm", "-rf", "--", str(root)) == "":
        return
    if os.geteuid() == 0:
        _run("chattr", "-R", "-f", "-i", "-a", str(root))
    elif read_subordinate_ids():  # the job's other users may own some files
        _run(*add_launcher(sys.executable, "-I", "-S", "-c", _RECLAIM_SCRIPT, _SOURCE_ROOT, str(root)))
    _run("chmod", "-R", "u+rwX", "--", str(root))
    if error_output := _run("rm", "-rf", "--", str(root)):
        raise OSError(error_output.splitlines()[0])


def _run(*command: str) -> str:
    """Run a command. Return its error message, or an empty string on success."""
    result = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    return "" if result.returncode == 0 else result.stderr.strip() or f"{command[0]}: exit code {result.returncode}"


def _list_submounts(root: Path) -> Iterator[str]:
    """Yield the mount points under `root`, innermost first. See proc(5)."""
    prefix = os.fsencode(os.path.realpath(root)) + b"/"
    mount_points = [
        line.split()[4].decode("unicode_escape").encode("latin-1")
        for line in Path("/proc/self/mountinfo").read_bytes().splitlines()
    ]
    yield from map(
        os.fsdecode,
        sorted((mount_point for mount_point in mount_points if mount_point.startswith(prefix)), reverse=True),
    )


def move_directory_into(source: Path, top: Path, names: Sequence[str]) -> bool:
    """Move `source` to the path `top`/`names`, creating its parents. Return False if that path already exists.

    Raise NotADirectoryError if `top` or a parent under it is a symlink, and FileNotFoundError if `top` is missing. The
    parents of `top` are trusted, because steps cannot modify them. Both paths must be on the same file system.
    """
    with open_directory(top, names[:-1], creates=True) as parent_fd:
        try:
            os.rename(source, names[-1], dst_dir_fd=parent_fd)
        except OSError:
            os.stat(names[-1], dir_fd=parent_fd, follow_symlinks=False)
            return False
        return True


def is_free_of_symlinks(path: Path) -> bool:
    """Return whether no part of an absolute path is a symlink."""
    return resolve_links(path) == path


FILE_SYSTEM_ROOT = Path("/")


def open_guarded(path: Path, inside: Path) -> BinaryIO | None:
    """Open a regular file for reading. Return None if there is none, or if it resolves to a path outside `inside`.

    `inside` must be free of symlinks. The daemon can see more than a sandboxed step, so the path is resolved with
    O_PATH and the resulting file is checked. Only then is it opened, because opening a FIFO blocks and opening a device
    can have side effects. Without O_NONBLOCK, a lease on a regular file would block too.
    """
    with locate(path) as (_, path_fd), suppress(OSError):
        if path_fd is not None and stat.S_ISREG(os.fstat(path_fd).st_mode):
            proc_path = f"/proc/self/fd/{path_fd}"
            if Path(os.readlink(proc_path)).is_relative_to(inside):
                return open(os.open(proc_path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb")
    return None


def read_guarded(path: Path, inside: Path, bytes_max: int) -> bytes | None:
    """Return the first `bytes_max` + 1 bytes of a file, or None if `open_guarded` rejects it."""
    file = open_guarded(path, inside)
    if file is None:
        return None
    with file:
        return file.read(bytes_max + 1)
