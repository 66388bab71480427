"""Parses the steps of a workflow document, one field (column) at a time.

Each column is validated in bulk. Only if that fails are its values checked individually.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import fields
from functools import partial
from itertools import chain
from operator import itemgetter
from typing import Any, Final, cast, get_args

from coterie.engine.model import Merge, StepSpec, get_field_default
from coterie.engine.planning import spec_values as values
from coterie.engine.planning.spec_values import SpecProblem, UnexpectedValue, format_suggestion, quote_name
from coterie.engine.retry import BadRetryConfig, RetryConfig

STEPS_MAX: Final = 1_000_000
NEEDS_MAX: Final = 1_000_000
"""Maximum number of dependencies of one step. A join step may depend on all other steps."""

PRIORITY_MAX: Final = 1e6
NAME_CHARS_MAX: Final = 1000
MERGES: Final[tuple[str, ...]] = get_args(Merge)

KEYS: Final[Mapping[str, str]] = {
    "id": "id", "type": "type", "needs": "needs", "name": "name", "config": "config", "merge": "merge",
    "arms": "arms", "if": "if_", "retry": "retry", "timeout_s": "timeout_s", "total_timeout_s": "total_timeout_s",
    "queue_timeout_s": "queue_timeout_s", "heartbeat_timeout_s": "heartbeat_timeout_s", "priority": "priority",
    "resources": "resources", "key": "key", "tolerated": "tolerated", "compensate": "compensate",
    "rate": "rate", "batch_size": "batch_size", "runs_on": "runs_on", "state": "state", "host_rate": "host_rate",
}  # fmt: skip
"""Maps the keys of a step document to StepSpec fields. Source positions are not part of the document."""

ReportProblem = Callable[[SpecProblem], None]
Row = dict[str, Any]


def read_steps(value: object, report: ReportProblem) -> tuple[StepSpec, ...]:
    """Parse a list of step objects. Problems are passed to `report`; if there are any, the result is meaningless."""
    if not isinstance(value, list) or len(cast("list[object]", value)) > STEPS_MAX:
        report(SpecProblem(f"steps must be a list of at most {STEPS_MAX} steps"))
        return ()
    rows = _check_objects(cast("list[object]", value), report)
    return _StepsParser(rows, "steps", report).read()


def _check_objects(items: list[object], report: ReportProblem) -> list[Row]:
    if not set(map(type, items)) <= {dict}:
        for index, item in enumerate(items):
            if not isinstance(item, dict):
                report(SpecProblem(f"steps[{index}] must be an object"))
        return []
    return cast("list[Row]", items)


class _StepsParser:
    """Parses one list of steps. `location` is the prefix of the index in messages, as in `steps[3]`."""

    def __init__(self, rows: list[Row], location: str, report: ReportProblem, depth: int = 0) -> None:
        self._rows = rows
        self._location = location
        self._report = report
        self._depth = depth
        self._valid = True

    def read(self) -> tuple[StepSpec, ...]:
        in_use = set(chain.from_iterable(self._rows)) | {"id", "type"}
        if not in_use <= KEYS.keys():
            self._report_unknown_keys()
        columns = {KEYS[key]: self._read_column(key) for key in KEYS if key in in_use}
        if not self._valid:
            return ()
        rows: Iterator[tuple[Any, ...]] = zip(*columns.values(), strict=True)
        return tuple(StepSpec(**dict(zip(columns, row, strict=True))) for row in rows)

    def _read_column(self, key: str) -> Sequence[object]:
        try:
            column: list[object] = list(map(itemgetter(key), self._rows))
            rows = self._rows
        except KeyError:
            rows = [row for row in self._rows if key in row]
            column = [row[key] for row in rows]
        bulk_result = _COLUMN_READERS[key](column) if key in _COLUMN_READERS else None
        parsed = bulk_result if bulk_result is not None else self._read_individually(key, rows, column)
        if len(rows) == len(self._rows):
            return parsed
        if key in ("id", "type"):
            self._report_missing(key)
            return ()
        remaining, default = iter(parsed), get_field_default(KEYS[key])
        return [next(remaining, None) if key in row else default for row in self._rows]

    def _read_individually(self, key: str, rows: list[Row], column: list[object]) -> list[object]:
        read = self._read_compensation if key == "compensate" else _VALUE_READERS[key]
        result: list[object] = []
        for row, value in zip(rows, column, strict=True):
            try:
                result.append(read(value))
            except UnexpectedValue as error:
                self._report_error(row, f"{key} must be {error}")
        return result

    def _read_compensation(self, value: object) -> StepSpec | None:
        if value is None:
            return None
        if not isinstance(value, dict) or self._depth:
            raise UnexpectedValue("a step without a compensation of its own")
        parsed = _StepsParser([cast("Row", value)], "compensate", self._report, depth=1).read()
        return parsed[0] if parsed else None

    def _report_missing(self, key: str) -> None:
        for row in self._rows:
            if key not in row:
                self._report_error(row, f"{key} is missing")

    def _report_unknown_keys(self) -> None:
        for row in self._rows:
            for key in row.keys() - KEYS.keys():
                self._report_error(row, f"unknown key {quote_name(str(key))}{format_suggestion(str(key), KEYS)}")

    def _report_error(self, row: Row, message: str) -> None:
        self._valid = False
        id_ = row.get("id")
        name = id_ if isinstance(id_, str) and values.ID.fullmatch(id_) else ""
        index = next(index for index, candidate in enumerate(self._rows) if candidate is row)
        location = f"step '{name}'" if name else f"{self._location}[{index}]"
        self._report(SpecProblem(f"{location}: {message}", name))


def _read_retry(value: object) -> RetryConfig:
    if not isinstance(value, dict):
        raise UnexpectedValue("an object")
    options = dict(cast("dict[str, Any]", value))
    unknown = sorted(options.keys() - _RETRY_KEYS)
    if unknown:
        raise UnexpectedValue(
            f"an object without the unknown key {quote_name(unknown[0])}{format_suggestion(unknown[0], _RETRY_KEYS)}"
        )
    if "retryable_errors" in options:
        options |= {"retryable_errors": frozenset(values.read_strings(options["retryable_errors"]))}
    try:
        return RetryConfig(**options)
    except BadRetryConfig as error:
        raise UnexpectedValue(f"a valid retry policy: {error.message}") from None


_RETRY_KEYS: Final = frozenset(field.name for field in fields(RetryConfig))

_VALUE_READERS: Final[Mapping[str, Callable[[object], object]]] = {
    "id": values.read_identifier,
    "type": values.read_type_name,
    "name": lambda value: values.read_string(value, NAME_CHARS_MAX),
    "needs": lambda value: values.read_strings(value, NEEDS_MAX),
    "config": values.read_json_object,
    "merge": lambda value: values.read_choice(value, MERGES),
    "arms": lambda value: values.read_mapping(value, lambda arm: values.read_string(arm, NAME_CHARS_MAX)),
    "if": values.read_string,
    "retry": _read_retry,
    "timeout_s": values.read_timeout,
    "total_timeout_s": values.read_timeout,
    "queue_timeout_s": values.read_timeout,
    "heartbeat_timeout_s": values.read_timeout,
    "priority": lambda value: values.read_number(value, 0, PRIORITY_MAX),
    "resources": lambda value: values.read_mapping(
        value, lambda amount: values.read_number(amount, 0, values.AMOUNT_MAX)
    ),
    "key": lambda value: values.read_string(value, NAME_CHARS_MAX),
    "tolerated": values.read_bool,
    "rate": lambda value: values.read_number(value, 0, values.AMOUNT_MAX),
    "host_rate": lambda value: values.read_number(value, 0, values.AMOUNT_MAX),
    "batch_size": values.read_integer,
    "runs_on": values.read_strings,
    "state": lambda value: values.read_string(value, NAME_CHARS_MAX),
}
"""The function that reads a single value, for each key."""


def _read_id_column(column: list[object]) -> Sequence[object] | None:
    return column if values.are_identifiers(column) else None


def _read_needs_column(column: list[object]) -> Sequence[object] | None:
    if not set(map(type, column)) <= {list}:
        return None
    lists = cast("list[list[object]]", column)
    all_needs = list(chain.from_iterable(lists))
    is_valid = set(map(type, all_needs)) <= {str} and values.is_utf8_encodable("".join(cast("list[str]", all_needs)))
    return list(map(tuple, lists)) if is_valid and len(all_needs) <= NEEDS_MAX else None


def _read_config_column(column: list[object]) -> Sequence[object] | None:
    if not set(map(type, column)) <= {dict}:
        return None
    try:
        values.check_json(column)
    except UnexpectedValue:
        return None
    return column


def _read_distinct(
    kinds: frozenset[type], read: Callable[[object], object], column: list[object]
) -> Sequence[object] | None:
    """Read each distinct value only once, since most steps share values.

    `kinds` must not contain two types whose values can compare equal but mean different things, such as 1 and True.
    """
    if not set(map(type, column)) <= kinds:
        return None
    try:
        if dict in kinds:
            keys: list[Any] = list(map(repr, column))  # dicts are unhashable; repr() also distinguishes 1 from True
            parsed = {key: read(value) for key, value in dict(zip(keys, column, strict=True)).items()}
        else:
            keys, parsed = column, {value: read(value) for value in set(column)}
    except UnexpectedValue:
        return None
    return list(map(parsed.__getitem__, keys))


def _build_column_reader(key: str, *kinds: type) -> Callable[[list[object]], Sequence[object] | None]:
    return partial(_read_distinct, frozenset(kinds), _VALUE_READERS[key])


_COLUMN_READERS: Final[Mapping[str, Callable[[list[object]], Sequence[object] | None]]] = {
    "id": _read_id_column,
    "needs": _read_needs_column,
    "config": _read_config_column,
    "type": _build_column_reader("type", str),
    "name": _build_column_reader("name", str),
    "merge": _build_column_reader("merge", str),
    "arms": _build_column_reader("arms", dict),
    "if": _build_column_reader("if", str),
    "retry": _build_column_reader("retry", dict),
    "timeout_s": _build_column_reader("timeout_s", float, int, type(None)),
    "total_timeout_s": _build_column_reader("total_timeout_s", float, int, type(None)),
    "queue_timeout_s": _build_column_reader("queue_timeout_s", float, int, type(None)),
    "heartbeat_timeout_s": _build_column_reader("heartbeat_timeout_s", float, int, type(None)),
    "priority": _build_column_reader("priority", float, int),
    "resources": _build_column_reader("resources", dict),
    "key": _build_column_reader("key", str),
    "tolerated": _build_column_reader("tolerated", bool),
}
"""Functions that read a whole column. They return None if any value is invalid, without locating it."""
