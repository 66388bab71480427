"""Matches the names of a tree against patterns in the syntax of gitignore(5)."""

import os
import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self


class Pattern(NamedTuple):
    regex: re.Pattern[str]
    """It matches the whole name of an entry, and not the names below it."""
    is_anchored: bool
    """If not, the regex applies to the last part of a name."""
    is_negated: bool
    is_for_directories: bool


def parse_pattern(line: str) -> Pattern | None:
    """Return None for a comment or a blank line. Raise ValueError."""
    from pathspec.patterns.gitignore.basic import GitIgnoreBasicPattern  # slow to import

    text = line if line.endswith("\\ ") else line.rstrip(" ")
    body = text.removeprefix("!").removesuffix("/")
    if not body or line.startswith("#"):
        return None
    is_anchored = "/" in body
    # For a final `**`, the regex would match only a name's beginning. `re` warns of the `[[]` of `glob.escape`.
    body = f"/{body.removeprefix('/')}".replace("[[]", r"\[")
    body = re.sub(r"(/\*\*)+/\*$|(/\*\*)+$", "/**/?*", body) if is_anchored else re.sub(r"\*+", "*", body)
    regex, _ = GitIgnoreBasicPattern.pattern_to_regex(body)
    try:
        return Pattern(re.compile(regex or "", re.DOTALL), is_anchored, text.startswith("!"), text.endswith("/"))
    except re.error as error:
        raise ValueError(error.msg) from None


def escape_pattern(name: str) -> str:
    return re.sub(r"[][*?\\!# ]", r"\\\g<0>", name)


class Patterns:
    """The patterns of one directory. Names are relative to it."""

    def __init__(self, patterns: Iterable[Pattern]) -> None:
        self._last_first = list(patterns)[::-1]
        self._directories = {"": False}

    @classmethod
    def parse(cls, lines: Iterable[str]) -> Self:
        """Like Git, pass over invalid patterns."""
        patterns: list[Pattern | None] = []
        for line in lines:
            with suppress(ValueError):
                patterns.append(parse_pattern(line))
        return cls(filter(None, patterns))

    def __bool__(self) -> bool:
        return bool(self._last_first)

    def decide(self, name: str, *, is_directory: bool) -> bool | None:
        """Return what the last pattern that matches says about this entry, whatever holds for its parents."""
        last_part = name.rpartition("/")[2]
        for regex, is_anchored, is_negated, is_for_directories in self._last_first:
            if (is_directory or not is_for_directories) and regex.fullmatch(name if is_anchored else last_part):
                return not is_negated
        return None

    def matches(self, name: str, *, is_directory: bool = False) -> bool:
        """A directory matches everything in it, and no negated pattern takes an entry out of it."""
        parent = name.rpartition("/")[0]
        if parent not in self._directories:
            self._directories[parent] = self.matches(parent, is_directory=True)
        return self._directories[parent] or bool(self.decide(name, is_directory=is_directory))


class IgnoreFiles:
    """The `.gitignore` files of a tree that is not a Git repository. `counts` selects them by name."""

    def __init__(self, root: Path, counts: Callable[[str], bool] = lambda _: True) -> None:
        self._root = root
        self._counts = counts
        self._rules: dict[str, list[tuple[str, Patterns]]] = {}

    def ignores(self, name: str, *, is_directory: bool) -> bool:
        """The nearest file with a matching pattern decides. The caller must not look into ignored directories."""
        for directory, patterns in self._list_rules(name.rpartition("/")[0]):
            verdict = patterns.decide(name[len(directory) :].removeprefix("/"), is_directory=is_directory)
            if verdict is not None:
                return verdict
        return False

    def _list_rules(self, directory: str) -> list[tuple[str, Patterns]]:
        """Return this directory and its parents with their patterns, nearest first. Those without any are omitted."""
        if directory not in self._rules:
            outer = self._list_rules(directory.rpartition("/")[0]) if directory else []
            own = self._read(os.path.join(directory, ".gitignore"))
            self._rules[directory] = [(directory, own), *outer] if own else outer
        return self._rules[directory]

    def _read(self, name: str) -> Patterns:
        """Like Git, pass over a file that cannot be read."""
        path = self._root / name
        if not self._counts(name) or not os.path.isfile(path) or not os.access(path, os.R_OK):
            return Patterns(())
        lines = os.fsdecode(path.read_bytes()).removeprefix("\ufeff").split("\n")
        return Patterns.parse(line.removesuffix("\r") for line in lines)
