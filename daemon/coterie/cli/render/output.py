"""Prints for all commands: data on stdout, talk on stderr, colour only if a terminal shows it."""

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
    "asks": ("?", "yellow"),
    "ready": ("○", "dim"),
    "pending": ("·", "dim"),
}


def colourful(stream: TextIO) -> bool:
    """May `stream` get colour? NO_COLOR and CLICOLOR=0 say no, CLICOLOR_FORCE yes, else a terminal does.

    Source: no-color.org, bixense.com/clicolors.
    """
    if os.environ.get("NO_COLOR"):
        return False
    if os.environ.get("CLICOLOR_FORCE", "0") != "0":
        return True
    return os.environ.get("CLICOLOR") != "0" and os.environ.get("TERM") != "dumb" and stream.isatty()


def paint(text: str, colour: str, stream: TextIO | None = None) -> str:
    """`text` in a colour of COLOURS, or as it is where colour is not wanted; without colours of its own."""
    bare = without_commands(text)
    return Painted(bare, COLOURS[colour]) if bare and colourful(stream or sys.stdout) else bare


def print_json(document: Mapping[str, object]) -> None:
    """Prints a JSON document on one line of stdout."""
    print(_json_for(sys.stdout, document), flush=True)


def _json_for(stream: TextIO, document: Mapping[str, object]) -> str:
    """The document; letters that `stream` may not have are escaped, so that programs read them all the same."""
    import json  # help is shown without

    return json.dumps(document, ensure_ascii=(stream.encoding or "utf-8").lower() != "utf-8")


def show(text: str) -> None:
    """Prints what programs and people wrote: its colours where they are wanted, and no other say over a terminal."""
    print(harmless(text), flush=True)


def give(text: str, end: str = "\n") -> None:
    """Prints a name or a file: whole where a program reads it, and as harmless text where a terminal shows it."""
    print(harmless(text) if sys.stdout.isatty() else text, end=end, flush=True)


def harmless(text: str) -> str:
    """The text without what would move the cursor, name the window, or reach for the clipboard."""
    return without_commands(text, colours=colourful(sys.stdout))


def say(text: str) -> None:
    """Talk, which never mixes with data."""
    print(without_commands(text, colours=colourful(sys.stderr)), file=sys.stderr, flush=True)


def print_error(error: UserError, as_json: bool) -> None:
    """The error on stderr: a line and a hint, or one JSON object."""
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
    """The places of a workflow's errors; the class that knows is not imported for commands that cannot meet it."""
    return [
        {"message": problem.message, "line": problem.position.line, "column": problem.position.column}
        for problem in getattr(error, "problems", ())
    ]


def status_sign(status: str) -> str:
    """A sign and the word: the meaning is never in the colour alone."""
    sign, colour = SIGNS.get(status, ("?", "dim"))
    return paint(f"{sign} {status}", colour)


def print_table(headings: Sequence[str], rows: Sequence[Sequence[str]], spare: Sequence[str] = ()) -> None:
    """Prints rows below their headings; a terminal that is too narrow shows them without the `spare` columns."""
    from coterie.cli.render.table_lines import table_lines  # help is shown without

    shown = [list(map(_cell, row)) for row in rows]
    dim = [paint(heading.upper(), "dim") for heading in headings]
    for line in table_lines([dim, *shown], _room(), [headings.index(name) for name in spare]):
        print(line)


def _cell(text: str) -> str:
    return Painted(one_line(text.bare), text.code) if isinstance(text, Painted) else one_line(text)


def folded(text: str, begins_at: int) -> str:
    """The text in lines that fit beside what stands left of it, or below where there is little room."""
    from coterie.cli.render import table_lines

    return table_lines.folded(text, begins_at, _room())


def _room() -> int | None:
    """The columns of the terminal; None where the output goes elsewhere, and stays whole."""
    if not sys.stdout.isatty():
        return None
    from shutil import get_terminal_size

    return get_terminal_size().columns


def print_fields(fields: Mapping[str, str]) -> None:
    """A heading and its value on each line; empty values are left out."""
    width = max(len(name) for name in fields)
    for name, value in fields.items():
        if value:
            show(f"  {paint(name.ljust(width), 'dim')}  {folded(value, width + 4)}")
