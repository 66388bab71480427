"""Puts an item into a command's arguments. There is one pass, so that a placeholder in an item stays text."""

import json
import posixpath
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

_SHELLS: Final = frozenset({"sh", "ash", "bash", "dash", "ksh", "mksh", "zsh", "fish", "csh", "tcsh"})
_PATH_PARTS: Final = ("", "/.", "//", "/", ".")
"""What can follow the opening brace or a column. The longer of two that end alike comes first."""
_BASIC_PARTS: Final = ("", "/.", "/", ".")
_NUMBER: Final = "#"
_BRACES: Final = re.compile(r"\{(?P<content>[^{}]*)\}")
_BRACES_OR_ESCAPE: Final = re.compile(r"\{(?P<escape>\{)?(?P<content>[^{}]*)\}(?(escape)\})")
_LIKE_A_COLUMN: Final = re.compile(r"\w[\w .-]*(/\.|//|/)?|/\.|//|/|\.")
_OF_GNU_PARALLEL: Final = re.compile(r"%|##|=.*=|\+[/.]+|/?\.\.+|-?[0-9]+(/\.|//|/|\.)?")
PATH_IN_ARGUMENT: Final = re.compile(r"(?P<option>-\w|[^/]*=)?(?P<path>(/|\.\.(/|$)).*)", re.DOTALL)
"""A path that means something else in the job, because it does not stay below the current directory."""


class ItemKind(Enum):
    LINE = auto()
    """A line of a list, or the name of a file."""
    BASIC_LINE = auto()
    """A line for which `{#}` and `{//}` are text."""
    ROW = auto()
    """The item is a JSON object."""
    CHUNK = auto()
    """The command gets it as its standard input."""


class Filled(NamedTuple):
    arguments: list[str]
    varying: list[str]
    """Those that had a placeholder."""


class Column(NamedTuple):
    name: str
    part: str


class Braces(NamedTuple):
    """A pair of braces in a command. `argument` is an index."""

    argument: int
    content: str


class Template:
    """For the `aliases`, see `redirect`."""

    def __init__(self, arguments: Sequence[str], kind: ItemKind, aliases: Mapping[str, str] | None = None) -> None:
        self._aliases = aliases or {}
        self.arguments = arguments
        self.kind = kind
        self.scripts = set(find_shell_scripts(arguments))
        self._pattern = _BRACES_OR_ESCAPE if kind is ItemKind.ROW else _BRACES

    def fill(self, item: str, position: int) -> Filled:
        """Without a placeholder, the item is the last argument, or its columns are the last ones."""
        row = read_row(item) if self.kind is ItemKind.ROW else {}
        filled = Filled([], [])
        for index, argument in enumerate(self.arguments):
            is_varying = False

            def substitute(match: re.Match[str], index: int = index) -> str:
                nonlocal is_varying
                if self._is_escape(match, row):
                    return match[0][1:-1]
                if not self._is_placeholder(match, index, row):
                    return match[0]
                is_varying = True
                return self._get_value(match["content"], item, position, row)

            filled.arguments.append(self._pattern.sub(substitute, argument))
            if is_varying:
                filled.varying.append(filled.arguments[-1])
        if not filled.varying and self.kind is not ItemKind.CHUNK:
            filled.arguments.extend(row.values() if self.kind is ItemKind.ROW else [item])
        if not self._aliases:
            return filled
        return Filled(*([redirect(argument, self._aliases) for argument in arguments] for arguments in filled))

    def list_placeholders(self, columns: Collection[str] = ()) -> list[Braces]:
        return [
            Braces(index, match["content"])
            for index, match in self._scan()
            if self._is_placeholder(match, index, columns)
        ]

    def list_lookalikes(self, columns: Collection[str] = ()) -> list[Braces]:
        """Return the braces that stay text, although their author may have meant a placeholder."""
        pattern = _LIKE_A_COLUMN if self.kind is ItemKind.ROW else _OF_GNU_PARALLEL
        return [
            Braces(index, match["content"])
            for index, match in self._scan()
            if not _is_variable(match)
            and not match.groupdict().get("escape")
            and not self._is_placeholder(match, index, columns)
            and (pattern.fullmatch(match["content"]) or _OF_GNU_PARALLEL.fullmatch(match["content"]))
        ]

    def _scan(self) -> Iterator[tuple[int, re.Match[str]]]:
        for index, argument in enumerate(self.arguments):
            for match in self._pattern.finditer(argument):
                yield index, match

    def _is_escape(self, match: re.Match[str], columns: Collection[str]) -> bool:
        """Double braces stay double unless single ones would have a meaning, so that JSON needs no change."""
        if not match.groupdict().get("escape"):
            return False
        content = match["content"]
        return content in ("", _NUMBER) or bool(_LIKE_A_COLUMN.fullmatch(content) or find_column(content, columns))

    def _is_placeholder(self, match: re.Match[str], index: int, columns: Collection[str]) -> bool:
        content = match["content"]
        if self.kind in (ItemKind.LINE, ItemKind.BASIC_LINE) and content in _BASIC_PARTS:
            return True
        if self.kind is ItemKind.BASIC_LINE or _is_variable(match) or match.groupdict().get("escape"):
            return False
        if content == _NUMBER or (content == "//" and self.kind is ItemKind.LINE):
            return index not in self.scripts
        return self.kind is ItemKind.ROW and (not content or find_column(content, columns) is not None)

    def _get_value(self, content: str, item: str, position: int, row: Mapping[str, str]) -> str:
        if content == _NUMBER:
            return str(position + 1)
        if column := find_column(content, row):
            return _select_part(row[column.name], column.part)
        return _select_part(item, content)


def redirect(argument: str, aliases: Mapping[str, str]) -> str:
    """`aliases` has the job's name for each path by which the user's machine reaches an output directory."""
    match = PATH_IN_ARGUMENT.fullmatch(argument)
    for alias, name in aliases.items():
        if match and f"{match['path']}/".startswith(f"{alias}/"):
            return (match["option"] or "") + name + match["path"].removeprefix(alias)
    return argument


def _is_variable(match: re.Match[str]) -> bool:
    return match.string.endswith("$", 0, match.start())


def find_column(content: str, columns: Collection[str]) -> Column | None:
    """A column's name comes before its number, and before a reading of its last characters as a part of a path."""
    for part in filter(content.endswith, _PATH_PARTS):
        name = content.removesuffix(part)
        if name and name in columns:
            return Column(name, part)
        alike = [column for column in columns if name and column.casefold() == name.casefold()]
        if len(alike) == 1:
            return Column(alike[0], part)
        if re.fullmatch(r"[1-9][0-9]{0,5}", name) and int(name) <= len(columns):
            return Column(list(columns)[int(name) - 1], part)
    return None


def _select_part(path: str, part: str) -> str:
    if part == "//":
        return posixpath.dirname(path) or "."
    text = posixpath.basename(path) if "/" in part else path
    return re.sub(r"\.[^/.]*\Z", "", text) if "." in part else text


def read_row(item: str) -> dict[str, str]:
    """Return the values of a JSON object as text. A number keeps its spelling, and null is empty."""
    spelled = json.loads(item, parse_int=str, parse_float=str)
    if not all(isinstance(value, str) for value in spelled.values()):
        for name, value in json.loads(item).items():
            if not isinstance(spelled[name], str):
                spelled[name] = "" if value is None else json.dumps(value, ensure_ascii=False)
    return dict(spelled)


def find_shell_scripts(arguments: Sequence[str]) -> Iterator[int]:
    """Yield the index of each argument that a shell takes as its script. It is past the end if that is missing."""
    for index, argument in enumerate(arguments):
        if posixpath.basename(argument) not in _SHELLS:
            continue
        has_script = False
        operand = index + 1
        while operand < len(arguments) and arguments[operand].startswith(("-", "+")):
            option = arguments[operand]
            letters = "" if option.startswith("--") else option
            has_script |= "c" in letters
            has_value = "o" in letters.lower() or option in ("--rcfile", "--init-file")
            operand += 2 if has_value else 1
        if has_script:
            yield operand
