"""Expression values, type coercion, and expression errors with GitHub's messages.

Values are plain Python JSON values. Expressions treat all numbers as doubles, whether they are stored as int or float.

Sources: docs.github.com, "Evaluate expressions in workflows and actions", and GitHub's test data.
"""

import math
import re
from collections.abc import Mapping
from typing import Final, Literal

from coterie_protocols.errors import UserError
from coterie_protocols.workflow.model import Json

ErrorKind = Literal["lexing", "parsing", "evaluation"]

RESULT_CHARS_MAX: Final = 10 * 1024 * 1024
"""The maximum length of a string that an expression can build.

Without a limit, nested `format` calls could double the length at each level.
"""

_DECIMAL = re.compile(r"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?")
_HEX = re.compile(r"0x[0-9a-fA-F]+")
_OCTAL = re.compile(r"0o[0-7]+")
_INFINITIES: Final = {"Infinity": math.inf, "+Infinity": math.inf, "-Infinity": -math.inf}
_SIGNIFICANT_DIGITS = 15


class ExpressionError(UserError):
    """An error in parsing or evaluating an expression.

    `kind` is the phase that failed. `offset` is the zero-based position in the expression, or None if the error has no
    specific position.
    """

    code = "expression"
    exit_code = 65

    def __init__(self, kind: ErrorKind, message: str, offset: int | None = None) -> None:
        super().__init__(message)
        self.kind: ErrorKind = kind
        self.offset = offset


def build_symbol_error(kind: ErrorKind, problem: str, symbol: str, offset: int, source: str) -> ExpressionError:
    """Build an error that names a symbol and its position. As on GitHub, the position in the message is one-based."""
    message = f"{problem}: '{symbol}'. Located at position {offset + 1} within expression: {source}"
    return ExpressionError(kind, message, offset)


class FilteredArray(list[Json]):
    """The result of `.*`. A subsequent `.name` or `[n]` applies to each element."""

    __slots__ = ()


class CaseSensitive(dict[str, Json]):
    """An object with case-sensitive keys, such as the `env` context."""

    __slots__ = ()


def is_primitive(value: Json) -> bool:
    """Return whether the value is null, a boolean, a number or a string."""
    return not isinstance(value, list | dict)


def to_boolean(value: Json) -> bool:
    """Coerce a value to a boolean. Only null, false, 0, NaN and the empty string are false."""
    if isinstance(value, list | dict):
        return True
    return bool(value) and value == value


def to_number(value: Json) -> float:
    """Coerce a value to a double. Return NaN if it cannot be converted."""
    if value is None:
        return 0.0
    if isinstance(value, bool | int | float):
        return _to_double(value)
    return parse_number(value) if isinstance(value, str) else math.nan


def parse_number(text: str) -> float:
    """Parse a double, ignoring surrounding whitespace. An empty string gives 0, and an invalid number gives NaN."""
    text = text.strip()
    if not text:
        return 0.0
    if _DECIMAL.fullmatch(text):
        return float(text)
    if _HEX.fullmatch(text):
        return _to_double(int(text[2:], 16))
    if _OCTAL.fullmatch(text):
        return _to_double(int(text[2:], 8))
    return _INFINITIES.get(text, math.nan)


def _to_double(number: float) -> float:
    try:
        return float(number)
    except OverflowError:
        return math.inf if number > 0 else -math.inf


def to_text(value: Json) -> str:
    """Coerce a value to a string. Null becomes '', an object 'Object', and an array 'Array'."""
    if isinstance(value, str):
        return value
    if value is None:
        return ""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return number_to_text(value)
    return "Array" if isinstance(value, list) else "Object"


def number_to_text(number: float) -> str:
    """Format a number like .NET's G15: 15 significant digits, with exponents as in 1.5E+18 and 1E-05."""
    number = _to_double(number)
    if number == 0:
        return "0"
    if math.isnan(number):
        return "NaN"
    if math.isinf(number):
        return "Infinity" if number > 0 else "-Infinity"
    mantissa, _, exponent = format(number, f".{_SIGNIFICANT_DIGITS}g").partition("e")
    return f"{mantissa}E{exponent}" if exponent else mantissa


def normalize_number(number: float) -> int | float:
    """Convert a double to an int if it is a whole number that a double represents exactly."""
    is_integer = math.isfinite(number) and number == math.floor(number) and abs(number) < 2**53
    return int(number) if is_integer else number


def fold_case(text: str) -> str:
    """Return the key for case-insensitive comparison, by converting each character to upper case.

    This matches .NET's OrdinalIgnoreCase: no character expands to several (ß), and no non-ASCII character maps to an
    ASCII one (ı, ſ).
    """
    if text.isascii():
        return text.upper()
    return "".join(_fold_character(character) for character in text)


def _fold_character(character: str) -> str:
    upper = character.upper()
    becomes_ascii = upper.isascii() and not character.isascii()
    return character if len(upper) != 1 or becomes_ascii else upper


def equals(left: Json, right: Json) -> bool:
    """Compare two values with GitHub's loose equality.

    Strings are compared case-insensitively, and objects and arrays by identity. Other values are coerced to numbers.
    """
    if isinstance(left, str) and isinstance(right, str):
        return left == right or fold_case(left) == fold_case(right)
    if isinstance(left, list | dict) or isinstance(right, list | dict):
        return left is right
    if left is None and right is None:
        return True
    return to_number(left) == to_number(right)


def is_less(left: Json, right: Json) -> bool:
    """Return whether `left` is less than `right`. This is always false for objects, arrays and NaN."""
    if isinstance(left, str) and isinstance(right, str):
        return _encode_utf16(fold_case(left)) < _encode_utf16(fold_case(right))
    return to_number(left) < to_number(right)


def _encode_utf16(text: str) -> bytes:
    """Return a sort key that orders strings by UTF-16 code unit, as .NET does."""
    return text.encode("utf-16-be", "surrogatepass")


def find_member(container: Mapping[str, Json], name: str) -> tuple[bool, Json]:
    """Return whether `name` is in the container, and its value.

    The lookup is case-insensitive unless the container is `CaseSensitive`.
    """
    if name in container:
        return True, container[name]
    if isinstance(container, CaseSensitive):
        return False, None
    folded = fold_case(name)
    for key, value in container.items():
        if fold_case(key) == folded:
            return True, value
    return False, None


def format_unexpected(value: Json) -> str:
    """Return GitHub's error message for a value of the wrong type."""
    if is_primitive(value):
        return f"Unexpected value '{to_text(value)}'"
    return f"A {'sequence' if isinstance(value, list) else 'mapping'} was not expected"


def check_result_length(length: int) -> None:
    """Raise ExpressionError if `length` exceeds RESULT_CHARS_MAX."""
    if length > RESULT_CHARS_MAX:
        raise ExpressionError(
            "evaluation", f"the result of the expression is longer than {RESULT_CHARS_MAX} characters"
        )
