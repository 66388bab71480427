"""The data model of an engine workflow: steps, dependencies and inputs.

The Python API and `coterie: 1` files both produce a `WorkflowSpec`, the only form that the planner, engine, store and
API use.
"""

import hashlib
import json
from collections.abc import Mapping
from dataclasses import MISSING, dataclass, field, fields
from typing import Any, Final, Literal

from coterie.engine.retry import NO_RETRY, RetryConfig
from coterie_protocols.errors import UserError

Json = Any
"""A JSON value: None, bool, int, float, str, list or dict."""

StepState = Literal["pending", "ready", "running", "completed", "failed", "skipped", "cancelled"]
"""The state of a step. pending: waiting for dependencies or a retry. ready: waiting for admission.

The last four states are final.
"""

RunState = Literal["pending", "running", "paused", "completed", "failed", "cancelled"]
"""The state of an execution. pending: accepted but not started. The last three states are final."""

STEP_ENDED: Final[frozenset[StepState]] = frozenset({"completed", "failed", "skipped", "cancelled"})
RUN_ENDED: Final[frozenset[RunState]] = frozenset({"completed", "failed", "cancelled"})

Merge = Literal["none-failed", "all", "any", "first", "ended"]
"""The rule that decides, from the outcomes of its dependencies, whether a step runs or is skipped.

none-failed (default): all finished, none failed or was cancelled, and at least one completed. A join after a
conditional therefore runs if one branch did.
all: all completed.
any: all finished and at least one completed.
first: as soon as one has completed.
ended: all finished, with any outcome.

Tolerated failures and manually skipped steps count as completed.
"""

PRIORITY_NORMAL: Final = 3.0
_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "string": (str,),
    "number": (int, float),
    "integer": (int,),
    "boolean": (bool,),
    "object": (dict,),
    "array": (list,),
}


@dataclass(frozen=True, slots=True)
class StepSpec:
    """The definition of a step. Times are in seconds, and None means no limit.

    `config` is validated by the executor for `type`. `arms` maps conditional steps (which must also be in `needs`) to
    the branch that each must have chosen. `if_` is a condition expression. A lower `priority` runs first. `resources`
    are held while the step runs: cpu in cores, memory and disk in bytes, others in the engine's units. Steps that share
    a `key` run one at a time. With `tolerated`, a failure counts as completed. `compensate` undoes the step if the
    execution fails later. `rate` is in starts per second; see `TaskOptions` for it and the fields after it.
    `line` and `column` are the source position, or 0.
    """

    id: str
    type: str
    needs: tuple[str, ...] = ()
    name: str = ""
    config: Mapping[str, Json] = field(default_factory=dict[str, Json])
    merge: Merge = "none-failed"
    arms: Mapping[str, str] = field(default_factory=dict[str, str])
    if_: str = ""
    retry: RetryConfig = NO_RETRY
    timeout_s: float | None = None
    total_timeout_s: float | None = None
    queue_timeout_s: float | None = None
    heartbeat_timeout_s: float | None = None
    priority: float = PRIORITY_NORMAL
    resources: Mapping[str, float] = field(default_factory=dict[str, float])
    key: str = ""
    tolerated: bool = False
    compensate: "StepSpec | None" = None
    line: int = 0
    column: int = 0
    rate: float = 0.0
    batch_size: int = 0
    runs_on: tuple[str, ...] = ()
    state: str = ""
    host_rate: float = 0.0


@dataclass(frozen=True, slots=True)
class InputSpec:
    """The declaration of a workflow input.

    `type` is a JSON Schema type. A `required` input must be provided by the submitter; any other falls back to
    `default`. `description` is help text. If `options` is not empty, the value must be one of them.
    """

    name: str
    type: Literal["string", "number", "integer", "boolean", "object", "array"] = "string"
    required: bool = False
    default: Json = None
    description: str = ""
    options: tuple[Json, ...] = ()


@dataclass(frozen=True, slots=True)
class WorkflowSpec:
    """The definition of a workflow.

    `max_parallel` limits concurrent steps; with 0 only the engine's limit applies. `outputs` maps names to templates.
    With `fail_fast`, the first failure cancels the running steps. `timeout_s` limits the whole execution.
    """

    id: str
    name: str = ""
    steps: tuple[StepSpec, ...] = ()
    inputs: tuple[InputSpec, ...] = ()
    variables: Mapping[str, Json] = field(default_factory=dict[str, Json])
    outputs: Mapping[str, str] = field(default_factory=dict[str, str])
    max_parallel: int = 0
    fail_fast: bool = False
    timeout_s: float | None = None
    priority: float = PRIORITY_NORMAL


def compute_plan_hash(document: Mapping[str, Json]) -> str:
    """Return the hex SHA-256 of the document's canonical JSON, which identifies a plan (see spec_document.py)."""
    return hashlib.sha256(canonical_json(document)).hexdigest()


def canonical_json(value: Json) -> bytes:
    """Serialize to UTF-8 JSON with sorted keys and no whitespace. Raise TypeError if the value is not JSON."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


class BadInputs(UserError):
    """The inputs do not match the workflow's declarations."""

    code = "bad-inputs"
    exit_code = 65


def require_json(value: object, label: str) -> None:
    """Raise BadInputs if the value cannot be stored as JSON. `label` names it in the message."""
    try:
        json.dumps(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise BadInputs(f"{label} is not valid JSON ({error})", "use only strings, numbers, lists and dicts") from None


def validate_inputs(spec: WorkflowSpec, inputs: Mapping[str, Json]) -> dict[str, Json]:
    """Return the inputs with defaults applied. Raise BadInputs listing all problems.

    A workflow that declares no inputs accepts any.
    """
    for name, value in inputs.items():
        require_json(value, f"the input {name!r}")
    if not spec.inputs:
        return dict(inputs)
    declared_by_name = {declared.name: declared for declared in spec.inputs}
    problems = [f"{name!r} is not an input of {spec.id}" for name in inputs if name not in declared_by_name]
    values: dict[str, Json] = {}
    for name, declared in declared_by_name.items():
        if name in inputs:
            values[name] = inputs[name]
            problems += _check_input_value(declared, inputs[name])
        elif declared.required:
            problems.append(f"{name!r} is required")
        else:
            values[name] = declared.default
    if problems:
        raise BadInputs("; ".join(problems), f"inputs of {spec.id}: {', '.join(declared_by_name)}")
    return values


def _check_input_value(declared: InputSpec, value: Json) -> list[str]:
    type_matches = isinstance(value, _TYPES[declared.type]) and (
        declared.type == "boolean" or not isinstance(value, bool)
    )
    if not type_matches:
        return [f"{declared.name!r} must be a {declared.type}, not {value!r}"]
    if declared.options and value not in declared.options:
        return [f"{declared.name!r} must be one of {', '.join(map(str, declared.options))}, not {value!r}"]
    return []


def get_field_default(name: str) -> object:
    """Return the default of a StepSpec field. Default mappings are shared and must not be modified."""
    return _DEFAULTS[name]


_DEFAULTS: Final[dict[str, object]] = {
    field.name: field.default if field.default_factory is MISSING else field.default_factory()
    for field in fields(StepSpec)
    if field.default is not MISSING or field.default_factory is not MISSING
}
