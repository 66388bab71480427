"""Prints logs by blocks of whole lines: of a gigabyte nobody waits for each line on its own."""

import json
import re
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from coterie.cli.render.log_text import TIMESTAMP_CHARS, readable, without_time
from coterie.cli.render.output import harmless, paint
from coterie.cli.render.terminal_text import one_line, padded

LINE_BYTES_MAX: Final = 256 * 1024
_TIME: Final = re.compile(r"\n(.{10}T.{12}Z).?")
_MARKED: Final = re.compile(r"(\n(?:.{10}T.{12}Z.)?)(##\[.*)")
Print = Callable[[str, str], None]
"""Prints (job or step, lines of its log)."""


def blocks_of(chunks: Iterable[bytes], offset: int = 0) -> Iterator[tuple[int, str]]:
    """The lines that each chunk of a log completes, with the offset after them; what is too long for a line is cut."""
    rest = b""
    for chunk in chunks:
        lines, newline, end = chunk.rpartition(b"\n")
        if newline:
            offset += len(rest) + len(lines) + 1
            yield offset, (rest + lines).decode(errors="replace")
            rest = end
        else:
            rest += end
        if len(rest) > LINE_BYTES_MAX:
            offset += len(rest)
            yield offset, rest.decode(errors="replace")
            rest = b""
    if rest:
        yield offset + len(rest), rest.decode(errors="replace")


def lines_of(chunks: Iterable[bytes]) -> Iterator[str]:
    """The lines that chunks of a log make."""
    return (line for _, block in blocks_of(chunks) for line in block.split("\n"))


def printer(run: str, as_json: bool, timestamps: bool, width: int) -> Print:
    """Prints lines of `run`; with a `width` each follows its name. Threads may share it."""
    one_at_a_time = threading.Lock()

    def show(job: str, lines: str) -> None:
        text = _as_json(run, job, lines) if as_json else _readable_block(lines, timestamps)
        if width and not as_json:
            text = text.replace("\n", f"\n{paint(padded(one_line(job), width) + ' |', 'dim')} ")
        if text:
            with one_at_a_time:
                print(text[1:], flush=True)

    return show


def _readable_block(lines: str, timestamps: bool) -> str:
    """The lines as people read them, each after a line feed; those that show nothing are left out."""
    text = f"\n{lines}"
    if "##[" in text:
        text = _MARKED.sub(_marked, text)
    time = f"\n{paint('@', 'dim')} ".replace("@", r"\1") if timestamps else "\n"
    return harmless(_TIME.sub(time, text))


def _marked(found: re.Match[str]) -> str:
    shown = readable(found[2])
    return "" if shown is None else found[1] + shown


def _as_json(run: str, job: str, lines: str) -> str:
    """An object for each line, after a line feed."""
    head = json.dumps({"schema": "coterie.log/1", "run": run, "job": job})[:-1]
    objects: list[str] = []
    for line in lines.split("\n"):
        bare = without_time(line)
        time = None if bare is line else line[: TIMESTAMP_CHARS - 1]
        objects.append(f'\n{head}, "time": {json.dumps(time)}, "line": {json.dumps(bare)}}}')
    return "".join(objects)
