"""Converts a workflow to and from its document form: compact canonical JSON that omits default values.

The daemon's API accepts this form, the journal stores it, and the plan hash is computed from it. It does not include
the source positions of steps.
"""

from collections.abc import Callable, Mapping
from dataclasses import fields
from operator import attrgetter
from typing import Any, Final, cast

from coterie.engine.model import InputSpec, Json, StepSpec, WorkflowSpec, canonical_json, get_field_default
from coterie.engine.planning import spec_values as values
from coterie.engine.planning.spec_steps import KEYS, NAME_CHARS_MAX, PRIORITY_MAX, read_steps
from coterie.engine.planning.spec_values import (
    InvalidSpec,
    SpecProblem,
    UnexpectedValue,
    build_step_problem,
    format_suggestion,
    quote_name,
)
from coterie.engine.retry import RetryConfig
from coterie_protocols.workflow.garbage_collection import pause_gc

SCHEMA: Final = "coterie.workflow/1"
CHILD: Final = "child"
"""The ID used in messages for the nested step of a map step."""

INPUTS_MAX: Final = 1000
INPUT_TYPES: Final[tuple[str, ...]] = ("string", "number", "integer", "boolean", "object", "array")
EXACT_INTEGER_MAX: Final = 2**53
"""Integral floats up to this value are written without `.0`, so that 3 and 3.0 produce the same document."""


def spec_to_json(spec: WorkflowSpec) -> dict[str, Json]:
    """Return the document of a workflow. Never raises, even if the workflow is invalid."""
    document: dict[str, Json] = {"schema": SCHEMA, "id": spec.id}
    if spec.name:
        document["name"] = spec.name
    document["steps"] = _dump_steps(spec.steps)
    if spec.inputs:
        document["inputs"] = [_dump_input(input_spec) for input_spec in spec.inputs]
    for name in ("variables", "outputs"):
        if getattr(spec, name):
            document[name] = dict(getattr(spec, name))
    for name in ("max_parallel", "fail_fast", "timeout_s", "priority"):
        value = getattr(spec, name)
        if value != _WORKFLOW_DEFAULTS[name]:
            document[name] = _normalize_number(value)
    return document


def spec_to_bytes(spec: WorkflowSpec) -> bytes:
    """Return the document as canonical JSON. Raise InvalidSpec, naming the step, if a value is not valid JSON."""
    document = spec_to_json(spec)
    try:
        values.check_json([{**document, "steps": None}])
        values.check_json(document["steps"])
    except UnexpectedValue as error:
        raise InvalidSpec(_find_non_json_values(spec, error)) from None
    return canonical_json(document)


def spec_from_json(document: object) -> WorkflowSpec:
    """Parse a workflow from a decoded JSON value. Raise InvalidSpec, listing all problems, for any malformed value.

    Only the structure is checked. `plan.make_plan` checks whether the workflow can run.
    """
    problems: list[SpecProblem] = []
    if not isinstance(document, Mapping):
        raise InvalidSpec([SpecProblem("a workflow must be an object")])
    with pause_gc():
        spec = _DocumentParser(cast("Mapping[str, object]", document), problems.append).read()
    if problems:
        raise InvalidSpec(problems)
    return spec


def parse_nested_step(document: Mapping[str, Json]) -> StepSpec:
    """Parse the step that a map step runs for each item. Raise InvalidSpec if it is malformed."""
    return spec_from_json({"schema": SCHEMA, "id": "map", "steps": [{"id": CHILD, **document}]}).steps[0]


def _dump_steps(steps: tuple[StepSpec, ...]) -> list[Json]:
    """Serialize steps column by column, omitting default values."""
    documents: list[Json] = [{} for _ in steps]
    for key, name in KEYS.items():
        default, write = (
            (None, None) if name in ("id", "type") else (get_field_default(name), _WRITERS.get(name, _normalize_number))
        )
        for step, value in zip(documents, map(attrgetter(name), steps), strict=True):
            if write is None:
                step[key] = value
            elif value is not default and value != default:
                step[key] = write(value)
    return documents


def _normalize_number(value: Json) -> Json:
    return int(value) if isinstance(value, float) and abs(value) <= EXACT_INTEGER_MAX and value.is_integer() else value


def _dump_amounts(amounts: Mapping[str, float]) -> Json:
    return {name: _normalize_number(amount) for name, amount in amounts.items()}


def _dump_retry(retry: RetryConfig) -> Json:
    """Serialize `max_attempts` and any other fields that differ from the defaults."""
    defaults = RetryConfig()
    document: dict[str, Json] = {"max_attempts": retry.max_attempts}
    for name in ("base_delay", "max_delay", "exponential_base", "jitter"):
        if getattr(retry, name) != getattr(defaults, name):
            document[name] = _normalize_number(getattr(retry, name))
    if retry.retryable_errors != defaults.retryable_errors:
        document["retryable_errors"] = sorted(retry.retryable_errors)
    return document


_WRITERS: Final[Mapping[str, Callable[[Any], Json]]] = {
    "needs": list,
    "runs_on": list,
    "config": dict,
    "arms": dict,
    "retry": _dump_retry,
    "resources": _dump_amounts,
    "compensate": lambda step: _dump_steps((step,))[0],
}


def _dump_input(spec: InputSpec) -> Json:
    document: dict[str, Json] = {"name": spec.name}
    for field in fields(InputSpec):
        value = getattr(spec, field.name)
        if field.name != "name" and value != field.default:
            document[field.name] = list(value) if field.name == "options" else value
    return document


def _find_non_json_values(spec: WorkflowSpec, error: UnexpectedValue) -> list[SpecProblem]:
    problems: list[SpecProblem] = []
    for step in spec.steps:
        try:
            values.check_json(_dump_steps((step,)))
        except UnexpectedValue as step_error:
            problems.append(
                build_step_problem(step, f"step {quote_name(step.id)}: its configuration must be {step_error}")
            )
    return problems or [SpecProblem(f"variables, inputs and outputs must be {error}")]


_WORKFLOW_DEFAULTS: Final = {field.name: field.default for field in fields(WorkflowSpec)}
_WORKFLOW_KEYS: Final = ("schema", *_WORKFLOW_DEFAULTS)


class _DocumentParser:
    """Parses one workflow document, passing each problem to `report`."""

    def __init__(self, document: Mapping[str, object], report: Callable[[SpecProblem], None]) -> None:
        self._document = document
        self._report = report

    def read(self) -> WorkflowSpec:
        self._check_keys(self._document, _WORKFLOW_KEYS, "a workflow")
        if self._document.get("schema") != SCHEMA:
            self._report(SpecProblem(f"schema must be {SCHEMA}"))
        parsed = {
            name: self._read_field(name, read) for name, read in _WORKFLOW_READERS.items() if name in self._document
        }
        if "id" not in self._document:
            self._report(SpecProblem("id is missing"))
        steps = read_steps(self._document.get("steps", []), self._report)
        inputs = self._read_inputs(self._document.get("inputs", []))
        arguments: dict[str, Any] = {"id": "", **parsed, "steps": steps, "inputs": inputs}
        return WorkflowSpec(**arguments)

    def _read_field(self, name: str, read: Callable[[object], Any]) -> Any:
        try:
            return read(self._document[name])
        except UnexpectedValue as error:
            self._report(SpecProblem(f"{name} must be {error}"))
            return None

    def _check_keys(self, document: Mapping[Any, object], allowed_keys: tuple[str, ...], description: str) -> None:
        for key in document:
            if key not in allowed_keys:
                self._report(
                    SpecProblem(
                        f"unknown key {quote_name(str(key))} in "
                        f"{description}{format_suggestion(str(key), allowed_keys)}"
                    )
                )

    def _read_inputs(self, value: object) -> tuple[InputSpec, ...]:
        if not isinstance(value, list) or len(cast("list[object]", value)) > INPUTS_MAX:
            self._report(SpecProblem(f"inputs must be a list of at most {INPUTS_MAX} inputs"))
            return ()
        return tuple(self._read_input(index, item) for index, item in enumerate(cast("list[object]", value)))

    def _read_input(self, index: int, value: object) -> InputSpec:
        location, parsed = f"inputs[{index}]", {"name": ""}
        if not isinstance(value, dict):
            self._report(SpecProblem(f"{location} must be an object"))
            return InputSpec("")
        document = cast("dict[str, object]", value)
        self._check_keys(document, tuple(_INPUT_READERS), "an input")
        if "name" not in document:
            self._report(SpecProblem(f"{location}: name is missing"))
        for name, reader in _INPUT_READERS.items():
            try:
                if name in document:
                    parsed[name] = reader(document[name])
            except UnexpectedValue as error:
                self._report(SpecProblem(f"{location}: {name} must be {error}"))
        return InputSpec(**cast("dict[str, Any]", parsed))


def _read_options(value: object) -> tuple[Json, ...]:
    if not isinstance(value, list) or len(cast("list[object]", value)) > values.ENTRIES_MAX:
        raise UnexpectedValue(f"a list of at most {values.ENTRIES_MAX} values")
    return tuple(cast("list[Json]", values.read_json_value(cast("Json", value))))


_INPUT_READERS: Final[Mapping[str, Callable[[object], Any]]] = {
    "name": values.read_identifier,
    "type": lambda value: values.read_choice(value, INPUT_TYPES),
    "required": values.read_bool,
    "default": values.read_json_value,
    "description": values.read_string,
    "options": _read_options,
}

_WORKFLOW_READERS: Final[Mapping[str, Callable[[object], Any]]] = {
    "id": values.read_identifier,
    "name": lambda value: values.read_string(value, NAME_CHARS_MAX),
    "variables": values.read_json_object,
    "outputs": lambda value: values.read_mapping(value, values.read_string),
    "max_parallel": values.read_integer,
    "fail_fast": values.read_bool,
    "timeout_s": values.read_timeout,
    "priority": lambda value: values.read_number(value, 0, PRIORITY_MAX),
}
