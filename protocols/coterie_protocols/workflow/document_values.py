"""Parse the basic values of a submission from decoded JSON. Every function raises BadMessage for invalid input."""

from collections.abc import Callable
from typing import Final, TypeVar, cast

from coterie_protocols.errors import BadMessage
from coterie_protocols.fields import Fields
from coterie_protocols.workflow.model import Expr, Json, Position

TEXT_CHARS_MAX: Final = 1024 * 1024
ENTRIES_MAX: Final = 10_000
COUNT_MAX: Final = 2**31
MINUTES_MAX: Final = 1e9

T = TypeVar("T")


def optional_texts(fields: Fields, name: str) -> tuple[str, ...] | None:
    """Return the list of strings in the field `name`, or None if it is null."""
    return None if fields.raw(name) is None else fields.texts(name, ENTRIES_MAX, TEXT_CHARS_MAX)


def truth(value: object) -> bool:
    if type(value) is not bool:
        raise BadMessage("expected true or false")
    return value


def list_of(value: object, length: int, label: str) -> list[object]:
    """Return a list of exactly `length` items. `label` identifies it in the error message."""
    if not isinstance(value, list) or len(cast(list[object], value)) != length:
        raise BadMessage(f"{label}: expected a list of {length} items")
    return cast(list[object], value)


def pair(value: object, parse_value: Callable[[object], T]) -> tuple[str, T]:
    """Parse a `[key, value]` list, using `parse_value` for the value."""
    key, item = list_of(value, 2, "pair")
    return text(key), parse_value(item)


def text(value: object) -> str:
    if not isinstance(value, str) or len(value) > TEXT_CHARS_MAX:
        raise BadMessage(f"expected a string of at most {TEXT_CHARS_MAX} characters")
    return value


def texts(fields: Fields, name: str) -> dict[str, str]:
    """Return the string mapping in the field `name`, which is encoded as a list of pairs to preserve its order."""
    return dict(fields.items(name, ENTRIES_MAX, lambda item: pair(item, text)))


def json_value(value: object) -> Json:
    return cast(Json, value)  # produced by the JSON decoder


def json_object(fields: Fields, name: str) -> dict[str, Json]:
    return fields.mapping(name, ENTRIES_MAX, json_value)


def number(fields: Fields, name: str) -> float | Expr | None:
    """Return the number or expression in the field `name`, or None if it is null."""
    value = fields.raw(name)
    if value is None:
        return None
    if isinstance(value, dict):
        return _expr(cast(object, value))
    fields.number(name, -MINUTES_MAX, MINUTES_MAX)
    return cast(float, value)  # not converted to float, so that 5 stays 5


def flag(fields: Fields, name: str) -> bool | Expr:
    value = fields.raw(name)
    return _expr(cast(object, value)) if isinstance(value, dict) else fields.flag(name)


def _expr(value: object) -> Expr:
    return Expr(Fields(value, "expression").text("expr", TEXT_CHARS_MAX))


def optional_text(value: object) -> str | None:
    return None if value is None else text(value)


def count(value: object) -> int:
    if type(value) is not int or not 0 <= value <= COUNT_MAX:
        raise BadMessage("expected a non-negative integer within the limit")
    return value


def position(value: object) -> Position:
    """Parse a `[line, column]` list."""
    line, column = list_of(value, 2, "position")
    return Position(count(line), count(column))
