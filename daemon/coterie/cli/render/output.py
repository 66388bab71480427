"""Output helpers. Data goes to stdout and messages to stderr; color is used only where it is supported."""

import os
import re
import sys
from collections.abc import Mapping, Sequence
from typing import TextIO

from coterie.cli.render.status_line import STATUS_LINE
from coterie.cli.render.terminal_text import ColoredText, flatten_line, strip_control_sequences
from coterie.formats.lines import BIDI_CONTROLS
from coterie_protocols.errors import UserError

DEFAULT_WIDTH = 80
ANSI_CODES = {"bold": "1", "dim": "2", "red": "31", "green": "32", "yellow": "33", "blue": "34", "cyan": "36"}
STATUS_STYLES = {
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


def supports_color(stream: TextIO) -> bool:
    """Return whether to use color on `stream`.

    NO_COLOR and CLICOLOR=0 disable color, and CLICOLOR_FORCE enables it. Otherwise, only terminals get color. Sources:
    no-color.org, bixense.com/clicolors.
    """
    if os.environ.get("NO_COLOR"):
        return False
    if os.environ.get("CLICOLOR_FORCE", "0") != "0":
        return True
    return os.environ.get("CLICOLOR") != "0" and os.environ.get("TERM") != "dumb" and stream.isatty()


def colorize(text: str, color: str, stream: TextIO | None = None) -> str:
    """Strip escape sequences from `text` and, if the stream supports color, apply one of ANSI_CODES."""
    bare = strip_control_sequences(text)
    return ColoredText(bare, ANSI_CODES[color]) if bare and supports_color(stream or sys.stdout) else bare


def print_json(document: Mapping[str, object]) -> None:
    """Print a JSON document as one line on stdout."""
    print(encode_json(sys.stdout, document), flush=True)


def encode_json(stream: TextIO, value: object, *, is_compact: bool = False) -> str:
    """Encode a value, escaping what could control a terminal, and all non-ASCII characters unless `stream` is UTF-8."""
    import json  # Not needed for --help.

    is_ascii, separators = (stream.encoding or "utf-8").lower() != "utf-8", (",", ":") if is_compact else None
    text = json.dumps(value, ensure_ascii=is_ascii, separators=separators)
    return re.sub(rf"[\x7f-\x9f]|{BIDI_CONTROLS}", lambda match: f"\\u{ord(match[0]):04x}", text)


def print_text(text: str) -> None:
    """Print untrusted text to stdout, with all terminal control sequences removed except supported colors."""
    print(sanitize_output(text), flush=True)


def print_raw(text: str, end: str = "\n") -> None:
    """Print a name or file contents: unmodified to a pipe, and sanitized to a terminal."""
    print(sanitize_output(text) if sys.stdout.isatty() else text, end=end, flush=True)


def sanitize_output(text: str) -> str:
    """Remove sequences that could move the cursor, set the window title or access the clipboard."""
    return strip_control_sequences(text, keep_colors=supports_color(sys.stdout))


def print_message(text: str) -> None:
    """Print a message to stderr, so that it never mixes with data. In a terminal, wrap it."""
    text = strip_control_sequences(text, keep_colors=supports_color(sys.stderr))
    STATUS_LINE.clear()
    # Another thread's message could come between the text and a line end that is written separately.
    print(_wrap_message(text, sys.stderr) + "\n", end="", file=sys.stderr, flush=True)


def show_status(text: str) -> bool:
    """Show progress until the next message, and return whether stderr is a terminal, which that needs."""
    width = get_terminal_width(sys.stderr)
    if width is not None:
        STATUS_LINE.show(text, width)
    return width is not None


def print_for_scripts(value: str) -> None:
    """Print an ID or a name that only a script needs, unless stdout is a terminal."""
    if not sys.stdout.isatty():
        print(value, flush=True)


def print_success(text: str) -> None:
    """Say what a command has done."""
    print_message(f"{colorize('✓', 'green', sys.stderr)} {text}" if sys.stderr.isatty() else text)


def print_outcome(value: str, text: str) -> None:
    """Give a script the `value` that identifies a command's object, and tell a person what happened to it."""
    print_for_scripts(value)
    print_success(text)


def print_note(text: str) -> None:
    """Print a remark or a suggested command to stdout. In a terminal, wrap it."""
    print(_wrap_message(sanitize_output(text), sys.stdout), flush=True)


def _wrap_message(text: str, stream: TextIO) -> str:
    if (width := get_terminal_width(stream)) is None:
        return text
    from coterie.cli.render.table_lines import wrap_message  # Not needed for --help.

    return "\n".join(wrap_message(line, width) for line in text.split("\n"))


def print_error(error: UserError, as_json: bool) -> None:
    """Print an error to stderr, as a message and a hint or as one JSON object."""
    if as_json:
        document: dict[str, object] = {
            "code": error.code,
            "message": error.message,
            "hint": error.hint,
            "exit_code": error.exit_code,
        }
        problems = _list_problems(error)
        if problems:
            document["problems"] = problems
        print(encode_json(sys.stderr, {"schema": "coterie.error/1", "error": document}), file=sys.stderr)
        return
    for line in error.message.splitlines():
        print_message(f"{colorize('error:', 'red', sys.stderr)} {line}")
    if error.hint:
        print_message(f"{colorize('hint:', 'cyan', sys.stderr)} {error.hint}")


def _list_problems(error: UserError) -> list[dict[str, object]]:
    """Return the positions of a workflow's errors. Uses getattr to avoid importing the error class."""
    return [
        {"message": problem.message, "line": problem.position.line, "column": problem.position.column}
        for problem in getattr(error, "problems", ())
    ]


def format_status(status: str) -> str:
    """Format a status as a symbol and a label, so that its meaning never depends on color alone."""
    symbol, color = STATUS_STYLES.get(status, ("?", "dim"))
    return colorize(f"{symbol} {status}", color)


def print_table(headings: Sequence[str], rows: Sequence[Sequence[str]], spare: Sequence[str] = ()) -> None:
    """Print a table. The `spare` columns are dropped if the terminal is too narrow."""
    from coterie.cli.render.table_lines import layout_table  # Not needed for --help.

    shown = [list(map(_format_cell, row)) for row in rows]
    dim = [colorize(heading.upper(), "dim") for heading in headings]
    for line in layout_table([dim, *shown], get_terminal_width(), [headings.index(name) for name in spare]):
        print(line)


def _format_cell(text: str) -> str:
    return ColoredText(flatten_line(text.plain), text.code) if isinstance(text, ColoredText) else flatten_line(text)


def wrap_to_terminal(text: str, indent: int) -> str:
    """Wrap text that starts at column `indent`, or move it to the next line if too little width remains."""

    from coterie.cli.render.table_lines import wrap_column  # Not needed for --help.

    return wrap_column(text, indent, get_terminal_width())


def get_terminal_width(stream: TextIO | None = None) -> int | None:
    """Return the terminal width, or None if `stream` (by default stdout) is not a terminal and must not be wrapped."""
    stream = stream or sys.stdout
    if not stream.isatty():
        return None
    if os.environ.get("COLUMNS", "").isdecimal() and int(os.environ["COLUMNS"]):
        return int(os.environ["COLUMNS"])
    try:
        return os.get_terminal_size(stream.fileno()).columns or DEFAULT_WIDTH
    except OSError:  # a terminal that is not a device, such as an editor's console
        return DEFAULT_WIDTH


def print_fields(fields: Mapping[str, str]) -> None:
    """Print one name and value per line, skipping empty values."""
    width = max(len(name) for name in fields)
    for name, value in fields.items():
        if value:
            print_text(f"  {colorize(name.ljust(width), 'dim')}  {wrap_to_terminal(value, width + 4)}")
