"""Packs the standard input of `--stdin`, and notices input that is not sent."""

import os
import stat
import sys
from pathlib import Path
from typing import Final
from zipfile import ZipFile

from coterie.cli.render.output import print_message
from coterie.features.exec.invocation import STDIN_MEMBER
from coterie.features.exec.options import Options
from coterie.formats.humanize import format_binary_size
from coterie.system.pipes import count_unread
from coterie_protocols.errors import UserError

STDIN_BYTES_MAX: Final = 2 * 1024**3
_CHUNK_BYTES: Final = 1024**2


def pack_stdin(archive: ZipFile) -> None:
    """Read standard input to its end. Raise UserError or OSError."""
    if sys.__stdin__ is None:
        raise UserError("--stdin has nothing to send, because standard input is closed", "redirect it from a file")
    _require_size(_count_waiting())
    if os.isatty(0):
        print_message("reading standard input; end it with Ctrl-D")
    size = 0
    with archive.open(STDIN_MEMBER, "w", force_zip64=True) as member:
        while chunk := os.read(0, _CHUNK_BYTES):
            size += member.write(chunk)
            _require_size(size)


def _require_size(size: int) -> None:
    if size > STDIN_BYTES_MAX:
        problem = f"standard input has more than {format_binary_size(STDIN_BYTES_MAX)}"
        raise UserError(problem, "split it into files for --each-file, or use a volume")


def warn_about_unsent_input(options: Options) -> bool:
    """Return whether there is any. It stays unread, because it may belong to a loop around this command."""
    if options.stdin or not _count_waiting() or _is_list(options.each):
        return False
    remedy = "put it in a file" if options.has_items or options.cron else "add --stdin"
    print_message(f"warning: standard input is not sent to the command; {remedy}, or add </dev/null to silence this")
    return True


def _is_list(each: Path | None) -> bool:
    if each is None:
        return False
    return str(each) == "-" or (each.exists() and os.path.samestat(each.stat(), os.fstat(0)))


def _count_waiting() -> int:
    if sys.__stdin__ is None:  # it was closed, so descriptor 0 is now something else
        return 0
    status = os.fstat(0)
    if stat.S_ISREG(status.st_mode):
        return max(0, status.st_size - os.lseek(0, 0, os.SEEK_CUR))
    if stat.S_ISFIFO(status.st_mode) or stat.S_ISSOCK(status.st_mode):
        return count_unread(0)
    return 0
