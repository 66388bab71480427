"""Reads files, puts folders and removes them where the steps of jobs could do what they liked."""

import os
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

from coterie.sandbox.processes.system_calls import detach_mount
from coterie.sandbox.processes.users import subordinate_ids

SMALL: Final = 1000
"""Entries below a folder that are removed sooner by this process than by another."""

_SOURCES: Final = str(Path(__file__).parents[2])
_TAKE_BACK: Final = """
import sys
sys.path.insert(0, sys.argv[1])
from coterie.sandbox.processes.users import take_back
take_back(sys.argv[2])
"""


def remove_tree(root: Path) -> None:
    """Removes a folder, be it unwritable, immutable, large, or thousands of folders deep; what is mounted there stays.

    Raises OSError.
    """
    if not os.path.lexists(root):
        return
    for place in _mounted_below(root):
        detach_mount(place)  # or what is there would be emptied
    if is_small(root):
        try:
            shutil.rmtree(root)
        except (OSError, RecursionError):
            _remove_by_force(root)
    else:
        _remove_by_force(root)


def is_small(root: Path) -> bool:
    """Are there few entries below it?"""
    count, pending = 0, [str(root)]
    while pending:
        try:
            with os.scandir(pending.pop()) as found:
                entries = list(islice(found, SMALL))
        except OSError:
            return False  # unreadable, or too deep for a path
        count += len(entries)
        if count >= SMALL:
            return False
        pending += [entry.path for entry in entries if entry.is_dir(follow_symlinks=False)]
    return True


def _remove_by_force(root: Path) -> None:
    """Removes a folder with programs that know no depth, and that leave this one its interpreter."""
    if _run("rm", "-rf", "--", str(root)) == "":
        return
    if os.geteuid() == 0:
        _run("chattr", "-R", "-f", "-i", "-a", str(root))
    elif subordinate_ids():  # other users of the job have left something
        _run(sys.executable, "-I", "-S", "-c", _TAKE_BACK, _SOURCES, str(root))
    _run("chmod", "-R", "u+rwX", "--", str(root))
    if refusal := _run("rm", "-rf", "--", str(root)):
        raise OSError(refusal.splitlines()[0])


def _run(*command: str) -> str:
    """Runs a command and returns its complaint."""
    done = subprocess.run(command, capture_output=True, text=True, errors="replace", check=False)
    return "" if done.returncode == 0 else done.stderr.strip() or f"{command[0]}: exit code {done.returncode}"


def _mounted_below(root: Path) -> Iterator[str]:
    """The mounts below a folder, the innermost first; proc(5)."""
    start = os.fsencode(os.path.realpath(root)) + b"/"
    places = [
        line.split()[4].decode("unicode_escape").encode("latin-1")
        for line in Path("/proc/self/mountinfo").read_bytes().splitlines()
    ]
    yield from map(os.fsdecode, sorted((place for place in places if place.startswith(start)), reverse=True))


_FOLDER: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


def place_folder(finished: Path, top: Path, names: Sequence[str]) -> bool:
    """Moves `finished` to `top`/`names`, all but the last of which are made; False where something lies there.

    Raises NotADirectoryError where a link is in the place of one of the folders, `top` included, and FileNotFoundError
    where `top` is gone; what is above it is no step's to change. Both are on one disk.
    """
    place = os.open(top, _FOLDER)
    try:
        for name in names[:-1]:
            with suppress(FileExistsError):
                os.mkdir(name, dir_fd=place)
            inner = os.open(name, _FOLDER, dir_fd=place)
            os.close(place)
            place = inner
        try:
            os.rename(finished, names[-1], dst_dir_fd=place)
        except OSError:
            os.stat(names[-1], dir_fd=place, follow_symlinks=False)
            return False
        return True
    finally:
        os.close(place)


EVERYWHERE = Path("/")


def open_guarded(path: Path, inside: Path) -> BinaryIO | None:
    """A regular file, open for reading; None where there is none, or where it lies outside of `inside`.

    `inside` is free of links.
    The daemon sees more than a step in its sandbox, so where a link leads is looked up on the file that was found.
    It is opened after that: a pipe would wait for somebody to write, and devices do things when they are opened.
    """
    try:
        place = os.open(path, os.O_PATH | os.O_CLOEXEC)
    except (OSError, ValueError):  # ValueError: a NUL in the path
        return None
    try:
        found = f"/proc/self/fd/{place}"
        is_plain = stat.S_ISREG(os.fstat(place).st_mode)
        return open(found, "rb") if is_plain and Path(os.readlink(found)).is_relative_to(inside) else None
    except OSError:
        return None
    finally:
        os.close(place)


def read_guarded(path: Path, inside: Path, bytes_max: int) -> bytes | None:
    """The first `bytes_max` + 1 bytes of such a file; None where there is none."""
    file = open_guarded(path, inside)
    if file is None:
        return None
    with file:
        return file.read(bytes_max + 1)
