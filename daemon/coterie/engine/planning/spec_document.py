"""Converts a workflow to and from its document form: compact canonical JSON that omits default values.

The daemon's API accepts this form, the journal stores it, and the plan hash is computed from it. It does not include
the source positions of steps.
"""

from collections.abc import Callable, Mapping
from dataclasses import fields
from operator import attrgetter
from typing import Any, Final, cast

from coterie.engine.model import InputSpec, Json, StepSpec, WorkflowSpec, canonical_json, default_of, fields_in_use
from coterie.engine.planning import spec_values as values
from coterie.engine.planning.spec_steps import KEYS, NAME_CHARS_MAX, PRIORITY_MAX, read_steps
from coterie.engine.planning.spec_values import InvalidSpec, SpecProblem, UnexpectedValue, problem_of, shown, suggestion
from coterie.engine.retry import RetryConfig
from coterie_protocols.workflow.garbage_collection import collection_paused

SCHEMA: Final = "coterie.workflow/1"
CHILD: Final = "child"
"""The ID used in messages for the nested step of a map step."""

INPUTS_MAX: Final = 1000
INPUT_TYPES: Final[tuple[str, ...]] = ("string", "number", "integer", "boolean", "object", "array")
WHOLE_MAX: Final = 2**53
"""Integral floats up to this value are written without `.0`, so that 3 and 3.0 produce the same document."""


def spec_to_json(spec: WorkflowSpec) -> dict[str, Json]:
    """Return the document of a workflow. Never raises, even if the workflow is invalid."""
    document: dict[str, Json] = {"schema": SCHEMA, "id": spec.id}
    if spec.name:
        document["name"] = spec.name
    document["steps"] = _steps(spec.steps)
    if spec.inputs:
        document["inputs"] = [_input(input_spec) for input_spec in spec.inputs]
    for name in ("variables", "outputs"):
        if getattr(spec, name):
            document[name] = dict(getattr(spec, name))
    for name in ("max_parallel", "fail_fast", "timeout_s", "priority"):
        value = getattr(spec, name)
        if value != _HEAD_DEFAULTS[name]:
            document[name] = _plain(value)
    return document


def spec_to_bytes(spec: WorkflowSpec) -> bytes:
    """Return the document as canonical JSON. Raise InvalidSpec, naming the step, if a value is not valid JSON."""
    document = spec_to_json(spec)
    try:
        values.check_json([{**document, "steps": None}])
        values.check_json(document["steps"])
    except UnexpectedValue as error:
        raise InvalidSpec(_not_json(spec, error)) from None
    return canonical_json(document)


def spec_from_json(document: object) -> WorkflowSpec:
    """Parse a workflow from a decoded JSON value. Raise InvalidSpec, listing all problems, for any malformed value.

    Only the structure is checked. `plan.make_plan` checks whether the workflow can run.
    """
    problems: list[SpecProblem] = []
    if not isinstance(document, Mapping):
        raise InvalidSpec([SpecProblem("a workflow must be an object")])
    with collection_paused():
        spec = _Head(cast("Mapping[str, object]", document), problems.append).read()
    if problems:
        raise InvalidSpec(problems)
    return spec


def nested_step(document: Mapping[str, Json]) -> StepSpec:
    """Parse the step that a map step runs for each item. Raise InvalidSpec if it is malformed."""
    return spec_from_json({"schema": SCHEMA, "id": "map", "steps": [{"id": CHILD, **document}]}).steps[0]


def _steps(steps: tuple[StepSpec, ...]) -> list[Json]:
    """Serialize steps column by column, skipping fields that no step uses."""
    documents: list[Json] = [{} for _ in steps]
    in_use = fields_in_use(steps).fields
    for key, name in KEYS.items():
        if name not in in_use:
            continue
        default, write = (None, None) if name in ("id", "type") else (default_of(name), _WRITERS.get(name, _plain))
        for step, value in zip(documents, map(attrgetter(name), steps), strict=True):
            if write is None:
                step[key] = value
            elif value is not default and value != default:
                step[key] = write(value)
    return documents


def _plain(value: Json) -> Json:
    return int(value) if isinstance(value, float) and abs(value) <= WHOLE_MAX and value.is_integer() else value


def _amounts(amounts: Mapping[str, float]) -> Json:
    return {name: _plain(amount) for name, amount in amounts.items()}


def _retry(retry: RetryConfig) -> Json:
    """Serialize `max_attempts` and any other fields that differ from the defaults."""
    defaults = RetryConfig()
    document: dict[str, Json] = {"max_attempts": retry.max_attempts}
    for name in ("base_delay", "max_delay", "exponential_base", "jitter"):
        if getattr(retry, name) != getattr(defaults, name):
            document[name] = _plain(getattr(retry, name))
    if retry.retryable_errors != defaults.retryable_errors:
        document["retryable_errors"] = sorted(retry.retryable_errors)
    return document


_WRITERS: Final[Mapping[str, Callable[[Any], Json]]] = {
    "needs": list,
    "config": dict,
    "arms": dict,
    "retry": _retry,
    "resources": _amounts,
    "compensate": lambda step: _steps((step,))[0],
}


def _input(spec: InputSpec) -> Json:
    document: dict[str, Json] = {"name": spec.name}
    for field in fields(InputSpec):
        value = getattr(spec, field.name)
        if field.name != "name" and value != field.default:
            document[field.name] = list(value) if field.name == "options" else value
    return document


def _not_json(spec: WorkflowSpec, error: UnexpectedValue) -> list[SpecProblem]:
    problems: list[SpecProblem] = []
    for step in spec.steps:
        try:
            values.check_json(_steps((step,)))
        except UnexpectedValue as step_error:
            problems.append(problem_of(step, f"step {shown(step.id)}: its configuration must be {step_error}"))
    return problems or [SpecProblem(f"variables, inputs and outputs must be {error}")]


_HEAD_DEFAULTS: Final = {field.name: field.default for field in fields(WorkflowSpec)}
_HEAD_KEYS: Final = ("schema", *_HEAD_DEFAULTS)


class _Head:
    """Parses one workflow document, passing each problem to `report`."""

    def __init__(self, document: Mapping[str, object], report: Callable[[SpecProblem], None]) -> None:
        self._document = document
        self._complain = report

    def read(self) -> WorkflowSpec:
        self._unknown_keys(self._document, _HEAD_KEYS, "a workflow")
        if self._document.get("schema") != SCHEMA:
            self._complain(SpecProblem(f"schema must be {SCHEMA}"))
        parsed = {name: self._value(name, read) for name, read in _HEAD_VALUES.items() if name in self._document}
        if "id" not in self._document:
            self._complain(SpecProblem("id is missing"))
        steps = read_steps(self._document.get("steps", []), self._complain)
        inputs = self._inputs(self._document.get("inputs", []))
        arguments: dict[str, Any] = {"id": "", **parsed, "steps": steps, "inputs": inputs}
        return WorkflowSpec(**arguments)

    def _value(self, name: str, read: Callable[[object], Any]) -> Any:
        try:
            return read(self._document[name])
        except UnexpectedValue as error:
            self._complain(SpecProblem(f"{name} must be {error}"))
            return None

    def _unknown_keys(self, document: Mapping[Any, object], allowed_keys: tuple[str, ...], description: str) -> None:
        for key in document:
            if key not in allowed_keys:
                self._complain(
                    SpecProblem(f"unknown key {shown(str(key))} in {description}{suggestion(str(key), allowed_keys)}")
                )

    def _inputs(self, value: object) -> tuple[InputSpec, ...]:
        if not isinstance(value, list) or len(cast("list[object]", value)) > INPUTS_MAX:
            self._complain(SpecProblem(f"inputs must be a list of at most {INPUTS_MAX} inputs"))
            return ()
        return tuple(self._input(index, item) for index, item in enumerate(cast("list[object]", value)))

    def _input(self, index: int, value: object) -> InputSpec:
        location, parsed = f"inputs[{index}]", {"name": ""}
        if not isinstance(value, dict):
            self._complain(SpecProblem(f"{location} must be an object"))
            return InputSpec("")
        document = cast("dict[str, object]", value)
        self._unknown_keys(document, tuple(_INPUT_VALUES), "an input")
        if "name" not in document:
            self._complain(SpecProblem(f"{location}: name is missing"))
        for name, reader in _INPUT_VALUES.items():
            try:
                if name in document:
                    parsed[name] = reader(document[name])
            except UnexpectedValue as error:
                self._complain(SpecProblem(f"{location}: {name} must be {error}"))
        return InputSpec(**cast("dict[str, Any]", parsed))


def _options(value: object) -> tuple[Json, ...]:
    if not isinstance(value, list) or len(cast("list[object]", value)) > values.ENTRIES_MAX:
        raise UnexpectedValue(f"a list of at most {values.ENTRIES_MAX} values")
    return tuple(cast("list[Json]", values.json_value(cast("Json", value))))


_INPUT_VALUES: Final[Mapping[str, Callable[[object], Any]]] = {
    "name": values.identifier,
    "type": lambda value: values.choice(value, INPUT_TYPES),
    "required": values.flag,
    "default": values.json_value,
    "description": values.text,
    "options": _options,
}

_HEAD_VALUES: Final[Mapping[str, Callable[[object], Any]]] = {
    "id": values.identifier,
    "name": lambda value: values.text(value, NAME_CHARS_MAX),
    "variables": values.json_object,
    "outputs": lambda value: values.mapping(value, values.text),
    "max_parallel": values.count,
    "fail_fast": values.flag,
    "timeout_s": values.seconds,
    "priority": lambda value: values.number(value, 0, PRIORITY_MAX),
}
