"""Runs GNU tar to create, list and extract compressed archives. Absolute paths and `..` in names are preserved."""

import fcntl
import os
import re
import shlex
import signal
import subprocess
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

from coterie.actions.runner.job_helpers.files.zstd import find_zstd
from coterie_protocols.errors import UserError

_BLOCK_BYTES: Final = 512
_PIPE_BYTES: Final = 1024 * 1024
_READ_OPTIONS: Final = ("-P", "--file=-", "--read-full-records", "--record-size=256K")
"""tar reads and writes one record at a time, and its default record is only 10 KiB."""
_LIST_OPTIONS: Final = (
    "-tv",
    "--block-number",
    "--quoting-style=escape",
    "--quote-chars= ",
    "--numeric-owner",
    "--utc",
)
_LINE: Final = re.compile(
    rb"block (\d+): (.)(\S+) +(\S+) +\S+ +\S+ +\S+ +((?=[^ \n])[^ \\\n]*(?:\\.[^ \\\n]*)*)(?: (?:->|link to) (.*))?\n",
    re.DOTALL,
)
"""A line of the listing: position, type, mode, owner, size, date, time and name. Spaces in names are escaped."""
_END_LINE: Final = re.compile(rb"block \d+: \*\* (?:Block of NULs|End of File) \*\*\n")
_ESCAPED: Final = re.compile(rb"\\([0-7]{3}|.)", re.DOTALL)
_ESCAPE_LETTERS: Final = {b"a": b"\a", b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}


class TarMember(NamedTuple):
    """A member of an archive. `kind` is its type as in `ls -l`, or `h` for a hard link.

    `offset` is the position of its header in the decompressed archive. `mode` is like `rwxr-xr-x`, and `owner` is
    `UID/GID`.
    """

    offset: int
    kind: str
    name: str
    target: str
    mode: str = ""
    owner: str = ""


def _find_compressor(compression: str) -> tuple[str, ...]:
    return (*find_zstd(), "-T0") if compression == "zstd" else (compression,)


def create_archive(archive: str, compression: str, options: Sequence[str]) -> None:
    """Create an archive of the files that `options` name. Raise UserError on failure."""
    compressor = shlex.join(_find_compressor(compression))
    with _run(("tar", "-P", f"--use-compress-program={compressor}", "-cf", archive, *options)):
        pass


def list_members(archive: str, compression: str) -> Generator[TarMember]:
    """Yield the members as tar reads them. Raise UserError on failure."""
    environment = {**os.environ, "LC_ALL": "C.UTF-8"}  # the listing is localized
    with (
        _decompress(archive, compression) as source,
        _run(("tar", *_READ_OPTIONS, *_LIST_OPTIONS), source, subprocess.PIPE, environment) as tar,
    ):
        assert tar.stdout is not None
        for line in tar.stdout:
            if match := _LINE.fullmatch(line):
                block, kind, mode, owner, name, target = match.groups(b"")
                offset, names = int(block) * _BLOCK_BYTES, (_unescape(name), _unescape(target))
                yield TarMember(offset, kind.decode("latin-1"), *names, mode.decode("latin-1"), owner.decode("latin-1"))
            elif not _END_LINE.fullmatch(line):
                raise UserError(f"unexpected member in the archive: {os.fsdecode(line.rstrip())!r}")


def _unescape(text: bytes) -> str:
    return os.fsdecode(_ESCAPED.sub(_decode_escape, text))


def _decode_escape(match: re.Match[bytes]) -> bytes:
    escaped = match[1]
    return bytes([int(escaped, 8) & 0xFF]) if len(escaped) == 3 else _ESCAPE_LETTERS.get(escaped, escaped)


class Extraction:
    """A running extraction, in which tar sees only the part of the archive that has been released to it."""

    def __init__(self, source: IO[bytes], tar_input: IO[bytes]) -> None:
        self._source = source
        self._tar_input = tar_input
        self._position = 0

    def release(self, offset: int) -> None:
        """Let tar read up to `offset`, in steps of one pipe buffer."""
        while offset - self._position >= _PIPE_BYTES and self._forward():
            pass

    def release_all(self) -> None:
        """Let tar read the rest of the archive."""
        while self._forward():
            pass

    def _forward(self) -> bool:
        """Move data from the decompressor to tar, and return whether more may follow."""
        try:
            size = os.splice(self._source.fileno(), self._tar_input.fileno(), _PIPE_BYTES)
        except BrokenPipeError:  # tar has read the end marker, or has failed; its exit status says which
            return False
        self._position += size
        return size > 0


@contextmanager
def start_extraction(archive: str, compression: str, options: Sequence[str]) -> Generator[Extraction]:
    """Start extracting into the current directory. Raise UserError on failure.

    On a normal exit, the rest of the archive is extracted. On an exception, tar is killed.
    """
    with (
        _decompress(archive, compression) as source,
        _run(("tar", *_READ_OPTIONS, "-x", *options), subprocess.PIPE) as tar,
    ):
        assert tar.stdin is not None
        _enlarge_pipe(tar.stdin)
        extraction = Extraction(source, tar.stdin)
        yield extraction
        extraction.release_all()


@contextmanager
def _decompress(archive: str, compression: str) -> Generator[IO[bytes]]:
    """Yield a pipe with the decompressed archive."""
    command = (*_find_compressor(compression), "-d")
    with open(archive, "rb") as file, _run(command, file, subprocess.PIPE) as decompressor:
        assert decompressor.stdout is not None
        _enlarge_pipe(decompressor.stdout)
        yield decompressor.stdout


def _enlarge_pipe(pipe: IO[bytes]) -> None:
    with suppress(PermissionError):  # the user's pipes have reached the system's limit, which only costs time
        fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)


@contextmanager
def _run(
    command: Sequence[str],
    stdin: IO[bytes] | int | None = None,
    stdout: int | None = None,
    environment: Mapping[str, str] | None = None,
) -> Generator["subprocess.Popen[bytes]"]:
    """Run a program until the block ends and the program exits. Kill it if the block fails."""
    with TemporaryFile() as errors:
        try:
            process = subprocess.Popen(command, stdin=stdin, stdout=stdout, stderr=errors, env=environment)
        except FileNotFoundError:
            raise UserError(f"{command[0]} is not installed") from None
        with process:
            try:
                yield process
            except BaseException:
                process.kill()
                raise
        if process.returncode not in (0, -signal.SIGPIPE):  # tar does not read what follows the end marker
            errors.seek(0)
            lines = errors.read().decode("utf-8", "replace").strip().splitlines()
            raise UserError(f"Tar failed with error: {lines[-1] if lines else f'exit code {process.returncode}'}")
