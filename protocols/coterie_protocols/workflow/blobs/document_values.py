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


def parse_optional_strings(fields: Fields, name: str) -> tuple[str, ...] | None:
    """Return the list of strings in the field `name`, or None if it is null."""
    return None if fields.raw(name) is None else fields.strings(name, ENTRIES_MAX, TEXT_CHARS_MAX)


def parse_bool(value: object) -> bool:
    if type(value) is not bool:
        raise BadMessage("expected true or false")
    return value


def parse_list(value: object, length: int, label: str) -> list[object]:
    """Return a list of exactly `length` items. `label` identifies it in the error message."""
    if not isinstance(value, list) or len(cast(list[object], value)) != length:
        raise BadMessage(f"{label}: expected a list of {length} items")
    return cast(list[object], value)


def parse_pair(value: object, parse_value: Callable[[object], T]) -> tuple[str, T]:
    """Parse a `[key, value]` list, using `parse_value` for the value."""
    key, item = parse_list(value, 2, "pair")
    return parse_string(key), parse_value(item)


def parse_string(value: object) -> str:
    if not isinstance(value, str) or len(value) > TEXT_CHARS_MAX:
        raise BadMessage(f"expected a string of at most {TEXT_CHARS_MAX} characters")
    return value


def parse_string_map(fields: Fields, name: str) -> dict[str, str]:
    """Return the string mapping in the field `name`, which is encoded as a list of pairs to preserve its order."""
    return dict(fields.items(name, ENTRIES_MAX, lambda item: parse_pair(item, parse_string)))


def cast_json(value: object) -> Json:
    return cast(Json, value)  # produced by the JSON decoder


def parse_json_object(fields: Fields, name: str) -> dict[str, Json]:
    return fields.mapping(name, ENTRIES_MAX, cast_json)


def parse_number_or_expr(fields: Fields, name: str) -> float | Expr | None:
    """Return the number or expression in the field `name`, or None if it is null."""
    value = fields.raw(name)
    if value is None:
        return None
    if isinstance(value, dict):
        return _parse_expr(cast(object, value))
    fields.number(name, -MINUTES_MAX, MINUTES_MAX)
    return cast(float, value)  # not converted to float, so that 5 stays 5


def parse_bool_or_expr(fields: Fields, name: str) -> bool | Expr:
    value = fields.raw(name)
    return _parse_expr(cast(object, value)) if isinstance(value, dict) else fields.flag(name)


def _parse_expr(value: object) -> Expr:
    return Expr(Fields(value, "expression").text("expr", TEXT_CHARS_MAX))


def parse_optional_string(value: object) -> str | None:
    return None if value is None else parse_string(value)


def parse_count(value: object) -> int:
    if type(value) is not int or not 0 <= value <= COUNT_MAX:
        raise BadMessage("expected a non-negative integer within the limit")
    return value


def parse_position(value: object) -> Position:
    """Parse a `[line, column]` list."""
    line, column = parse_list(value, 2, "position")
    return Position(parse_count(line), parse_count(column))
