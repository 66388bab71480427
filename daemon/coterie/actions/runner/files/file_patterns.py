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
from typing import Final, NamedTuple

from coterie.actions.runner.files.name_patterns import join_with_wildcard, parse_literal_segment, translate_segment

GLOBSTAR: Final = "**"
_ANY_DIRECTORY: Final = "(?:[^/]+/)"


class BadFilePattern(ValueError):
    """A pattern is invalid. The message gives the reason."""


class MatchedFile(NamedTuple):
    """A matching file or directory. `path` is absolute, and symlinks in it are not resolved."""

    path: str
    is_directory: bool


class _Pattern(NamedTuple):
    """An absolute pattern. Its regular expressions expect a slash after each path segment."""

    segments: tuple[str, ...]
    negated: bool
    directories_only: bool
    path_regex: re.Pattern[str]
    parts: tuple[re.Pattern[str] | None, ...]
    search_path: str

    def may_match_under(self, names: Sequence[str]) -> bool:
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
        explicit = [_parse_pattern(line, directory, home) for line in lines if line and not line.startswith("#")]
        self.search_paths = _find_search_paths(explicit)
        """The literal prefixes of the patterns, except those nested in another prefix."""
        self._patterns: list[_Pattern] = []
        for pattern in explicit:
            self._patterns.append(pattern)
            if descendants and (pattern.directories_only or pattern.segments[-1:] != (GLOBSTAR,)):
                self._patterns.append(_build_descendant_pattern(pattern))

    def find(self, *, follow: bool = True, hidden: bool = True, within: str | None = None) -> Iterator[MatchedFile]:
        """Yield the matching files depth first, visiting the entries of a directory in byte order.

        With `follow`, symlinks are followed, broken ones are skipped, and a cycle is traversed once. With `within`,
        nothing outside that directory is visited. Raise OSError if a path cannot be read.
        """
        stack = [(path, tuple[str, ...]()) for path in reversed(self.search_paths) if _may_exist(path)]
        while stack:
            path, ancestors = stack.pop()
            if within is not None and not _is_related(path, within):
                continue
            names = [name for name in path.split("/") if name]
            matches_file, matches_directory = self._match_kinds("".join(f"{name}/" for name in names))
            descend = any(not pattern.negated and pattern.may_match_under(names) for pattern in self._patterns)
            status = _stat(path, follow) if matches_file or matches_directory or descend else None
            if status is None or (not hidden and names and names[-1].startswith(".")):
                continue
            if not stat.S_ISDIR(status.st_mode):
                if matches_file:
                    yield MatchedFile(path, False)
                continue
            if follow:
                real = os.path.realpath(path)
                if real in ancestors:
                    continue
                ancestors = (*ancestors, real)
            if matches_directory:
                yield MatchedFile(path, True)
            if descend:
                children = sorted(os.listdir(path), key=os.fsencode, reverse=True)
                stack += [(os.path.join(path, name), ancestors) for name in children]

    def matches(self, path: str) -> bool:
        """Return whether an absolute path matches, as either a file or a directory."""
        return any(self._match_kinds("".join(f"{name}/" for name in path.split("/") if name)))

    def _match_kinds(self, path: str) -> tuple[bool, bool]:
        """Return whether the path matches as a file and as a directory. The last matching pattern wins."""
        matches_file = matches_directory = False
        for pattern in self._patterns:
            if pattern.path_regex.fullmatch(path):
                matches_directory = not pattern.negated
                matches_file = matches_file if pattern.directories_only else not pattern.negated
        return matches_file, matches_directory


def _is_related(path: str, within: str) -> bool:
    return f"{path}/".startswith(f"{within}/") or f"{within}/".startswith(f"{path.rstrip('/')}/")


def _may_exist(path: str) -> bool:
    """Like `os.path.lexists`, but true if access is denied, so that the search reports the error as on GitHub."""
    try:
        os.lstat(path)
    except (OSError, ValueError) as error:
        return isinstance(error, PermissionError)
    return True


def _stat(path: str, follow: bool) -> os.stat_result | None:
    if not follow:
        return os.lstat(path)
    try:
        return os.stat(path)
    except FileNotFoundError:
        return None


def _parse_pattern(line: str, directory: str, home: str) -> _Pattern:
    negated = False
    body = line
    while body.startswith("!"):
        negated = not negated
        body = body[1:].strip()
    if not body:
        raise BadFilePattern(f"Invalid pattern '{line}'. The pattern is empty.")
    segments = [name for name in body.split("/") if name]
    literals = [parse_literal_segment(name) for name in segments]
    if ".." in literals or "." in literals[0 if body.startswith("/") else 1 :]:
        raise BadFilePattern(f"Invalid pattern '{body}'. Relative pathing '.' and '..' is not allowed.")
    if body.startswith("/"):
        root: list[str] = []
    elif segments[0] == "~":
        root, segments = _escape_segments(home), segments[1:]
    else:
        root, segments = _escape_segments(directory), segments[1:] if segments[0] == "." else segments
    return _compile_pattern((*root, *segments), negated, body.endswith("/"))


def _escape_segments(directory: str) -> list[str]:
    return [re.sub(r"([\\*?\[])", r"\\\1", name) for name in directory.split("/") if name]


def _compile_pattern(segments: tuple[str, ...], negated: bool, directories_only: bool) -> _Pattern:
    parts = tuple(None if segment == GLOBSTAR else translate_segment(segment) for segment in segments)
    fixed: list[str] = []
    for segment in segments:
        literal = parse_literal_segment(segment)
        if not literal:
            break
        fixed.append(literal)
    return _Pattern(
        segments=segments,
        negated=negated,
        directories_only=directories_only,
        path_regex=re.compile(_build_path_regex(parts), re.DOTALL),
        parts=tuple(None if part is None else re.compile(part, re.DOTALL) for part in parts),
        search_path="/" + "/".join(fixed),
    )


def _build_path_regex(parts: Sequence[str | None], descendants: bool = False) -> str:
    """Return the regular expression for a whole path. A part that is None matches any number of directories.

    With `descendants`, the expression matches the descendants of the path instead.
    """
    groups = [""]
    for part in parts:
        if part is None:
            groups.append("")
        else:
            groups[-1] += part
    return join_with_wildcard([*groups, _ANY_DIRECTORY] if descendants else groups, _ANY_DIRECTORY)


def _build_descendant_pattern(pattern: _Pattern) -> _Pattern:
    """Return a pattern that matches all descendants of the directories that `pattern` matches."""
    return _Pattern(
        segments=(*pattern.segments, GLOBSTAR),
        negated=pattern.negated,
        directories_only=False,
        path_regex=re.compile(
            _build_path_regex([part and part.pattern for part in pattern.parts], descendants=True), re.DOTALL
        ),
        parts=(*pattern.parts, None),
        search_path=pattern.search_path,
    )


def _find_search_paths(patterns: Sequence[_Pattern]) -> tuple[str, ...]:
    paths = dict.fromkeys(pattern.search_path for pattern in patterns if not pattern.negated)
    return tuple(path for path in paths if not any(_is_ancestor(other, path) for other in paths))


def _is_ancestor(other: str, path: str) -> bool:
    return other != path and path.startswith(f"{other.rstrip('/')}/")
