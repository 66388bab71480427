"""Glob patterns as GitHub's actions use them, in the `path` of artifacts and caches and in `hashFiles`.

Each line is one pattern. `#` starts a comment, `!` excludes what earlier lines included, `~` is HOME, and relative
patterns start in the workspace. `*`, `?` and `[…]` match within one path segment, `**` spans directories, and dotfiles
match. Braces and extended globs are not supported.

Source: actions/toolkit, packages/glob; minimatch, with the options used there.
"""

import os
import re
import stat
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from coterie.runner.files.name_patterns import joined, literal_name, name_expression

GLOBSTAR: Final = "**"
_SEVERAL_FOLDERS: Final = "(?:[^/]+/)"


class BadFilePattern(ValueError):
    """A pattern is invalid. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class FoundFile:
    """A matching file or directory. `path` is absolute, and symlinks in it are not resolved."""

    path: str
    is_folder: bool


@dataclass(frozen=True, slots=True)
class _Pattern:
    """An absolute pattern. Its regular expressions expect a slash after each path segment."""

    segments: tuple[str, ...]
    negated: bool
    folders_only: bool
    whole: re.Pattern[str]
    parts: tuple[re.Pattern[str] | None, ...]
    search_path: str

    def may_hold(self, names: Sequence[str]) -> bool:
        """Return whether this path or one of its descendants can match."""
        for position, name in enumerate(names):
            if position == len(self.parts):
                return False
            part = self.parts[position]
            if part is None:
                return True
            if not part.fullmatch(name + "/"):
                return False
        return True


class FilePatterns:
    """The patterns in `text`, one per line. `directory` and `home` must be absolute. Raises BadFilePattern."""

    def __init__(self, text: str, directory: str, home: str, descendants: bool = True) -> None:
        lines = [line.strip() for line in text.split("\n")]
        explicit = [_read(line, directory, home) for line in lines if line and not line.startswith("#")]
        self.search_paths = _search_paths(explicit)
        """The literal prefixes of the patterns, except those nested in another prefix."""
        self._patterns: list[_Pattern] = []
        for pattern in explicit:
            self._patterns.append(pattern)
            if descendants and (pattern.folders_only or pattern.segments[-1:] != (GLOBSTAR,)):
                self._patterns.append(_below(pattern))

    def find(self, *, follow: bool = True, hidden: bool = True, within: str | None = None) -> Iterator[FoundFile]:
        """Yield the matching files depth first, visiting the entries of a directory in byte order.

        With `follow`, symlinks are followed, broken ones are skipped, and a cycle is traversed once. With `within`,
        nothing outside that directory is visited. Raise OSError if a path cannot be read.
        """
        stack = [(path, tuple[str, ...]()) for path in reversed(self.search_paths) if os.path.lexists(path)]
        while stack:
            path, ancestors = stack.pop()
            if within is not None and not _related(path, within):
                continue
            names = [name for name in path.split("/") if name]
            matches_file, matches_directory = self._matches("".join(f"{name}/" for name in names))
            descend = any(not pattern.negated and pattern.may_hold(names) for pattern in self._patterns)
            status = _status(path, follow) if matches_file or matches_directory or descend else None
            if status is None or (not hidden and names and names[-1].startswith(".")):
                continue
            if not stat.S_ISDIR(status.st_mode):
                if matches_file:
                    yield FoundFile(path, False)
                continue
            if follow:
                real = os.path.realpath(path)
                if real in ancestors:
                    continue
                ancestors = (*ancestors, real)
            if matches_directory:
                yield FoundFile(path, True)
            if descend:
                children = sorted(os.listdir(path), key=os.fsencode, reverse=True)
                stack += [(os.path.join(path, name), ancestors) for name in children]

    def matches(self, path: str) -> bool:
        """Return whether an absolute path matches, as either a file or a directory."""
        return any(self._matches("".join(f"{name}/" for name in path.split("/") if name)))

    def _matches(self, path: str) -> tuple[bool, bool]:
        """Return whether the path matches as a file and as a directory. The last matching pattern wins."""
        matches_file = matches_directory = False
        for pattern in self._patterns:
            if pattern.whole.fullmatch(path):
                matches_directory = not pattern.negated
                matches_file = matches_file if pattern.folders_only else not pattern.negated
        return matches_file, matches_directory


def _related(path: str, within: str) -> bool:
    return f"{path}/".startswith(f"{within}/") or f"{within}/".startswith(f"{path.rstrip('/')}/")


def _status(path: str, follow: bool) -> os.stat_result | None:
    if not follow:
        return os.lstat(path)
    try:
        return os.stat(path)
    except FileNotFoundError:
        return None


def _read(line: str, directory: str, home: str) -> _Pattern:
    negated = False
    body = line
    while body.startswith("!"):
        negated = not negated
        body = body[1:].strip()
    if not body:
        raise BadFilePattern(f"Invalid pattern '{line}'. The pattern is empty.")
    segments = [name for name in body.split("/") if name]
    literals = [literal_name(name) for name in segments]
    if ".." in literals or "." in literals[0 if body.startswith("/") else 1 :]:
        raise BadFilePattern(f"Invalid pattern '{body}'. Relative pathing '.' and '..' is not allowed.")
    if body.startswith("/"):
        root: list[str] = []
    elif segments[0] == "~":
        root, segments = _escaped(home), segments[1:]
    else:
        root, segments = _escaped(directory), segments[1:] if segments[0] == "." else segments
    return _pattern((*root, *segments), negated, body.endswith("/"))


def _escaped(directory: str) -> list[str]:
    return [re.sub(r"([\\*?\[])", r"\\\1", name) for name in directory.split("/") if name]


def _pattern(segments: tuple[str, ...], negated: bool, directories_only: bool) -> _Pattern:
    parts = tuple(None if segment == GLOBSTAR else name_expression(segment) for segment in segments)
    fixed: list[str] = []
    for segment in segments:
        literal = literal_name(segment)
        if not literal:
            break
        fixed.append(literal)
    return _Pattern(
        segments=segments,
        negated=negated,
        folders_only=directories_only,
        whole=re.compile(_whole(parts), re.DOTALL),
        parts=tuple(None if part is None else re.compile(part, re.DOTALL) for part in parts),
        search_path="/" + "/".join(fixed),
    )


def _whole(parts: Sequence[str | None], below: bool = False) -> str:
    """Return the regular expression for a whole path. A part that is None matches any number of directories.

    With `descendants`, the expression matches the descendants of the path instead.
    """
    groups = [""]
    for part in parts:
        if part is None:
            groups.append("")
        else:
            groups[-1] += part
    return joined([*groups, _SEVERAL_FOLDERS] if below else groups, _SEVERAL_FOLDERS)


def _below(pattern: _Pattern) -> _Pattern:
    """Return a pattern that matches all descendants of the directories that `pattern` matches."""
    return _Pattern(
        segments=(*pattern.segments, GLOBSTAR),
        negated=pattern.negated,
        folders_only=False,
        whole=re.compile(_whole([part and part.pattern for part in pattern.parts], below=True), re.DOTALL),
        parts=(*pattern.parts, None),
        search_path=pattern.search_path,
    )


def _search_paths(patterns: Sequence[_Pattern]) -> tuple[str, ...]:
    paths = dict.fromkeys(pattern.search_path for pattern in patterns if not pattern.negated)
    return tuple(path for path in paths if not any(_is_above(other, path) for other in paths))


def _is_above(other: str, path: str) -> bool:
    return other != path and path.startswith(f"{other.rstrip('/')}/")
