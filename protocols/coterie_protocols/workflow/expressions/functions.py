"""The built-in functions of expressions."""

import json
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Final, NoReturn, cast

from coterie_protocols.workflow.expressions.values import (
    ExpressionError,
    check_result_length,
    equals,
    fold_case,
    is_primitive,
    to_text,
)
from coterie_protocols.workflow.model import Json

Function = Callable[..., Json]
"""An expression function. It receives its evaluated arguments as positional arguments."""

ARGUMENTS_MAX: Final = 255
JSON_DEPTH_MAX: Final = 100

_INDEX = re.compile(r"[0-9]+")
_quote_json: Final = json.JSONEncoder(ensure_ascii=False).encode


def contains(search: Json, item: Json) -> bool:
    """Return whether the array `search` has an element equal to `item`, or the string `search` contains `item`.

    Strings are compared case-insensitively.
    """
    if isinstance(search, list):
        return any(equals(item, element) for element in search)
    return is_primitive(search) and is_primitive(item) and fold_case(to_text(item)) in fold_case(to_text(search))


def starts_with(text: Json, prefix: Json) -> bool:
    """Return whether `text` starts with `prefix`, ignoring case."""
    return (
        is_primitive(text) and is_primitive(prefix) and fold_case(to_text(text)).startswith(fold_case(to_text(prefix)))
    )


def ends_with(text: Json, suffix: Json) -> bool:
    """Return whether `text` ends with `suffix`, ignoring case."""
    return is_primitive(text) and is_primitive(suffix) and fold_case(to_text(text)).endswith(fold_case(to_text(suffix)))


def format_text(template: Json, *arguments: Json) -> str:
    """Replace `{0}`, `{1}`, … in the template with the arguments. `{{` and `}}` are escaped braces."""
    text = to_text(template)
    parts: list[str] = []
    offset = total = 0
    while offset < len(text):
        brace = _find_next_brace(text, offset)
        parts.append(text[offset:brace])
        if brace == len(text):
            break
        if text[brace : brace + 2] in ("{{", "}}"):
            parts.append(text[brace])
            offset = brace + 2
        else:
            index, offset = _parse_placeholder(text, brace)
            if index >= len(arguments):
                message = f"The following format string references more arguments than were supplied: {text}"
                raise ExpressionError("evaluation", message)
            parts.append(to_text(arguments[index]))
        total += len(parts[-1]) + len(parts[-2])
        check_result_length(total)
    return "".join(parts)


def _find_next_brace(text: str, offset: int) -> int:
    positions = [position for position in (text.find("{", offset), text.find("}", offset)) if position >= 0]
    return min(positions, default=len(text))


def _parse_placeholder(text: str, brace: int) -> tuple[int, int]:
    """Parse the `{n}` at offset `brace`. Return the argument index and the offset that follows the placeholder."""
    match = _INDEX.match(text, brace + 1)
    if text[brace] != "{" or match is None or text[match.end() : match.end() + 1] != "}" or len(match[0]) > 3:
        raise ExpressionError("evaluation", f"The following format string is invalid: {text}")
    return int(match[0]), match.end() + 1


def join(items: Json, separator: Json = ",") -> str:
    """Join the elements of an array with a separator. A primitive value is converted to a string."""
    if not isinstance(items, list):
        return to_text(items) if is_primitive(items) else ""
    delimiter = to_text(separator) if is_primitive(separator) else ","
    strings = [to_text(item) for item in items]
    check_result_length(sum(map(len, strings)) + len(delimiter) * len(strings))
    return delimiter.join(strings)


def to_json(value: Json) -> str:
    """Format a value as JSON, indented by two spaces. Numbers have 15 significant digits, as in all expressions."""
    chunks: list[str] = []
    total = 0
    try:
        for chunk in _iter_json_chunks(value, "\n"):
            check_result_length(total := total + len(chunk))
            chunks.append(chunk)
    except RecursionError:
        raise ExpressionError("evaluation", "the value is nested too deeply for toJSON") from None
    return "".join(chunks)


def _iter_json_chunks(value: Json, newline: str) -> Iterator[str]:
    """Yield the JSON text of a value in chunks. `newline` is a line break followed by the value's indentation."""
    if isinstance(value, str):
        yield _quote_json(value)
    elif not isinstance(value, list | dict):
        yield "null" if value is None else to_text(value)
    elif not value:
        yield "[]" if isinstance(value, list) else "{}"
    else:
        brackets, separator, inner_newline = ("[]" if isinstance(value, list) else "{}"), "", newline + "  "
        yield brackets[0]
        for key, item in value.items() if isinstance(value, dict) else ((None, item) for item in value):
            yield separator + inner_newline if key is None else f"{separator}{inner_newline}{_quote_json(key)}: "
            yield from _iter_json_chunks(item, inner_newline)
            separator = ","
        yield newline + brackets[1]


def from_json(text: Json) -> Json:
    """Parse a JSON string. If several keys differ only in case, the first one wins."""
    source = to_text(text)
    if not source.strip():
        raise ExpressionError(
            "evaluation", "empty input: fromJSON received an empty string, possibly from an output that was not set"
        )
    try:
        value = cast(Json, json.loads(source, object_pairs_hook=_build_object, parse_constant=_reject_constant))
    except (ValueError, RecursionError):
        raise ExpressionError("evaluation", "Error parsing JSON when evaluating fromJson") from None
    if not _is_shallow(value):
        raise ExpressionError("evaluation", f"the JSON is nested more than {JSON_DEPTH_MAX} levels deep")
    return value


def _is_shallow(value: Json) -> bool:
    level = [value]
    for _ in range(JSON_DEPTH_MAX):
        children: list[Json] = []
        for item in level:
            if isinstance(item, list):
                children.extend(item)
            elif isinstance(item, dict):
                children.extend(item.values())
        if not children:
            return True
        level = children
    return False


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not valid JSON")


def _build_object(pairs: list[tuple[str, Json]]) -> dict[str, Json]:
    seen: set[str] = set()
    result: dict[str, Json] = {}
    for key, value in pairs:
        folded = fold_case(key)
        if folded not in seen:
            seen.add(folded)
            result[key] = value
    return result


ARITIES: Final[Mapping[str, tuple[int, int]]] = {
    "contains": (2, 2),
    "endswith": (2, 2),
    "format": (1, ARGUMENTS_MAX),
    "fromjson": (1, 1),
    "join": (1, 2),
    "startswith": (2, 2),
    "tojson": (1, 1),
    "case": (3, ARGUMENTS_MAX),
}
"""The minimum and maximum argument counts of the built-in functions.

`case` is implemented in the evaluator, because it evaluates its arguments lazily.
"""

BUILT_IN: Final[Mapping[str, Function]] = {
    "contains": contains,
    "endswith": ends_with,
    "format": format_text,
    "fromjson": from_json,
    "join": join,
    "startswith": starts_with,
    "tojson": to_json,
}
