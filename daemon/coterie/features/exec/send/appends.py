"""Refuses a list that would add to a file in `--output`. Each item starts without it, so its rows would be lost.

As for missing files, only the arguments and the text of the command's script are read.
"""

import glob
import os
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from coterie.features.exec.options import Options
from coterie.source.mentions import FIELD, list_values, read_script
from coterie.source.relative_paths import is_within
from coterie_protocols.errors import UserError

_SHELL_WORD: Final = r"""\s*(?P<word>[^\s;&|<>()`]+)"""
_OPEN: Final = r"""\bopen\((?P<path>.+?),\s*(?:mode=)?["']"""
_APPEND: Final = re.compile(rf"(?:>>|\btee\s+-a\b){_SHELL_WORD}|{_OPEN}a")
_REPLACE: Final = re.compile(rf"(?<!>)>{_SHELL_WORD}|{_OPEN}w")
_STRING: Final = re.compile(r"""(["'])(.*?)\1""")
_DATABASE: Final = re.compile(r"\.(?:db|sqlite3?|duckdb)\b")


class _Target(NamedTuple):
    start: str
    """The part of the path that is known."""
    is_whole: bool

    @classmethod
    def parse(cls, path: str) -> "_Target":
        start, *fields = FIELD.split(path, maxsplit=1)
        return cls(start, is_whole=not fields)


def refuse_appends(options: Options, scripts: Iterable[str], item_count: int) -> None:
    """Raise UserError or OSError."""
    if not options.has_items or not options.outputs:
        return
    code = "\n".join((*options.arguments, *map(read_script, scripts)))
    outputs = list(map(os.path.abspath, options.outputs))
    targets = [target for target in _find_targets(code, options.arguments) if _is_in(target.start, outputs)]
    shared = [target.start for target in targets if target.is_whole and os.path.abspath(target.start) not in outputs]
    if shared and not options.batch_size and (item_count > 1 or options.done):
        raise UserError(
            f"the items append to {shared[0]}, but each starts with its own empty --output",
            "print the rows and redirect `coterie exec` with >>, or put {#} in the file's name",
        )
    if options.done or options.force or options.cron:
        return
    patterns = [glob.escape(start) + ending for start, _ in targets for ending in ("*", "*/**/*")]
    patterns += (f"{glob.escape(output)}/**/*{suffix}" for suffix in set(_DATABASE.findall(code)) for output in outputs)
    for pattern in patterns:
        for path in glob.iglob(pattern, recursive=True):
            if os.path.isfile(path) and _is_in(path, outputs):
                raise UserError(
                    f"the command may add to {os.path.relpath(path)}, but each item starts with an empty --output",
                    "to add to it, use --apply instead of --output; to replace it, add --force",
                )


def _is_in(path: str, outputs: Sequence[str]) -> bool:
    return is_within(os.path.abspath(path), outputs)


def _find_targets(code: str, arguments: Sequence[str]) -> Iterator[_Target]:
    """A file that the command also replaces keeps no earlier rows. A variable may hold any of the arguments."""
    replaced = {match["word"] or match["path"] for match in _REPLACE.finditer(code)}
    for match in _APPEND.finditer(code):
        text = match["word"] or match["path"]
        if text in replaced:
            continue
        unquoted = re.sub(r"""["']""", "", text)
        string = _STRING.search(text)
        if match["word"] and not re.fullmatch(r"\$\{?\d\}?", unquoted):
            yield _Target.parse(unquoted)
        elif match["path"] and string:
            is_computed = text.lstrip("fr") != string[0]
            yield _Target.parse(string[2] + "{}" * is_computed)
        else:
            yield from (_Target.parse(value) for argument in arguments for value in list_values(argument))
