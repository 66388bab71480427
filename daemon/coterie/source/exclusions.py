"""Translates the values of `--exclude`, which are relative to the current directory, to patterns for a tree's names."""

import glob
import os
from collections.abc import Iterator
from pathlib import Path

from coterie.source.patterns import Pattern, escape_pattern, parse_pattern
from coterie_protocols.errors import UserError


def parse_exclusion(text: str, root: Path) -> list[Pattern]:
    """Raise UserError."""
    sign = "!" if text.startswith("!") and not os.path.lexists(text) else ""
    try:
        patterns = [parse_pattern(sign + line) for line in _list_lines(text.removeprefix(sign), root)]
    except ValueError:
        raise UserError(f"cannot exclude {text!r}, which is not a valid pattern", "write it as in .gitignore") from None
    return list(filter(None, patterns))


def _list_lines(text: str, root: Path) -> Iterator[str]:
    """A path that exists is excluded even if it has wildcards, as `pages/[id]` has."""
    body = text.rstrip("/")
    if not body:
        return
    if os.path.lexists(body) and escape_pattern(body) != body:
        yield f"/{escape_pattern(os.path.relpath(body, root))}"
    if body.startswith("**/") or ("/" not in body and body not in (".", "..")):
        yield f"\\{text}" if text.startswith(("#", "!")) else text
        return
    if body.startswith("/") and not _is_absolute(body):
        yield _anchor(f".{text}", root)
    yield _anchor(text, root)


def _is_absolute(text: str) -> bool:
    """In .gitignore, a leading slash means the current directory. Refuse a pattern that could mean either."""
    if not any(glob.iglob(text, include_hidden=True)):
        return False
    if any(glob.iglob(f".{text}", include_hidden=True)):
        raise UserError(f"cannot tell which {text} to exclude", f"write .{text}, or {os.path.relpath(text)}")
    return True


def _anchor(text: str, root: Path) -> str:
    if text.startswith("/"):
        name = os.path.relpath(text, root)
    else:
        name = os.path.relpath(f"{escape_pattern(os.getcwd())}/{text}", escape_pattern(str(root)))
    if name == ".":
        return "/*"
    return f"/{name}/" if text.endswith("/") else f"/{name}"
