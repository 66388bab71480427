"""Lets the jobs of an ordinary user install packages, by a copy of the machine's folders that belongs to this user.

An overlay lets a user change only what is the user's own, and the machine's folders are root's. So between them and the
layer of a job lies a copy: all folders, empty, and the few files that are changed in place. New files of packages go
into these folders, and nobody needs another user's rights. It is made when the first job asks for root, and kept.
"""

import os
import shutil
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from coterie.sandbox.isolation.isolation import Isolation
from coterie.sandbox.isolation.isolation_trial import refusal
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.processes.users import Subordinate, subordinate_ids
from coterie.system.locations import default_data_dir

_PLACES: Final = ("/usr", "/etc", "/opt", "/var")
_SETTINGS: Final = "/etc"
_OF_DPKG: Final = ("/var/lib/dpkg", "/var/cache/debconf", "/var/lib/ucf")
_LISTINGS: Final = "/var/lib/apt/lists"
_EMPTY: Final = (
    *("/var/lib/dpkg/triggers/Lock", "/var/lib/apt/lists/lock", "/var/cache/apt/archives/lock"),
    *("/var/log/dpkg.log", "/var/log/alternatives.log", "/var/log/apt/term.log", "/var/log/apt/history.log"),
)
_INSTALLED: Final = Path("/var/lib/dpkg/status")
_OPEN_ALONE: Final = "/opt"
"""New programs have folders of their own there, and those of others may be large."""
_MOUNTS: Final = Path("/proc/self/mountinfo")
_STAMP: Final = "made-for"
_FORM: Final = "2"
"""The form of the copy: one of another form is completed."""
_LOCKED: Final = (("passwd", "shadow", "*:1:0:99999:7:::"), ("group", "gshadow", "*::"))
"""Files with names, those with their passwords, and what these say of a name that has none."""
_OPAQUE: Final = "user.overlay.opaque"


class OwnedMachine:
    """The copy of this machine's folders for this user."""

    def __init__(self) -> None:
        self._folder = default_data_dir() / "machine"
        self._turn = trio.Lock()
        self._works: bool | None = None
        self._subordinate: Subordinate = ()

    async def below(
        self, isolation: Isolation, supervisors: Supervisors, work_dir: Path, write: Callable[[str], None]
    ) -> Isolation:
        """The isolation with the machine's folders layered, where that works; else as it was."""
        if os.geteuid() == 0 or isolation.level != "bwrap" or not _INSTALLED.exists():
            return isolation
        mine = isolation.confinement
        layered = tuple(sorted({*mine.layered, *places_without_mounts()}))
        found = replace(isolation, confinement=replace(mine, layered=layered, owned=str(self._folder)))
        async with self._turn:
            if self._works is None:
                if not self._folder.exists():
                    write("Copying the tree of this machine's folders, once, so that jobs may install packages")
                self._works = await trio.to_thread.run_sync(_is_copied, self._folder) and (
                    await self._try(found, supervisors, work_dir)
                )
        return _with_users(found, self._subordinate) if self._works else isolation

    async def _try(self, found: Isolation, supervisors: Supervisors, work_dir: Path) -> bool:
        """Does it work? If possible with subordinate ids, since packages such as servers make users."""
        for self._subordinate in dict.fromkeys((subordinate_ids(), ())):
            if await refusal(_with_users(found, self._subordinate), supervisors, work_dir) is None:
                return True
        return False


def _with_users(isolation: Isolation, subordinate: Subordinate) -> Isolation:
    return replace(isolation, confinement=replace(isolation.confinement, subordinate=subordinate))


def places_without_mounts(places: tuple[str, ...] = _PLACES) -> Iterator[str]:
    """The folders of packages; in the place of one with something mounted below it those within it that have none.

    A user's overlay cannot be put over mounts. Docker has some in /var/lib, and Windows in /usr/lib.
    """
    lines = _MOUNTS.read_text(errors="surrogateescape").splitlines()
    mounted = tuple(line.split(" ")[4] for line in lines)
    yield from _without(places, mounted)


def _without(places: Iterable[str], mounted: tuple[str, ...]) -> Iterator[str]:
    for place in places:
        if not any(each.startswith(f"{place}/") for each in mounted):
            yield place
        elif os.access(place, os.R_OK):
            yield from _without(
                (each.path for each in os.scandir(place) if each.is_dir(follow_symlinks=False)), mounted
            )


def _is_copied(to: Path) -> bool:
    try:
        copy_folders(to)
    except OSError:  # no place to write, or the disk is full
        return False
    return True


def copy_folders(to: Path, places: tuple[str, ...] = _PLACES) -> None:
    """Makes the copy, or adds what is new since packages of the machine changed."""
    stamp, now = to / _STAMP, f"{_INSTALLED.stat().st_mtime_ns} {_FORM}"
    if stamp.exists() and stamp.read_text() == now:
        return
    for place in places:
        os.makedirs(os.path.dirname(f"{to}{place}"), exist_ok=True)
        _copy(place, to)
    _lock_users(Path(f"{to}{_SETTINGS}"))
    for file in _EMPTY:
        with suppress(FileNotFoundError):  # this machine has no such folder
            Path(f"{to}{file}").touch()
    stamp.write_text(now)


def _lock_users(settings: Path) -> None:
    """Gives all users entries without a password: where there is none, `su` refuses even root to be that user."""
    for names, passwords, entry in _LOCKED:
        with suppress(FileNotFoundError):
            lines = (settings / names).read_text(errors="surrogateescape").splitlines()
            text = "".join(f"{line.partition(':')[0]}:{entry}\n" for line in lines)
            (settings / passwords).write_text(text, errors="surrogateescape")


def _copy(folder: str, to: Path) -> None:
    """Copies a folder with those in it. What this user cannot read is empty for jobs, too."""
    mine = f"{to}{folder}"
    with suppress(FileExistsError):
        os.mkdir(mine)
    if folder == str(to.parent) or not os.access(folder, os.R_OK | os.X_OK):
        os.setxattr(mine, _OPAQUE, b"y")
        return
    if folder == _OPEN_ALONE:
        return
    changed = _changed_in_place(folder)
    for entry in os.scandir(folder):
        if entry.is_dir(follow_symlinks=False):
            _copy(entry.path, to)
        elif changed and entry.name.endswith(changed) and entry.is_file(follow_symlinks=False):
            Path(copy := f"{to}{entry.path}").touch()
            with suppress(PermissionError):  # then it is empty for jobs
                shutil.copyfile(entry.path, copy)
                os.chmod(copy, entry.stat().st_mode & 0o777 | 0o600)


def _changed_in_place(folder: str) -> tuple[str, ...]:
    """The ends of the names of files that programs change without making new ones."""
    if folder in _OF_DPKG or f"{folder}/".startswith(f"{_SETTINGS}/"):
        return ("",)
    return ("Release",) if folder == _LISTINGS else ()
