"""YAML nodes with source positions, and the conversion of scalars to values.

Lines and columns are one-based. Scalars follow the YAML 1.2 core schema: yaml.org/spec/1.2.2, section 10.3.2.
"""

import math
import re
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from coterie_protocols.workflow.model import Position

Value = None | bool | int | float | str

_NULLS: Final = frozenset({"", "~", "null", "Null", "NULL"})
_BOOLEANS: Final = {
    "true": True,
    "True": True,
    "TRUE": True,
    "false": False,
    "False": False,
    "FALSE": False,
}
_INTEGER: Final = re.compile(r"[-+]?[0-9]+")
_OCTAL: Final = re.compile(r"0o[0-7]+")
_HEX: Final = re.compile(r"0x[0-9a-fA-F]+")
_FLOAT: Final = re.compile(r"[-+]?(\.[0-9]+|[0-9]+(\.[0-9]*)?)([eE][-+]?[0-9]+)?")
_INFINITY: Final = re.compile(r"[-+]?\.(inf|Inf|INF)")
_NOT_A_NUMBER: Final = frozenset({".nan", ".NaN", ".NAN"})
_NUMBER_START: Final = frozenset("+-.0123456789")
_KEYWORD_START: Final = frozenset(["", *"~nNtTfF"])
_DIGITS_MAX: Final = 308
"""The maximum length of an integer. Longer ones are parsed as doubles to avoid quadratic parsing time."""


class Scalar(NamedTuple):
    """A YAML scalar. `text` is its string content, and `value` is its value under the YAML 1.2 core schema.

    `style` is None for a plain scalar, and otherwise `'`, `"`, `|` or `>`.
    """

    value: bool | int | float | str | None
    text: str
    style: str | None
    line: int
    column: int

    @property
    def position(self) -> Position:
        """The position of the first character."""
        return Position(self.line, self.column)


class Sequence(NamedTuple):
    """A YAML sequence."""

    items: "tuple[Node, ...]"
    line: int
    column: int

    @property
    def position(self) -> Position:
        """The position of the first character."""
        return Position(self.line, self.column)


class MappingEntry(NamedTuple):
    """A key and its value."""

    key: Scalar
    value: "Node"


class Mapping(NamedTuple):
    """A YAML mapping, with its entries in file order."""

    entries: tuple[MappingEntry, ...]
    line: int
    column: int

    @property
    def position(self) -> Position:
        """The position of the first character."""
        return Position(self.line, self.column)


Node = Scalar | Sequence | Mapping


def descend(node: Node, path: Iterable[str | int]) -> Node:
    """Return the node at a path of keys and indices, or its deepest ancestor that exists."""
    for step in path:
        child: Node | None = None
        if isinstance(node, Mapping):
            child = next((entry.value for entry in node.entries if entry.key.text == step), None)
        elif isinstance(node, Sequence) and isinstance(step, int) and step < len(node.items):
            child = node.items[step]
        if child is None:
            return node
        node = child
    return node


def resolve_plain(text: str) -> Value:
    """Return the value of a plain (unquoted) scalar."""
    first = text[:1]
    if first not in _NUMBER_START:
        if first not in _KEYWORD_START:
            return text
        return None if text in _NULLS else _BOOLEANS.get(text, text)
    integer = _parse_integer(text)
    if integer is not None:
        return integer
    number = _parse_float(text)
    return text if number is None else number


def _parse_integer(text: str) -> int | float | None:
    if _INTEGER.fullmatch(text):
        return int(text) if len(text) <= _DIGITS_MAX else float(text)
    if _OCTAL.fullmatch(text):
        return int(text[2:], 8)
    return int(text[2:], 16) if _HEX.fullmatch(text) else None


def _parse_float(text: str) -> float | None:
    if _FLOAT.fullmatch(text):
        return float(text)
    if _INFINITY.fullmatch(text):
        return -math.inf if text[0] == "-" else math.inf
    return math.nan if text in _NOT_A_NUMBER else None


def _parse_null(text: str) -> Value:
    if text not in _NULLS:
        raise ValueError(text)
    return None


def _parse_boolean(text: str) -> Value:
    if text not in _BOOLEANS:
        raise ValueError(text)
    return _BOOLEANS[text]


def _parse_tagged_integer(text: str) -> int | float:
    number = _parse_integer(text)
    if number is None:
        raise ValueError(text)
    return number


def _parse_tagged_float(text: str) -> float:
    number = _parse_float(text)
    return float(_parse_tagged_integer(text)) if number is None else number


TAGS: Final[dict[str, Callable[[str], Value]]] = {
    "tag:yaml.org,2002:null": _parse_null,
    "tag:yaml.org,2002:bool": _parse_boolean,
    "tag:yaml.org,2002:int": _parse_tagged_integer,
    "tag:yaml.org,2002:float": _parse_tagged_float,
    "tag:yaml.org,2002:str": str,
}
"""The parser for each scalar tag of the core schema. A parser raises ValueError for invalid input."""
