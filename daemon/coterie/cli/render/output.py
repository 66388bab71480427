"""Output helpers. Data goes to stdout and messages to stderr; color is used only where it is supported."""

import os
import sys
from collections.abc import Mapping, Sequence
from typing import TextIO

from coterie.cli.render.terminal_text import Painted, one_line, without_commands
from coterie_protocols.errors import UserError

COLOURS = {"bold": "1", "dim": "2", "red": "31", "green": "32", "yellow": "33", "blue": "34", "cyan": "36"}
SIGNS = {
    "success": ("✓", "green"),
    "failure": ("✗", "red"),
    "cancelled": ("■", "yellow"),
    "skipped": ("–", "dim"),
    "running": ("●", "cyan"),
    "queued": ("○", "dim"),
    "waiting": ("·", "dim"),
    "completed": ("✓", "green"),
    "failed": ("✗", "red"),
    "paused": ("‖", "yellow"),
    "waiting for input": ("?", "yellow"),
    "waiting for approval": ("?", "yellow"),
    "ready": ("○", "dim"),
    "pending": ("·", "dim"),
}


def colourful(stream: TextIO) -> bool:
    """Return whether to use color on `stream`.

    NO_COLOR and CLICOLOR=0 disable color, and CLICOLOR_FORCE enables it. Otherwise, only terminals get color. Sources:
    no-color.org, bixense.com/clicolors.
    """
    if os.environ.get("NO_COLOR"):
        return False
    if os.environ.get("CLICOLOR_FORCE", "0") != "0":
        return True
    return os.environ.get("CLICOLOR") != "0" and os.environ.get("TERM") != "dumb" and stream.isatty()


def paint(text: str, color: str, stream: TextIO | None = None) -> str:
    """Strip escape sequences from `text` and, if the stream supports color, apply one of ANSI_CODES."""
    bare = without_commands(text)
    return Painted(bare, COLOURS[color]) if bare and colourful(stream or sys.stdout) else bare


def print_json(document: Mapping[str, object]) -> None:
    """Print a JSON document as one line on stdout."""
    print(_json_for(sys.stdout, document), flush=True)


def _json_for(stream: TextIO, document: Mapping[str, object]) -> str:
    """Encode a document, escaping non-ASCII characters unless `stream` is UTF-8."""
    import json  # Not needed for --help.

    return json.dumps(document, ensure_ascii=(stream.encoding or "utf-8").lower() != "utf-8")


def show(text: str) -> None:
    """Print untrusted text to stdout, with all terminal control sequences removed except supported colors."""
    print(harmless(text), flush=True)


def give(text: str, end: str = "\n") -> None:
    """Print a name or file contents: unmodified to a pipe, and sanitized to a terminal."""
    print(harmless(text) if sys.stdout.isatty() else text, end=end, flush=True)


def harmless(text: str) -> str:
    """Remove sequences that could move the cursor, set the window title or access the clipboard."""
    return without_commands(text, colours=colourful(sys.stdout))


def say(text: str) -> None:
    """Print a message to stderr, so that it never mixes with data."""
    print(without_commands(text, colours=colourful(sys.stderr)), file=sys.stderr, flush=True)


def print_error(error: UserError, as_json: bool) -> None:
    """Print an error to stderr, as a message and a hint or as one JSON object."""
    if as_json:
        document: dict[str, object] = {
            "code": error.code,
            "message": error.message,
            "hint": error.hint,
            "exit_code": error.exit_code,
        }
        problems = _problems(error)
        if problems:
            document["problems"] = problems
        print(_json_for(sys.stderr, {"schema": "coterie.error/1", "error": document}), file=sys.stderr)
        return
    for line in error.message.splitlines():
        say(f"{paint('error:', 'red', sys.stderr)} {line}")
    if error.hint:
        say(f"{paint('hint:', 'cyan', sys.stderr)} {error.hint}")


def _problems(error: UserError) -> list[dict[str, object]]:
    """Return the positions of a workflow's errors. Uses getattr to avoid importing the error class."""
    return [
        {"message": problem.message, "line": problem.position.line, "column": problem.position.column}
        for problem in getattr(error, "problems", ())
    ]


def status_sign(status: str) -> str:
    """Format a status as a symbol and a label, so that its meaning never depends on color alone."""
    symbol, color = SIGNS.get(status, ("?", "dim"))
    return paint(f"{symbol} {status}", color)


def print_table(headings: Sequence[str], rows: Sequence[Sequence[str]], spare: Sequence[str] = ()) -> None:
    """Print a table. The `spare` columns are dropped if the terminal is too narrow."""
    from coterie.cli.render.table_lines import table_lines  # Not needed for --help.

    shown = [list(map(_cell, row)) for row in rows]
    dim = [paint(heading.upper(), "dim") for heading in headings]
    for line in table_lines([dim, *shown], _room(), [headings.index(name) for name in spare]):
        print(line)


def _cell(text: str) -> str:
    return Painted(one_line(text.bare), text.code) if isinstance(text, Painted) else one_line(text)


def folded(text: str, indent: int) -> str:
    """Wrap text that starts at column `indent`, or move it to the next line if too little width remains."""
    from coterie.cli.render import table_lines

    return table_lines.folded(text, indent, _room())


def _room() -> int | None:
    """Return the terminal width, or None if stdout is not a terminal and must not be wrapped."""
    if not sys.stdout.isatty():
        return None
    from shutil import get_terminal_size

    return get_terminal_size().columns


def print_fields(fields: Mapping[str, str]) -> None:
    """Print one name and value per line, skipping empty values."""
    width = max(len(name) for name in fields)
    for name, value in fields.items():
        if value:
            show(f"  {paint(name.ljust(width), 'dim')}  {folded(value, width + 4)}")
