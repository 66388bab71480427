"""Helpers for the generators of docs/reference/."""

import re
import textwrap
from collections.abc import Iterable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
REFERENCE = ROOT / "docs/reference"
LINE_CHARS_MAX = 120


def format_page(title: str, source: str, blocks: Iterable[str]) -> str:
    note = f"<!-- Do not edit: `make generate` writes this page from {source}. -->"
    return "\n\n".join([f"# {title}", note, *filter(None, blocks)]) + "\n"


def escape(text: str) -> str:
    """Return plain text as one line of Markdown. Code spans are kept."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    parts[::2] = [re.sub(r"[\\*\[]|\b_", r"\\\g<0>", part).replace("<", "&lt;") for part in parts[::2]]
    return "".join(parts)


def wrap(text: str, bullet: str = "") -> str:
    """Wrap a paragraph or a list item. Lines never start with a word that Markdown could take for a marker."""
    joined = re.sub(r" (?=[-+#>]|\d+[.)] )", "\0", text)
    indents = {"initial_indent": bullet, "subsequent_indent": " " * len(bullet)}
    lines = textwrap.fill(joined, LINE_CHARS_MAX, break_long_words=False, break_on_hyphens=False, **indents)
    return lines.replace("\0", " ")


def format_code(text: str, language: str = "text") -> str:
    return f"```{language}\n{textwrap.dedent(text).strip()}\n```"


def format_table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [headings, ["---"] * len(headings), *rows])
