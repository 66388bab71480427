"""Atomic file writes, and clear error messages for disk failures and unsupported file formats."""

import errno
import os
import re
import shutil
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from coterie_protocols.errors import UserError

DISK_FULL_HINT: Final = "free some space on that disk; to delete the files of old runs: coterie disk free 5GiB"
"""Ends with the command, so that options can be appended."""
LOST_STORE_HINT: Final = (
    "run `coterie up -d`, and the other machines will resend the events; if there are none, first restore a backup "
    "of this machine with `coterie restore FILE --replace`; without a backup, start the daemon and run: "
    "coterie recovery status"
)
LOST_IDENTITY_HINT: Final = (
    "restore a backup of this machine with `coterie restore FILE --replace`, or join as a new machine with an "
    "invitation and `coterie join --replace TOKEN`; if no other machine is left, start over with "
    "`coterie init --replace`"
)
FULL_BELOW_BYTES: Final = 512 * 1024
"""With less free space, the daemon's databases may not even open."""
_DENIED: Final = (
    "permission denied",
    "choose another location (--data-dir or XDG_STATE_HOME), or make this user its owner",
)
_ERRNO_MESSAGES: Final = {
    errno.ENOSPC: ("the disk is full", DISK_FULL_HINT),
    errno.EDQUOT: ("the disk quota is exceeded", "free some space, or raise the quota"),
    errno.EROFS: ("the file system is read-only", "remount it read-write, or choose another data_dir"),
    errno.EACCES: _DENIED,
    errno.EPERM: _DENIED,
    errno.ENOTDIR: ("a component of the path is not a directory", "choose another path"),
    errno.ELOOP: ("too many levels of symbolic links", "choose another path"),
    errno.ENAMETOOLONG: ("the name is too long", "choose another path"),
    errno.EIO: ("disk I/O error", "check the kernel log with `dmesg`"),
}
"""The message and hint for each OS error that the user can fix. Any other error is a bug."""


DISK_FULL_ERRNOS: Final = (errno.ENOSPC, errno.EDQUOT)
RESERVED_BYTES_MAX: Final = 256 * 1024**2
_RESERVED_DIVISOR: Final = 16
UNFIT_BELOW_RESERVES: Final = 1.25
FIT_ABOVE_RESERVES: Final = 1.5
"""The gap between the two keeps a machine from taking and dropping its duties with every file."""
_JOB_DISK_MIN: Final = 1024**2
"""The lowest default disk limit of a job. Zero would mean no limit."""


class DiskFailed(UserError):
    """A write to the disk failed. No partial file exists under its final name."""

    code = "disk-failed"
    exit_code = 74


@contextmanager
def translate_disk_errors(path: Path) -> Generator[None]:
    """Convert disk errors that the user can fix to DiskFailed. Let other OSErrors propagate."""
    try:
        yield
    except OSError as error:
        if error.errno not in _ERRNO_MESSAGES:
            raise
        message, hint = _ERRNO_MESSAGES[error.errno]
        raise DiskFailed(f"cannot write to {path}: {message}", hint) from error


def explain_os_error(error: OSError) -> DiskFailed | None:
    """Convert an unhandled OSError to DiskFailed if it names a path or the disk is full. Return None for a bug."""
    if error.errno not in _ERRNO_MESSAGES or (error.filename is None and error.errno not in DISK_FULL_ERRNOS):
        return None
    message, hint = _ERRNO_MESSAGES[error.errno]
    if isinstance(error, PermissionError):
        hint = "run coterie as a user with access to it, or choose another path"
    return DiskFailed(message if error.filename is None else f"{os.fsdecode(error.filename)}: {message}", hint)


def is_disk_full(directory: Path) -> bool:
    """Return whether the file system of an existing directory has almost no space left."""
    disk = os.statvfs(directory)
    return disk.f_blocks > 0 and disk.f_bavail * disk.f_frsize < FULL_BELOW_BYTES


def compute_default_job_disk(directory: Path) -> int:
    """Return half of the free space on the file system of `directory`, which need not exist yet."""
    nearest = next(path for path in (directory, *directory.parents) if os.path.isdir(path))
    return max(shutil.disk_usage(nearest).free // 2, _JOB_DISK_MIN)


def describe_full_disk(error: BaseException, machine: str) -> str | None:
    """Return the problem and its remedy if `error` means that a disk is full. The text contains no path."""
    if not isinstance(error, OSError) or error.errno not in DISK_FULL_ERRNOS:
        return None
    message, hint = _ERRNO_MESSAGES[error.errno]
    return f"{message} on {machine}; {hint}"


def format_no_space_hint(data_dir: Path | None) -> str:
    """Return the hint for a full disk on which Coterie has nothing more to delete. Pass None for a running daemon."""
    move = "stop the daemon, move its data directory" if data_dir is None else f"move {data_dir}"
    return f"delete other files on that disk, or {move} to a larger one and run: coterie config set data_dir PATH"


def is_writable_dir(directory: Path) -> bool:
    """Return whether this user can write to `directory` or create it."""
    nearest = next(ancestor for ancestor in (directory, *directory.parents) if os.path.exists(ancestor))
    return os.path.isdir(nearest) and os.access(nearest, os.R_OK | os.W_OK | os.X_OK)


def _compute_reserve(disk: os.statvfs_result) -> int:
    return min(RESERVED_BYTES_MAX, disk.f_blocks * disk.f_frsize // _RESERVED_DIVISOR)


def measure_headroom(directory: Path, reserves: float) -> int:
    """Return the free space beyond a multiple of the event store's reserve. It is negative if there is less."""
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize - int(reserves * _compute_reserve(disk))


def write_with_reserve(file: int, data: bytes | memoryview) -> None:
    """Write all of `data`, unless that would use the disk space reserved for the event store.

    The reserve is RESERVED_BYTES_MAX, or 1/16 of a small disk. Raise OSError on failure.
    """
    disk = os.fstatvfs(file)
    if disk.f_bavail * disk.f_frsize < _compute_reserve(disk) + len(data):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    remaining = memoryview(data)
    while remaining:
        remaining = remaining[os.write(file, remaining) :]


def make_private_dir(path: Path, *, with_public_parents: bool = False) -> None:
    """Create a directory and its parents with mode 0700. Existing ones are not changed. Raise UserError on failure."""
    with translate_disk_errors(path):
        try:
            if not with_public_parents:
                make_private_parents(path)
            path.mkdir(mode=0o700, parents=True, exist_ok=True)
        except (FileExistsError, NotADirectoryError) as error:
            raise UserError(
                f"cannot create {path}: {error.filename} is not a directory", "choose another path"
            ) from None


def make_private_parents(path: Path) -> None:
    """Create the missing parents of a path with mode 0700. Raise OSError on failure.

    `mkdir(parents=True)` would leave them readable, and one of them may later become a daemon's data directory.
    """
    for parent in reversed(path.parents):
        if not parent.exists():
            parent.mkdir(mode=0o700, exist_ok=True)


def write_file_durably(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Write a file atomically: write and fsync a temporary file, rename it, and fsync the directory.

    Raise DiskFailed on failure.
    """
    temp_path = path.with_name(f".{path.name}.{os.getpid()}")
    with translate_disk_errors(path):
        try:
            with open(os.open(temp_path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, mode), "wb") as file:
                file.write(data)
                file.flush()
                os.fsync(file.fileno())
            os.replace(temp_path, path)
        finally:
            temp_path.unlink(missing_ok=True)
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            os.fsync(directory)
        finally:
            os.close(directory)


def append_lines(path: Path, lines: bytes) -> None:
    """Append complete lines to a file, replacing the partial line that an interrupted write may have left."""
    with path.open("a+b") as file:
        size = file.seek(0, os.SEEK_END)
        if size and os.pread(file.fileno(), 1, size - 1) != b"\n":
            file.seek(0)
            file.truncate(file.read().rfind(b"\n") + 1)
        file.write(lines)


VERSION_FILE: Final = "version"
"""The file in the data directory that records the version of the last daemon to use it."""
_VERSION: Final = re.compile(r"[\w.+-]{1,64}")


class NewerFormat(UserError):
    """A file has a format that requires a newer version of Coterie."""

    code = "newer-format"


def record_version(data_dir: Path) -> None:
    """Record that this version of Coterie has successfully opened the data directory. Raise DiskFailed on failure."""
    if _read_recorded_version(data_dir) != (installed := _get_installed_version()):
        write_file_durably(data_dir / VERSION_FILE, f"{installed}\n".encode())


def explain_newer_format(path: Path, actual: int, supported: int) -> tuple[str, str]:
    """Return a message and a hint for a file whose format is newer than this version supports."""
    installed, writer = _get_installed_version(), _read_recorded_version(path.parent)
    written_by = f"coterie {writer}" if writer and writer != installed else "a newer coterie"
    return (
        f"{path} was written by {written_by} in format {actual}; coterie {installed} supports up to format {supported}",
        f"reinstall {written_by}, or restore a backup from before the upgrade: coterie restore FILE --replace",
    )


def require_known_format(path: Path, declared: object, supported: str) -> None:
    """Raise NewerFormat if the `declared` schema, such as `coterie.NAME/3`, is a later version of `supported`."""
    name, _, number = supported.rpartition("/")
    match = re.fullmatch(rf"{re.escape(name)}/(\d{{1,9}})", declared) if isinstance(declared, str) else None
    if match and int(match[1]) > int(number):
        raise NewerFormat(*explain_newer_format(path, int(match[1]), int(number)))


def _read_recorded_version(directory: Path) -> str:
    try:
        recorded = (directory / VERSION_FILE).read_text(encoding="utf-8", errors="replace").strip()
    except OSError:
        return ""
    return recorded if _VERSION.fullmatch(recorded) else ""


def _get_installed_version() -> str:
    from importlib.metadata import version  # lazy: the import takes longer than many jobs

    return version("coterie")


def mark_used(blob: Path) -> None:
    """Record the use of a blob. Blobs are immutable, so the modification time serves as the time of last use."""
    os.utime(blob)
