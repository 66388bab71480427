"""Format step output for display: log lines and Markdown summaries."""

import re
import sys
from collections.abc import Mapping, Sequence

from coterie.cli.render.output import colorize, print_raw, supports_color
from coterie.formats.lines import CONTROL_CHARACTERS
from coterie.formats.log_lines import END_GROUP as END_GROUP
from coterie.formats.log_lines import GROUP as GROUP
from coterie.formats.log_lines import TIMESTAMP_CHARS as TIMESTAMP_CHARS

MARKERS = {"##[error]": ("error: ", "red"), "##[warning]": ("warning: ", "yellow"), "##[notice]": ("notice: ", "cyan")}
DEBUG = "##[debug]"
_CONTROL = re.compile(CONTROL_CHARACTERS)


def format_log_line(line: str) -> str | None:
    """Strip a log line's timestamp and style its marker. Return None if there is nothing to display."""
    text = strip_timestamp(line)
    if not text.startswith("##["):
        return text
    if text.startswith(END_GROUP):
        return None
    if text.startswith(GROUP):
        return colorize(f"▸ {text.removeprefix(GROUP)}", "bold")
    if text.startswith(DEBUG):
        return colorize(text.removeprefix(DEBUG), "dim")
    for marker, (label, color) in MARKERS.items():
        if text.startswith(marker):
            return colorize(label + text.removeprefix(marker), color)
    return text


def strip_timestamp(line: str) -> str:
    stamped = len(line) >= TIMESTAMP_CHARS - 1 and line[10] == "T" and line[TIMESTAMP_CHARS - 2] == "Z"
    return line[TIMESTAMP_CHARS:] if stamped else line


def join_summaries(summaries: Mapping[str, Sequence[str]], named: bool) -> str:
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
    if not supports_color(sys.stdout):
        print_raw(text)
        return
    from rich.console import Console
    from rich.markdown import Markdown
    from rich.segment import Segment, Segments

    # The parsers decode `&#27;` and `%1B`, so it is not enough to remove control characters from the source.
    console = Console()
    segments = console.render(Markdown(convert_html_blocks(text)))
    console.print(Segments(Segment(_CONTROL.sub("", segment.text), segment.style) for segment in segments))


def convert_html_blocks(text: str) -> str:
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
