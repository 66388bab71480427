"""Converts validation errors in a step's configuration to messages for workflow authors."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final, cast

from pydantic import BaseModel, ValidationError
from pydantic_core import ErrorDetails

from coterie.engine.model import Json
from coterie.engine.templates import Path, has_template
from coterie.engine.text_cuts import CUTS

SHOWN_CHARS_MAX: Final = 80
"""Maximum number of characters of an invalid value to show in a message."""

_SHOULD: Final = "Input should be "
_SHOULD_BE: Final = " should be "
_PREDICATE_PREFIXES: Final = ("should ", "is ", "has ", "cannot ")
"""Messages that start with one of these words are appended to the field name to form a sentence."""


@dataclass(frozen=True, slots=True)
class ConfigProblem:
    """A problem in a step's configuration.

    Attributes:
        path: The keys and indexes that lead from the configuration to the invalid value.
        message: A description of the problem.
        at_key: Whether the last key in `path` is invalid, rather than its value.
    """

    path: Path
    message: str
    at_key: bool = False


def suggest_name(name: str, candidates: Iterable[str]) -> str:
    """Return a suffix such as `; did you mean 'x'?` for the closest candidate, or an empty string."""
    matches = get_close_matches(name.lower(), list(candidates), n=1, cutoff=0.6)
    return f"; did you mean '{matches[0]}'?" if matches else ""


def convert_validation_error(
    error: ValidationError,
    value: Json,
    *,
    valid_names: Collection[str] = (),
    skip_templates: bool = True,
    raw_fields: Collection[str] = (),
) -> list[ConfigProblem]:
    """Convert a pydantic error to problems. By default, ignore values with templates, which are not evaluated yet.

    `valid_names` are the model's top-level fields, used for suggestions. Errors in `raw_fields` are never ignored,
    because templates in those fields are not evaluated.
    """
    problems: list[ConfigProblem] = []
    for detail in error.errors(include_url=False):
        path, invalid_value, templated = _locate_error(value, detail)
        if not (templated and skip_templates and path[0] not in raw_fields):
            _merge_problem(problems, _build_problem(detail, path, invalid_value, valid_names))
    return problems


def list_field_names(model: type[BaseModel]) -> list[str]:
    """Return the names of a model's fields as they are written in a workflow."""
    return [field.alias or name for name, field in model.model_fields.items()]


def format_path(path: Path) -> str:
    """Format a path, for example `headers.Accept` or `branches[0].then`."""
    text = ""
    for part in path:
        text += f"[{part}]" if isinstance(part, int) else f".{part}" if text else part
    return text


def _locate_error(value: Json, detail: ErrorDetails) -> tuple[Path, Json, bool]:
    """Return an error's path, the value at that path, and whether that value or an enclosing one has a template.

    Pydantic's paths also include the names of union members. Parts that do not exist in the value are dropped.
    """
    path: list[str | int] = []
    missing = detail["type"] == "missing"
    for part in detail["loc"]:
        if isinstance(value, str) and has_template(value):
            return tuple(path), value, True
        exists, child = _get_child(value, part)
        if exists:
            value = child
        if exists or (missing and part == detail["loc"][-1]):
            path.append(part)
    return tuple(path), value, bool(path) and not missing and has_template(value)


def _get_child(value: Json, part: str | int) -> tuple[bool, Json]:
    if isinstance(value, Mapping):
        mapping = cast(Mapping[str | int, Json], value)
        return part in mapping, mapping.get(part)
    if isinstance(value, list | tuple) and isinstance(part, int):
        items = cast(list[Json], value)
        return (True, items[part]) if part < len(items) else (False, None)
    return False, None


def _build_problem(detail: ErrorDetails, path: Path, value: Json, valid_names: Collection[str]) -> ConfigProblem:
    field_path = format_path(path)
    match detail["type"]:
        case "missing":
            return ConfigProblem(path[:-1], f"'{field_path}' is missing")
        case "extra_forbidden":
            hint = suggest_name(str(path[-1]), valid_names) if len(path) == 1 else ""
            return ConfigProblem(path, f"unknown field '{field_path}'{hint}", at_key=True)
        case "model_type" | "dict_type" | "model_attributes_type":
            return ConfigProblem(path, f"'{field_path}'{_SHOULD_BE}a map, not {_describe_value(value)}")
        case "string_pattern_mismatch":
            pattern = detail.get("ctx", {}).get("pattern", "")
            return ConfigProblem(path, f"'{field_path}' should match {pattern}, not {_describe_value(value)}")
        case _:
            return ConfigProblem(path, _format_message(field_path, detail["msg"], value))


def _format_message(field_path: str, message: str, value: Json) -> str:
    """Prefix a message from pydantic or a validator with the field's path.

    If the message starts with a verb such as "should", the path becomes the subject of the sentence.
    """
    message = message.removeprefix("Value error, ").removeprefix("Assertion failed, ")
    message = message.replace("Input should have ", "should have ")
    if message.startswith(_SHOULD):
        expected = message.removeprefix(_SHOULD).replace("a valid integer", "an integer").replace("a valid ", "a ")
        message = f"should be {expected}, not {_describe_value(value)}"
    if not field_path:
        return message
    is_predicate = message.startswith(_PREDICATE_PREFIXES)
    return f"'{field_path}' {message}" if is_predicate else f"'{field_path}': {message}"


def _merge_problem(problems: list[ConfigProblem], problem: ConfigProblem) -> None:
    """Add a problem, merging the errors that a union reports for each member.

    The deepest error wins. Type errors at the same path are combined into one message.
    """
    for index, other in enumerate(problems):
        if _is_vague(other, problem):
            problems[index] = problem
            return
        if _is_vague(problem, other):
            return
        if other.path == problem.path and _SHOULD_BE in other.message and _SHOULD_BE in problem.message:
            problems[index] = ConfigProblem(other.path, _join_alternatives(other.message, problem.message))
            return
    problems.append(problem)


def _is_vague(problem: ConfigProblem, other: ConfigProblem) -> bool:
    """Return whether `problem` only rejects the type of a map or list, while `other` reports an error inside it."""
    within = len(other.path) > len(problem.path) and other.path[: len(problem.path)] == problem.path
    return within and problem.message.endswith((", not a map", ", not a list"))


def _join_alternatives(first: str, second: str) -> str:
    """Combine two type errors into one, such as `'x' should be an integer or a list, not 'y'`."""
    head, _, tail = first.partition(_SHOULD_BE)
    other = second.partition(_SHOULD_BE)[2].rpartition(", not ")[0]
    expected, _, actual = tail.rpartition(", not ")
    return first if other in expected else f"{head}{_SHOULD_BE}{expected} or {other}, not {actual}"


def _describe_value(value: Json) -> str:
    if isinstance(value, Mapping):
        return "a map"
    if isinstance(value, list | tuple):
        return "a list"
    text = "null" if value is None else "true" if value is True else "false" if value is False else repr(value)
    return CUTS.truncate(text, SHOWN_CHARS_MAX, "…")
