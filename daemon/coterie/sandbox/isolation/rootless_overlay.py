"""Lets an unprivileged user's jobs install packages, using a skeleton copy of the system directories.

In an overlay mount, users can only modify the files that they own, and the system directories belong to root. A
user-owned skeleton is therefore stacked between the system directories and the job's upper layer. The skeleton contains
an empty copy of every directory, and the few files that are modified in place. Packages can create files in these
directories without extra privileges. The skeleton is created before the first job, and is reused afterward.
"""

import fcntl
import os
import zlib
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

import trio

from coterie.sandbox.isolation.isolation import DPKG_STATUS, Isolation
from coterie.sandbox.isolation.probe import probe_isolation
from coterie.sandbox.isolation.remedies import OVERLAY_HINT
from coterie.sandbox.isolation.supervisors import Supervisors
from coterie.sandbox.processes.host_files import copy_file, list_directory, read_file
from coterie.system.disk import make_private_parents
from coterie.system.locations import get_default_data_dir

_SYSTEM_DIRS: Final = ("/usr", "/etc", "/opt", "/var")
_CONFIG_DIR: Final = "/etc"
_WATCHED_SETTINGS: Final = ("subuid", "subgid", "passwd", "group", "hosts", "ssl/certs/ca-certificates.crt")
"""Files that an administrator changes without a package, and whose outdated copies would make jobs fail."""
_DPKG_DIRS: Final = ("/var/lib/dpkg", "/var/cache/debconf", "/var/lib/ucf")
_APT_LISTS_DIR: Final = "/var/lib/apt/lists"
_EMPTY_FILES: Final = (
    *("/var/lib/dpkg/triggers/Lock", "/var/lib/apt/lists/lock", "/var/cache/apt/archives/lock"),
    *("/var/log/dpkg.log", "/var/log/alternatives.log", "/var/log/apt/term.log", "/var/log/apt/history.log"),
)
_SHALLOW_DIRS: Final = ("/opt", "/var/tmp")
"""Directories whose content is not copied, because it can be large.

New programs create their own subdirectories in /opt, and every job has a private /var/tmp.
"""
_LOCK: Final = "lock"
_STAMP: Final = "made-for"
_FORMAT_VERSION: Final = "2"
"""The skeleton's format version. A skeleton with a different version is updated."""
_SHADOW_FILES: Final = (("passwd", "shadow", "*:1:0:99999:7:::"), ("group", "gshadow", "*::"))
"""For users and groups: the account file, its shadow file, and the shadow entry for an account with no password."""
_OPAQUE_XATTR: Final = "user.overlay.opaque"
PROGRESS_INTERVAL_S: Final = 5.0


class RootlessOverlay:
    """The skeleton copy of the system directories for the current user."""

    def __init__(self) -> None:
        self._directory = get_default_data_dir() / "machine"
        self._lock = trio.Lock()
        self._is_usable: bool | None = None
        self._remedy = f"{OVERLAY_HINT} (overlay mounts do not work here)"

    @property
    def remedy(self) -> str:
        """What to do if system directories are read-only at the level `bwrap`, followed by the reason."""
        if os.geteuid() != 0 and not DPKG_STATUS.exists():
            return "use Debian or Ubuntu (on other systems, an unprivileged user's jobs cannot change system files)"
        return self._remedy

    def applies_to(self, isolation: Isolation) -> bool:
        return os.geteuid() != 0 and isolation.level == "bwrap" and DPKG_STATUS.exists()

    async def apply_to(
        self, isolation: Isolation, supervisors: Supervisors, work_dir: Path, write: Callable[[str], None]
    ) -> Isolation:
        """Return `isolation` with overlay mounts on the system directories, or unchanged if they do not work here.

        If the caller is cancelled, the skeleton's update continues until it is complete or the process exits.
        """
        if not self.applies_to(isolation):
            return isolation
        base = isolation.confinement
        overlay_dirs = tuple(sorted({*base.overlay_dirs, *_SYSTEM_DIRS}))
        overlaid = replace(
            isolation, confinement=replace(base, overlay_dirs=overlay_dirs, skeleton_dir=str(self._directory))
        )
        if self._is_usable is None:
            async with trio.open_nursery() as nursery:
                if not _is_current(self._directory):
                    nursery.start_soon(_report_progress, write)
                async with self._lock:
                    if self._is_usable is None:
                        self._is_usable = await self._prepare(overlaid, supervisors, work_dir, write)
                nursery.cancel_scope.cancel()
        return overlaid if self._is_usable else isolation

    async def _prepare(
        self, isolation: Isolation, supervisors: Supervisors, work_dir: Path, write: Callable[[str], None]
    ) -> bool:
        """Update the skeleton, and return whether the overlay works."""
        try:
            await trio.to_thread.run_sync(update_skeleton, self._directory, abandon_on_cancel=True)
        except OSError as error:  # the destination is not writable, or the disk is full
            write(f"Steps cannot install system packages, because {self._directory} cannot be prepared: {error}")
            self._remedy = f"restart Coterie when it can write to {self._directory} ({error})"
            return False
        if (reason := await probe_isolation(isolation, supervisors, work_dir)) is not None:
            write(f"Steps cannot install system packages, because overlay mounts do not work here: {reason}")
            self._remedy = f"{OVERLAY_HINT} (overlay mounts do not work here: {reason})"
        return reason is None


async def _report_progress(write: Callable[[str], None]) -> None:
    write(
        "##[notice]Preparing the sandbox for `sudo`. This can take a minute, and is repeated only after system updates."
    )
    start = trio.current_time()
    while True:
        await trio.sleep(PROGRESS_INTERVAL_S)
        write(f"##[notice]Still preparing the sandbox ({trio.current_time() - start:.0f} s)")


def _compute_stamp() -> str:
    files = (read_file(f"{_CONFIG_DIR}/{name}") for name in _WATCHED_SETTINGS)
    checksums = [zlib.crc32(content) for content, _ in filter(None, files)]
    return f"{DPKG_STATUS.stat().st_mtime_ns} {_FORMAT_VERSION} {checksums}"


def _is_current(skeleton_dir: Path) -> bool:
    try:
        return (skeleton_dir / _STAMP).read_text() == _compute_stamp()
    except OSError:
        return False


def update_skeleton(skeleton_dir: Path, directories: tuple[str, ...] = _SYSTEM_DIRS) -> None:
    """Create the skeleton, or update it if the host's installed packages or _WATCHED_SETTINGS have changed."""
    if _is_current(skeleton_dir):
        return
    make_private_parents(skeleton_dir)
    skeleton_dir.mkdir(exist_ok=True)
    with (skeleton_dir / _LOCK).open("a") as lock:
        # An overlapping update would go on truncating files after this one has declared them complete.
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not _is_current(skeleton_dir):
            _write_skeleton(skeleton_dir, directories)


def _write_skeleton(skeleton_dir: Path, directories: tuple[str, ...]) -> None:
    """Write the stamp last, so that an interrupted update is repeated."""
    stamp = _compute_stamp()
    for directory in directories:
        os.makedirs(os.path.dirname(f"{skeleton_dir}{directory}"), exist_ok=True)
        _copy_skeleton(directory, skeleton_dir)
    _write_shadow_files(Path(f"{skeleton_dir}{_CONFIG_DIR}"))
    for file in _EMPTY_FILES:
        with suppress(FileNotFoundError):  # the parent directory does not exist on this machine
            Path(f"{skeleton_dir}{file}").touch()
    (skeleton_dir / _STAMP).write_text(stamp)


def _write_shadow_files(config_dir: Path) -> None:
    """Give every account a shadow entry with no password. Without an entry, `su` rejects the switch even for root."""
    for account_file, shadow_file, entry in _SHADOW_FILES:
        with suppress(FileNotFoundError):
            lines = (config_dir / account_file).read_text(errors="surrogateescape").splitlines()
            text = "".join(f"{line.partition(':')[0]}:{entry}\n" for line in lines)
            (config_dir / shadow_file).write_text(text, errors="surrogateescape")


def _copy_skeleton(directory: str, skeleton_dir: Path) -> None:
    """Copy a directory tree into the skeleton. Anything that this user cannot read appears empty to jobs."""
    target = f"{skeleton_dir}{directory}"
    with suppress(FileExistsError):
        os.mkdir(target)
    suffixes = _get_copied_suffixes(directory)
    if directory == str(skeleton_dir.parent) or (entries := list_directory(directory)) is None:
        os.setxattr(target, _OPAQUE_XATTR, b"y")
        return
    if _OPAQUE_XATTR in os.listxattr(target):
        os.removexattr(target, _OPAQUE_XATTR)  # it was unreadable at the previous update
    if directory in _SHALLOW_DIRS:
        return
    for entry in entries:
        if entry.is_dir(follow_symlinks=False):
            _copy_skeleton(entry.path, skeleton_dir)
        elif entry.name.endswith(suffixes) and entry.is_file(follow_symlinks=False):
            copy = f"{skeleton_dir}{entry.path}"
            if not copy_file(entry.path, copy) and os.path.exists(entry.path):
                Path(copy).write_bytes(b"")


def _get_copied_suffixes(directory: str) -> tuple[str, ...]:
    """Return the name suffixes of the files in `directory` that programs modify in place."""
    if directory in _DPKG_DIRS or f"{directory}/".startswith(f"{_CONFIG_DIR}/"):
        return ("",)
    return ("Release",) if directory == _APT_LISTS_DIR else ()
