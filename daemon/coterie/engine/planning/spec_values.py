"""Readers that validate the values of a workflow document, and the errors that report invalid workflows.

Each reader returns the validated value or raises UnexpectedValue, and never any other exception.
"""

import math
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from difflib import get_close_matches
from itertools import chain, islice
from typing import Any, Final, TypeVar, cast

from coterie.engine.model import Json, StepSpec
from coterie_protocols.errors import InvalidWorkflow
from coterie_protocols.workflow.model import Position

T = TypeVar("T")

ID_CHARS_MAX: Final = 100
ID: Final = re.compile(rf"[A-Za-z_][A-Za-z0-9_-]{{0,{ID_CHARS_MAX - 1}}}")
TYPE: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,99}")
TEXT_CHARS_MAX: Final = 1024 * 1024
ENTRIES_MAX: Final = 10_000
DEPTH_MAX: Final = 64
"""Maximum nesting depth of lists and objects in a value."""

SECONDS_MAX: Final = 1e9
AMOUNT_MAX: Final = 1e18
COUNT_MAX: Final = 1_000_000

_ID_FIRST: Final = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz_"
_ID_REST: Final = _ID_FIRST + b"0123456789-"
_JSON_KINDS: Final[frozenset[type]] = frozenset({type(None), bool, int, float, str, list, dict})
PROBLEMS_MAX: Final = 100
"""Maximum number of problems listed. Further problems are only counted."""

CANDIDATES_MAX: Final = 1000
"""Maximum number of names compared with a misspelled one. Each comparison takes about 10 microseconds."""

NAME_CHARS_SHOWN_MAX: Final = 120
NO_POSITION: Final = Position(0, 0)


class UnexpectedValue(ValueError):
    """A value is invalid for its field. The message describes the expected value and completes "must be ..."."""


def read_string(value: object, chars_max: int = TEXT_CHARS_MAX) -> str:
    """Read a string that can be encoded as UTF-8."""
    if not isinstance(value, str) or len(value) > chars_max or not is_utf8_encodable(value):
        raise UnexpectedValue(f"a string of at most {chars_max} characters")
    return value


def read_identifier(value: object) -> str:
    """Read a workflow or step ID."""
    if not isinstance(value, str) or not ID.fullmatch(value):
        raise UnexpectedValue(f"at most {ID_CHARS_MAX} letters, digits, '_' or '-', starting with a letter or '_'")
    return value


def read_type_name(value: object) -> str:
    """Read the name of a step type."""
    if not isinstance(value, str) or not TYPE.fullmatch(value):
        raise UnexpectedValue("the name of a step type")
    return value


def read_bool(value: object) -> bool:
    """Read a boolean. Numbers are not accepted."""
    if not isinstance(value, bool):
        raise UnexpectedValue("true or false")
    return value


def read_number(value: object, low: float, high: float) -> float:
    """Read a finite number within inclusive bounds."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not low <= value <= high:
        raise UnexpectedValue(f"a number from {low:g} to {high:g}")
    return float(value)


def read_integer(value: object, low: int = 0, high: int = COUNT_MAX) -> int:
    """Read an integer within inclusive bounds."""
    if isinstance(value, bool) or not isinstance(value, int) or not low <= value <= high:
        raise UnexpectedValue(f"an integer from {low} to {high}")
    return value


def read_timeout(value: object) -> float | None:
    """Read a duration in seconds. Null means no limit."""
    return None if value is None else read_number(value, 0, SECONDS_MAX)


def read_choice(value: object, choices: Sequence[str]) -> str:
    """Read a string that is one of `choices`."""
    if not isinstance(value, str) or value not in choices:
        raise UnexpectedValue(f"one of {', '.join(choices)}")
    return value


def read_strings(value: object, entries_max: int = ENTRIES_MAX) -> tuple[str, ...]:
    """Read a list of strings."""
    if not isinstance(value, list) or len(cast("list[object]", value)) > entries_max:
        raise UnexpectedValue(f"a list of at most {entries_max} strings")
    return tuple(read_string(item) for item in cast("list[object]", value))


def read_mapping(value: object, read: Callable[[object], T]) -> dict[str, T]:
    """Read an object, applying `read` to each of its values."""
    entries = read_json_object(value)
    if len(entries) > ENTRIES_MAX:
        raise UnexpectedValue(f"an object of at most {ENTRIES_MAX} entries")
    result: dict[str, T] = {}
    for key, item in entries.items():
        try:
            result[key] = read(item)
        except UnexpectedValue as error:
            raise UnexpectedValue(f"an object in which {quote_name(key)} is {error}") from None
    return result


def read_json_object(value: object) -> dict[str, Json]:
    """Read a JSON object."""
    if not isinstance(value, dict):
        raise UnexpectedValue("an object")
    document = cast("dict[str, Json]", value)
    check_json([document])
    return document


def read_json_value(value: object) -> Json:
    """Read any JSON value within the nesting limit."""
    check_json([value])
    return value


def check_json(values: Iterable[object]) -> None:
    """Raise UnexpectedValue unless all values are JSON, with finite numbers, valid UTF-8 and depth up to DEPTH_MAX.

    Each nesting level is checked in bulk, so a typical small `config` takes less than a microsecond.
    """
    level = list(values)
    for _ in range(DEPTH_MAX):
        kinds = set(map(type, level))
        if not kinds <= _JSON_KINDS:
            raise UnexpectedValue("valid JSON (null, booleans, numbers, strings, lists and objects)")
        if float in kinds and not all(map(math.isfinite, _filter_by_type(float, kinds, level))):
            raise UnexpectedValue("valid JSON, without NaN or infinity")
        if str in kinds and not is_utf8_encodable("".join(_filter_by_type(str, kinds, level))):
            raise UnexpectedValue("text that can be encoded as UTF-8")
        if dict not in kinds and list not in kinds:
            return
        objects: list[dict[Any, object]] = _filter_by_type(dict, kinds, level)
        lists: list[list[object]] = _filter_by_type(list, kinds, level)
        _check_keys(set(chain.from_iterable(objects)))
        level = list(chain(chain.from_iterable(map(dict[Any, object].values, objects)), chain.from_iterable(lists)))
    raise UnexpectedValue(f"nested at most {DEPTH_MAX} levels deep")


def _filter_by_type(kind: type, kinds: set[type], level: list[Any]) -> list[Any]:
    if kind not in kinds:
        return []
    return level if len(kinds) == 1 else [item for item in level if type(item) is kind]


def _check_keys(keys: set[Any]) -> None:
    if not set(map(type, keys)) <= {str} or not is_utf8_encodable("".join(keys)):
        raise UnexpectedValue("an object with string keys")


def is_utf8_encodable(value: str) -> bool:
    """Return whether a string can be encoded as UTF-8. JSON allows lone surrogates, which UTF-8 cannot encode."""
    if value.isascii():
        return True
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return True


def are_identifiers(values: Sequence[object]) -> bool:
    """Return whether all values are valid IDs. This is ten times faster than checking them individually."""
    if not set(map(type, values)) <= {str}:
        return False
    names = cast("Sequence[str]", values)
    joined = "".join(names)
    if not joined.isascii() or not all(names) or max(map(len, names), default=0) > ID_CHARS_MAX:
        return False
    initials = "".join([name[0] for name in names]).encode()
    return not initials.translate(None, _ID_FIRST) and not joined.encode().translate(None, _ID_REST)


@dataclass(frozen=True, slots=True)
class SpecProblem:
    """One validation error. `step` is the ID of the affected step, or empty.

    `position` is (0, 0) if the workflow was not loaded from a file.
    """

    message: str
    step: str = ""
    position: Position = NO_POSITION


class InvalidSpec(InvalidWorkflow):
    """A workflow failed validation. The message has one line per error, and `problems` holds the errors."""

    def __init__(self, problems: Iterable[SpecProblem], file: str = "") -> None:
        ordered = sorted(problems, key=lambda entry: (entry.position.line, entry.position.column))
        self.problems = tuple(ordered[:PROBLEMS_MAX])
        lines = [_format_problem(file, problem) for problem in self.problems]
        if len(ordered) > PROBLEMS_MAX:
            lines.append(f"… and {len(ordered) - PROBLEMS_MAX} more problems")
        super().__init__("\n".join(lines))


def build_step_problem(step: StepSpec, message: str) -> SpecProblem:
    """Build a problem located at the source position of `step`."""
    return SpecProblem(message, step.id, Position(step.line, step.column))


def format_suggestion(name: str, candidates: Iterable[str]) -> str:
    """Return a suffix such as `; did you mean 'fetch'?` for the closest candidate, or an empty string."""
    similar = (candidate for candidate in candidates if abs(len(candidate) - len(name)) <= 2 and candidate != name)
    matches = get_close_matches(name, list(islice(similar, CANDIDATES_MAX)), n=1)
    return f"; did you mean '{matches[0]}'?" if matches else ""


def quote_name(name: str) -> str:
    """Quote a name for a message, truncating it if it is too long."""
    return f"'{name}'" if len(name) <= NAME_CHARS_SHOWN_MAX else f"'{name[:NAME_CHARS_SHOWN_MAX]}…'"


def _format_problem(file: str, problem: SpecProblem) -> str:
    location = [file] if file else []
    if problem.position.line:
        location += [str(problem.position.line), str(problem.position.column)]
    message = "".join(char if char.isprintable() else repr(char)[1:-1] for char in problem.message)
    return f"{':'.join(location)}: {message}" if location else message
