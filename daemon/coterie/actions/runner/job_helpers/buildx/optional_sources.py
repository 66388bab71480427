"""Removes the wildcards of COPY and ADD that select no file. BuildKit skips them, and Podman can fail."""

import glob
import os
import re
from collections.abc import Iterator, Sequence
from fnmatch import fnmatchcase
from typing import Final

from coterie.actions.runner.job_helpers.buildx.instructions import Instruction

_NOT_PLAIN: Final = re.compile(rb"""["'$\\^!:<]|\*\*|\.\.""")
"""Quotes, variables, URLs, and the patterns that Python and Go read differently."""


def parse_ignore_rules(text: str) -> list[str]:
    return [line.strip() for line in text.splitlines() if line.strip() and not line.startswith("#")]


def remove_empty_sources(instructions: Sequence[Instruction], context: str, ignored: str) -> Iterator[Instruction]:
    """`ignored` is the text of the .dockerignore file."""
    rules = parse_ignore_rules(ignored)
    for instruction in instructions:
        *sources, dest = instruction.arguments.split() or [b""]
        reads_context = instruction.name in (b"COPY", b"ADD") and b"--from=" not in instruction.flags
        if not (reads_context and sources) or any(map(_NOT_PLAIN.search, sources)):
            yield instruction
        elif kept := [source for source in sources if not _is_empty(os.fsdecode(source), context, rules)]:
            yield instruction.rewrite(instruction.flags, b" ".join((*kept, dest)))


def _is_empty(source: str, context: str, rules: Sequence[str]) -> bool:
    if not re.search(r"[*?[]", source) or os.path.lexists(f"{context}/{source}"):
        return False
    paths = glob.iglob("/".join(_split(source)), root_dir=context, include_hidden=True)
    return all(is_ignored(path, os.path.isdir(f"{context}/{path}"), rules) for path in paths)


def is_ignored(path: str, is_directory: bool, rules: Sequence[str]) -> bool:
    """Return False when in doubt, which leaves the decision to Podman."""
    for rule in reversed(rules):
        is_exception, parts = rule.startswith("!"), _split(rule.removeprefix("!").strip())
        is_plain = not any(part != "**" and _NOT_PLAIN.search(os.fsencode(part)) for part in parts)
        if is_exception and (not is_plain or _matches(parts, _split(path), or_below=is_directory)):
            return False
        if is_plain and _matches(parts, _split(path), or_below=False):
            return True
    return False


def _matches(pattern: Sequence[str], path: Sequence[str], *, or_below: bool) -> bool:
    """Return whether a pattern matches a path or one of its parents."""
    if not pattern or not path:
        return not pattern or or_below
    if pattern[0] == "**":
        return _matches(pattern[1:], path, or_below=or_below) or _matches(pattern, path[1:], or_below=or_below)
    return fnmatchcase(path[0], pattern[0]) and _matches(pattern[1:], path[1:], or_below=or_below)


def _split(path: str) -> list[str]:
    return os.path.normpath(path).lstrip("/").split("/")
