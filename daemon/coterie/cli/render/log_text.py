"""Turns what steps print and write into what people read: a line of a log, and the markdown of summaries."""

import re
import sys
from collections.abc import Mapping, Sequence

from coterie.cli.render.output import colourful, give, paint
from coterie.formats.log_lines import END_GROUP as END_GROUP
from coterie.formats.log_lines import GROUP as GROUP
from coterie.formats.log_lines import TIMESTAMP_CHARS as TIMESTAMP_CHARS

MARKERS = {"##[error]": ("error: ", "red"), "##[warning]": ("warning: ", "yellow"), "##[notice]": ("notice: ", "cyan")}
DEBUG = "##[debug]"
_CONTROL = re.compile("[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def readable(line: str) -> str | None:
    """The text of a log line without its time, marked by what it is; None where it shows nothing."""
    text = without_time(line)
    if not text.startswith("##["):
        return text
    if text.startswith(END_GROUP):
        return None
    if text.startswith(GROUP):
        return paint(f"▸ {text.removeprefix(GROUP)}", "bold")
    if text.startswith(DEBUG):
        return paint(text.removeprefix(DEBUG), "dim")
    for marker, (word, colour) in MARKERS.items():
        if text.startswith(marker):
            return paint(word + text.removeprefix(marker), colour)
    return text


def without_time(line: str) -> str:
    """A line of a log less its time."""
    stamped = len(line) >= TIMESTAMP_CHARS - 1 and line[10] == "T" and line[TIMESTAMP_CHARS - 2] == "Z"
    return line[TIMESTAMP_CHARS:] if stamped else line


def summaries_text(summaries: Mapping[str, Sequence[str]], named: bool) -> str:
    """The summaries of each job, `named` under its name, as GitHub shows them; those of blanks are left out."""
    parts: list[str] = []
    for job, texts in summaries.items():
        told = [text if text.endswith("\n") else f"{text}\n" for text in texts if text.strip()]
        if told and named:
            parts.append(f"# {job}\n")
        parts += told
    return "\n".join(parts)


def print_markdown(text: str) -> None:
    """The text, as the place where it goes can show it."""
    if not colourful(sys.stdout):
        give(text)
        return
    from rich.console import Console
    from rich.markdown import Markdown

    Console().print(Markdown(plain_markdown(text)))


def plain_markdown(text: str) -> str:
    """The text with its blocks of HTML, such as the tables of `core.summary`, as markdown."""
    from markdown_it import MarkdownIt
    from markdownify import markdownify

    text = _CONTROL.sub("", text.replace("\r\n", "\n"))
    lines = text.split("\n")
    parts: list[str] = []
    at = 0
    for token in MarkdownIt().enable("table").parse(text):
        if token.type == "html_block" and token.map is not None:
            start, end = token.map
            parts += ("\n".join(lines[at:start]), markdownify(token.content, heading_style="ATX").strip("\n"), "")
            at = end
    return "\n".join((*parts, *lines[at:]))
