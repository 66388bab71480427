"""Uploads the standard input of `--stdin`, and notices input that is not sent."""

import os
import select
import stat
import sys
from collections import deque
from collections.abc import Iterator
from pathlib import Path
from typing import IO, TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.features.exec.artifact_parts import create_in_parts, require_room
from coterie.features.exec.invocation import STDIN_ARTIFACT, STDIN_MEMBER
from coterie.features.exec.options import Options
from coterie.features.exec.send.uploads import Uploads
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.system.pipes import count_unread
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.send.secrets import SecretChecks


def upload_stdin(uploads: Uploads, checks: "SecretChecks | None") -> None:
    """Read standard input to its end, and send it as artifacts. Raise UserError or OSError."""
    if sys.__stdin__ is None:
        raise UserError("--stdin has nothing to send, because standard input is closed", "redirect it from a file")
    # The input can take hours, so all of it is read first: the daemon does not keep blobs that no run has.
    for name, path in _pack_stdin(uploads.blob_bytes_max, uploads.scratch, checks).items():
        uploads.add_artifact(name, path)
        path.unlink()


def _pack_stdin(part_bytes: int, scratch: Path, checks: "SecretChecks | None") -> dict[str, Path]:
    subject = "standard input"
    require_room(subject, _count_waiting(), part_bytes)
    if os.isatty(0):
        print_message("reading standard input; end it with Ctrl-D")
    parts: dict[str, Path] = {}
    with (
        create_in_parts(
            STDIN_ARTIFACT, subject, part_bytes, lambda: scratch / f"stdin-{len(parts)}", parts.__setitem__
        ) as archive,
        archive.open(STDIN_MEMBER, "w", force_zip64=True) as member,
    ):
        copied = _copy_stdin(member)
        if checks:
            checks.refuse_in_stream(subject, copied)
        deque(copied, maxlen=0)  # the check reads nothing if no secret is long enough
    return parts


def _copy_stdin(copy: IO[bytes]) -> Iterator[bytes]:
    while chunk := os.read(0, CHUNK_BYTES):
        copy.write(chunk)
        yield chunk


def has_unsent_input(options: Options) -> bool:
    """Return whether one command would miss input by reading. It stays unread, because it may belong to a loop."""
    if options.stdin or options.has_items or options.cron or sys.__stdin__ is None:
        return False
    mode = os.fstat(0).st_mode
    if _count_waiting():
        return True
    if not stat.S_ISFIFO(mode) and not stat.S_ISSOCK(mode):
        return False
    is_ready = bool(select.select([0], [], [], 0)[0])  # without data, that is its end
    return not is_ready or _count_waiting() > 0


def _count_waiting() -> int:
    if sys.__stdin__ is None:  # it was closed, so descriptor 0 is now something else
        return 0
    status = os.fstat(0)
    if stat.S_ISREG(status.st_mode):
        return max(0, status.st_size - os.lseek(0, 0, os.SEEK_CUR))
    if stat.S_ISFIFO(status.st_mode) or stat.S_ISSOCK(status.st_mode):
        return count_unread(0)
    return 0
