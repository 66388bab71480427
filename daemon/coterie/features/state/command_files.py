"""Saves the standard output of `coterie exec --state`, with its other directories, as one tree."""

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from typing import Final

from coterie.features.state.blocks import Block
from coterie.features.state.contents import IsMapped
from coterie.features.state.database import StateDatabase
from coterie.features.state.snapshots import ENTRIES_MAX, STATE_BYTES_MAX, Snapshot, StateDirectory
from coterie.formats.humanize import format_binary_size
from coterie.formats.saved_output import PIPE, SEGMENT_BYTES_MAX, UNREAD, Marker, name_next_segment, select_segments
from coterie.system.directories import open_directory
from coterie.system.pipes import peek
from coterie_protocols.errors import BadMessage, UserError

FORMAT: Final = b"coterie/command-files/1"


class CommandFiles:
    """Implements `Tree`. The methods raise OSError.

    `stdout` has the layout of `formats/saved_output.py`. A `state` is restored last, because one of the `outputs` can
    contain it.
    """

    def __init__(
        self, stdout: StateDirectory, outputs: Sequence[StateDirectory], state: StateDirectory | None = None
    ) -> None:
        self._stdout = stdout
        self._outputs = outputs
        self._state = state
        self._pipe: int | None = None
        self._checked_segments = 0
        """How many of them need not be searched for secrets again."""

    def _open_stdout(self) -> AbstractContextManager[int]:
        return open_directory(self._stdout.top, self._stdout.names, creates=True)

    def open_pipe(self) -> None:
        """Create the pipe after the restore. It stays open here, so that its bytes outlast a killed launcher."""
        with self._open_stdout() as directory:
            os.mkfifo(PIPE, dir_fd=directory)
            self._pipe = os.open(PIPE, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW, dir_fd=directory)
        if not stat.S_ISFIFO(os.fstat(self._pipe).st_mode):
            raise FileExistsError(0, "a step has replaced the pipe")
        os.fchmod(self._pipe, 0o666)  # any user of the job can open /dev/stdout

    def close(self) -> None:
        if self._pipe is not None:
            os.close(self._pipe)

    def mark(self, marker: Marker) -> None:
        self._replace_file(marker, b"")

    def is_stopping(self) -> bool:
        return os.path.lexists(self._stdout.top.joinpath(*self._stdout.names, Marker.STOPPING))

    def _replace_file(self, name: str, content: bytes | None) -> None:
        with self._open_stdout() as directory:
            with suppress(FileNotFoundError):
                os.unlink(name, dir_fd=directory)
            if content is not None:
                with open(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644, dir_fd=directory), "wb") as file:
                    file.write(content)

    def take_snapshot(self, is_mapped: IsMapped, database: StateDatabase) -> Snapshot:
        assert self._pipe is not None, "saving starts after the pipe has been opened"
        self._replace_file(UNREAD, peek(self._pipe) or None)
        if self._stdout.secrets:
            self._refuse_secrets_in_stdout()
        parts = [replace(self._stdout, secrets=None).take_snapshot(lambda _: False, database)]
        for directory in self._outputs:
            if os.path.lexists(directory.top.joinpath(*directory.names)):
                parts.append(directory.take_snapshot(is_mapped, database))
            else:  # a build often removes its output directory before it writes it again
                parts.append(Snapshot(database.put(Block()).hex(), 0, 0))
        if self._state is not None:
            parts.append(self._state.take_snapshot(is_mapped, database))
        files = sum(part.files for part in parts[1:])
        size = sum(part.size for part in parts)
        if size > STATE_BYTES_MAX or files > ENTRIES_MAX:
            limits = f"{format_binary_size(STATE_BYTES_MAX)} or {ENTRIES_MAX:,} files"
            raise UserError(f"the state and the output exceed {limits}", "write large results to a volume")
        root = database.put(Block(FORMAT, tuple(bytes.fromhex(part.root) for part in parts)))
        return Snapshot(root.hex(), files, size)

    def _refuse_secrets_in_stdout(self) -> None:
        """Search the segments as one stream, because a secret can begin in one and end in the next."""
        with self._open_stdout() as directory:
            names = os.listdir(directory)
            segments = select_segments(names)
            unchecked = [*segments[self._checked_segments :], *[UNREAD] * (UNREAD in names)]
            self._stdout.refuse_secrets("the command's output", self._read_files(directory, unchecked))
        self._checked_segments = max(0, len(segments) - 2)  # the last still grows, and can have only a secret's middle

    def _read_files(self, directory: int, names: Sequence[str]) -> Iterator[bytes]:
        for name in names:
            self._stdout.checkpoint()
            with open(os.open(name, os.O_RDONLY | os.O_NONBLOCK | os.O_NOFOLLOW, dir_fd=directory), "rb") as file:
                yield file.read(2 * SEGMENT_BYTES_MAX) or b""  # the launcher's last write to it can exceed the limit

    def restore(self, snapshot: Snapshot, database: StateDatabase) -> None:
        root = database.get(bytes.fromhex(snapshot.root))
        directories = [self._stdout, *self._outputs]
        if self._state is not None:
            directories.append(self._state)
        if root.data != FORMAT or len(root.links) != len(directories):
            raise BadMessage("the command's output has an unknown format")
        for directory, link in zip(directories, root.links, strict=True):
            directory.create()
            directory.restore(replace(snapshot, root=link.hex()), database)
        with self._open_stdout() as stdout:
            names = os.listdir(stdout)
            if UNREAD in names:
                os.rename(UNREAD, name_next_segment(names), src_dir_fd=stdout, dst_dir_fd=stdout)
