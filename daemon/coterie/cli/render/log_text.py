"""Format step output for display: log lines and Markdown summaries."""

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
    """Strip a log line's timestamp and style its marker. Return None if there is nothing to display."""
    text = without_time(line)
    if not text.startswith("##["):
        return text
    if text.startswith(END_GROUP):
        return None
    if text.startswith(GROUP):
        return paint(f"▸ {text.removeprefix(GROUP)}", "bold")
    if text.startswith(DEBUG):
        return paint(text.removeprefix(DEBUG), "dim")
    for marker, (label, color) in MARKERS.items():
        if text.startswith(marker):
            return paint(label + text.removeprefix(marker), color)
    return text


def without_time(line: str) -> str:
    stamped = len(line) >= TIMESTAMP_CHARS - 1 and line[10] == "T" and line[TIMESTAMP_CHARS - 2] == "Z"
    return line[TIMESTAMP_CHARS:] if stamped else line


def summaries_text(summaries: Mapping[str, Sequence[str]], named: bool) -> str:
    """Join the jobs' summaries as GitHub does, skipping blank ones. With `named`, add a heading per job."""
    parts: list[str] = []
    for job, job_summaries in summaries.items():
        sections = [text if text.endswith("\n") else f"{text}\n" for text in job_summaries if text.strip()]
        if sections and named:
            parts.append(f"# {job}\n")
        parts += sections
    return "\n".join(parts)


def print_markdown(text: str) -> None:
    """Render Markdown if stdout supports color, and otherwise print its source."""
    if not colourful(sys.stdout):
        give(text)
        return
    from rich.console import Console
    from rich.markdown import Markdown

    Console().print(Markdown(plain_markdown(text)))


def plain_markdown(text: str) -> str:
    """Convert HTML blocks, such as the tables of `core.summary`, to Markdown."""
    from markdown_it import MarkdownIt
    from markdownify import markdownify

    text = _CONTROL.sub("", text.replace("\r\n", "\n"))
    lines = text.split("\n")
    parts: list[str] = []
    position = 0
    for token in MarkdownIt().enable("table").parse(text):
        if token.type == "html_block" and token.map is not None:
            start, end = token.map
            parts += ("\n".join(lines[position:start]), markdownify(token.content, heading_style="ATX").strip("\n"), "")
            position = end
    return "\n".join((*parts, *lines[position:]))
