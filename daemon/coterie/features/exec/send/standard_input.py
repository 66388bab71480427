"""Uploads the standard input of `--stdin`, and notices input that is not sent."""

import os
import stat
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.cli.render.output import print_message
from coterie.client.calls.client import Client
from coterie.features.exec.artifact_parts import create_in_parts, require_room
from coterie.features.exec.invocation import STDIN_ARTIFACT, STDIN_MEMBER
from coterie.features.exec.options import Options
from coterie.formats.file_archive import CHUNK_BYTES
from coterie.system.pipes import count_unread
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.documents import ExecLimitsDocument


def upload_stdin(client: Client, scratch: Path) -> dict[str, str]:
    """Read standard input to its end, and return the CID of each artifact. Raise UserError or OSError."""
    if sys.__stdin__ is None:
        raise UserError("--stdin has nothing to send, because standard input is closed", "redirect it from a file")
    limits: ExecLimitsDocument = client.get("/v1/exec/limits")
    artifacts: dict[str, str] = {}
    # The input can take hours, so all of it is read first: the daemon does not keep blobs that no run has.
    for name, path in _pack_stdin(limits["blob_bytes_max"], scratch).items():
        artifacts[name] = client.put_blob(path, "/v1/exec/inputs")["cid"]
        path.unlink()
    return artifacts


def _pack_stdin(part_bytes: int, scratch: Path) -> dict[str, Path]:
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
        while chunk := os.read(0, CHUNK_BYTES):
            member.write(chunk)
    return parts


def warn_about_unsent_input(options: Options) -> bool:
    """Return whether there is any. It stays unread, because it may belong to a loop around this command."""
    lists = filter(None, (*options.each, options.each_row, options.each_chunk))
    if options.stdin or not _count_waiting() or any(map(_is_stdin, lists)):
        return False
    remedy = "put it in a file" if options.has_items or options.cron else "add --stdin"
    print_message(f"warning: standard input is not sent to the command; {remedy}, or add </dev/null to silence this")
    return True


def _is_stdin(path: Path) -> bool:
    return str(path) == "-" or (path.exists() and os.path.samestat(path.stat(), os.fstat(0)))


def _count_waiting() -> int:
    if sys.__stdin__ is None:  # it was closed, so descriptor 0 is now something else
        return 0
    status = os.fstat(0)
    if stat.S_ISREG(status.st_mode):
        return max(0, status.st_size - os.lseek(0, 0, os.SEEK_CUR))
    if stat.S_ISFIFO(status.st_mode) or stat.S_ISSOCK(status.st_mode):
        return count_unread(0)
    return 0
