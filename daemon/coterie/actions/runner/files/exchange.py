"""The directory through which the runner and a job's steps exchange files.

Steps control its contents, and the daemon can access more of the machine than they can. The daemon therefore holds a
file descriptor for the directory, writes only to newly created files, and reads only regular files.
"""

import os
import stat
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import BinaryIO, Final, Self

from coterie.system.disk import translate_disk_errors

_DIRECTORY_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_CREATE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
_READ_FLAGS: Final = os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC
_CHUNK_BYTES: Final = 1024 * 1024


class UnexpectedFile(Exception):
    """A step has placed something unexpected at a path that the runner uses."""


class ExchangeDirectory:
    """An open exchange directory. Use it as a context manager."""

    def __init__(self, path: Path) -> None:
        self._directory = path
        self._path = str(path)
        self._dir_fd = os.open(path, _DIRECTORY_FLAGS)
        self._mode = 0o600

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        os.close(self._dir_fd)

    def make_world_writable(self) -> None:
        """Make files created from now on writable by all users, since a step in a container may run as any user."""
        self._mode = 0o666

    def get_path(self, name: str) -> str:
        """Return the path at which steps access the file `name`."""
        return f"{self._path}/{name}"

    def create(self, name: str, data: bytes = b"") -> None:
        """Create a new file. Raise DiskFailed or UnexpectedFile on failure."""
        with translate_disk_errors(self._directory):
            descriptor = self._open_new(name)
            try:
                remaining = memoryview(data)
                while remaining:
                    remaining = remaining[os.write(descriptor, remaining) :]
            finally:
                os.close(descriptor)

    def open_new(self, name: str) -> BinaryIO:
        """Create a new file, and open it for writing. Raise OSError or UnexpectedFile."""
        return os.fdopen(self._open_new(name), "wb")

    def _open_new(self, name: str) -> int:
        try:
            descriptor = os.open(name, _CREATE_FLAGS, 0o600, dir_fd=self._dir_fd)
        except FileExistsError:
            raise UnexpectedFile(f"cannot create {self.get_path(name)}: a step has already created it") from None
        if self._mode != 0o600:
            os.fchmod(descriptor, self._mode)  # regardless of the umask
        return descriptor

    def read(self, name: str, bytes_max: int) -> bytes:
        """Return the first `bytes_max` + 1 bytes of a file, or no bytes if it is missing or not a regular file."""
        try:
            if not _is_nonempty_file(os.stat(name, dir_fd=self._dir_fd, follow_symlinks=False)):
                return b""
            with os.fdopen(os.open(name, _READ_FLAGS, dir_fd=self._dir_fd), "rb") as file:
                return file.read(bytes_max + 1) if _is_nonempty_file(os.fstat(file.fileno())) else b""
        except OSError:
            return b""

    def get_size_bytes(self, name: str) -> int:
        """Return the size of a file, or 0 if it is missing."""
        try:
            return os.stat(name, dir_fd=self._dir_fd, follow_symlinks=False).st_size
        except OSError:
            return 0

    def copy_in(self, source: Path, name: str, checkpoint: Callable[[], None], bytes_max: int | None = None) -> None:
        """Copy a daemon file into the directory, where steps may modify it. Raise DiskFailed or UnexpectedFile.

        This call blocks. `checkpoint` is called periodically and may raise to abort the copy. With `bytes_max`,
        only the start of the file is copied.
        """
        with (
            translate_disk_errors(self._directory),
            source.open("rb") as file,
            self.open_new(name) as out,
        ):
            remaining = os.fstat(file.fileno()).st_size if bytes_max is None else bytes_max
            while chunk := file.read(min(remaining, _CHUNK_BYTES)):
                checkpoint()
                remaining -= out.write(chunk)

    def move_in(self, directory: Path, name: str) -> bool:
        """Move a directory of the daemon here, and return whether that worked. A symlink at `name` is not followed."""
        try:
            os.rename(directory, name, dst_dir_fd=self._dir_fd)
        except OSError:
            return False
        return True

    @contextmanager
    def consume(self, name: str) -> Generator[Path]:
        """Yield a path to the file that a step left at `name`, and delete the file on exit.

        The path refers to the same file even if a step replaces `name`. Raise UnexpectedFile if the file is not a
        regular file.
        """
        try:
            descriptor = os.open(name, _READ_FLAGS, dir_fd=self._dir_fd)
        except OSError as error:
            raise UnexpectedFile(f"cannot read {self.get_path(name)}: {error.strerror}") from None
        try:
            if not stat.S_ISREG(os.fstat(descriptor).st_mode):
                raise UnexpectedFile(f"cannot read {self.get_path(name)}: not a regular file")
            yield Path(f"/proc/self/fd/{descriptor}")
        finally:
            os.close(descriptor)
            self.remove(name)

    def remove(self, name: str) -> None:
        """Remove a file if it exists. A directory that a step created in its place is not removed."""
        try:
            os.unlink(name, dir_fd=self._dir_fd)
        except OSError:
            return


def _is_nonempty_file(status: os.stat_result) -> bool:
    return status.st_size > 0 and stat.S_ISREG(status.st_mode)
