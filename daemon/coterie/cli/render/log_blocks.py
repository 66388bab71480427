"""Print logs in blocks of whole lines, because line-by-line processing is too slow for gigabyte logs."""

import json
import re
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from coterie.cli.render.log_text import TIMESTAMP_CHARS, format_log_line, strip_timestamp
from coterie.cli.render.output import colorize, sanitize_output
from coterie.cli.render.terminal_text import flatten_line, pad_to_width
from coterie.formats.generated_steps import RUN_MODULE
from coterie.formats.log_lines import SETUP_GROUP

LINE_BYTES_MAX: Final = 256 * 1024
_TIME: Final = re.compile(r"\n(.{10}T.{12}Z).?")
_MARKER_LINE: Final = re.compile(r"(\n(?:.{10}T.{12}Z.)?)(##\[.*)")
_SETUP: Final = re.compile(
    rf"({re.escape(SETUP_GROUP)})(?:\n.{{{TIMESTAMP_CHARS}}}(?:Authority|Isolation|Network): .*)+"
)
_STAMP: Final = rf"\n.{{{TIMESTAMP_CHARS}}}"
_PLUMBING: Final = re.compile(
    rf"{_STAMP}{re.escape(RUN_MODULE)} .*{_STAMP}shell: .*(?:{_STAMP}(?:env:|  \w+: .*))*"
    rf"|{_STAMP}::(?:stop-commands::\*\*\*|\*\*\*::)$",
    re.MULTILINE,
)
"""The script and the variables of a step that Coterie generated, and the lines that pause workflow commands."""
LogPrinter = Callable[[str, str], object]
"""A callback that prints log lines: (job or step name, lines)."""


def split_blocks(chunks: Iterable[bytes], offset: int = 0) -> Iterator[tuple[int, str]]:
    """Yield (end offset, text) for the complete lines in each chunk. Overlong lines are split."""
    pending = b""
    for chunk in chunks:
        lines, newline, tail = chunk.rpartition(b"\n")
        if newline:
            offset += len(pending) + len(lines) + 1
            yield offset, (pending + lines).decode(errors="replace")
            pending = tail
        else:
            pending += tail
        if len(pending) > LINE_BYTES_MAX:
            offset += len(pending)
            yield offset, pending.decode(errors="replace")
            pending = b""
    if pending:
        yield offset + len(pending), pending.decode(errors="replace")


def split_lines(chunks: Iterable[bytes]) -> Iterator[str]:
    return (line for _, block in split_blocks(chunks) for line in block.split("\n"))


def make_log_printer(run: str, as_json: bool, timestamps: bool, width: int) -> LogPrinter:
    """Return a thread-safe printer for the logs of `run`. If `width` is nonzero, prefix each line with its job."""
    lock = threading.Lock()

    def show(job: str, lines: str) -> None:
        text = _format_json_lines(run, job, lines) if as_json else _format_block(lines, timestamps)
        if width and not as_json:
            text = text.replace("\n", f"\n{colorize(pad_to_width(flatten_line(job), width) + ' |', 'dim')} ")
        if text:
            with lock:
                print(text[1:], flush=True)

    return show


def _format_block(lines: str, timestamps: bool) -> str:
    """Format lines for display, each preceded by a newline. Lines with nothing to display are dropped."""
    text = f"\n{lines}"
    if sys.stdout.isatty() and not timestamps:
        text = _SETUP.sub(r"\1 (folded; -t shows it)", text)
        text = _PLUMBING.sub("", text)
    if "##[" in text:
        text = _MARKER_LINE.sub(_format_marker, text)
    time = f"\n{colorize('@', 'dim')} ".replace("@", r"\1") if timestamps else "\n"
    return sanitize_output(_TIME.sub(time, text))


def _format_marker(match: re.Match[str]) -> str:
    text = format_log_line(match[2])
    return "" if text is None else match[1] + text


def _format_json_lines(run: str, job: str, lines: str) -> str:
    """Format each line as a JSON object preceded by a newline."""
    head = json.dumps({"schema": "coterie.log/1", "run": run, "job": job})[:-1]
    objects: list[str] = []
    for line in lines.split("\n"):
        bare = strip_timestamp(line)
        time = None if bare is line else line[: TIMESTAMP_CHARS - 1]
        objects.append(f'\n{head}, "time": {json.dumps(time)}, "line": {json.dumps(bare)}}}')
    return "".join(objects)
