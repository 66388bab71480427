"""A workflow of the engine as plain data: steps, the dependencies between them, and the inputs that it asks for.

The Python API and `coterie: 1` files both produce a `WorkflowSpec`; planner, engine, store and API know nothing else.
"""

import hashlib
import json
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import MISSING, dataclass, field, fields
from functools import lru_cache
from itertools import repeat
from typing import Any, Final, Literal, SupportsIndex, cast

from coterie.engine.retry import NO_RETRY, RetryConfig
from coterie_protocols.errors import UserError

Json = Any
"""A JSON value: None, bool, int, float, str, list or dict."""

StepState = Literal["pending", "ready", "running", "completed", "failed", "skipped", "cancelled"]
"""pending: needs have not ended, or a try is waited for; ready: waits for room; the last four are final."""

RunState = Literal["pending", "running", "paused", "completed", "failed", "cancelled"]
"""The state of an execution. pending: accepted, not begun; the last three are final."""

STEP_ENDED: Final[frozenset[StepState]] = frozenset({"completed", "failed", "skipped", "cancelled"})
RUN_ENDED: Final[frozenset[RunState]] = frozenset({"completed", "failed", "cancelled"})

Merge = Literal["none-failed", "all", "any", "first", "ended"]
"""The condition under which a step with several needs runs; else it is skipped, with the reason told.

none-failed (the default): all have ended, none failed or was cancelled, and at least one completed, so that a join
after a branch runs when one arm did. all: all completed. any: all have ended and at least one completed. first: as
soon as one completed. ended: all have ended, whatever they came to. A tolerated failure counts as completed, and so
does a step that a person skipped.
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
SHAPES_MAX: Final = 64
"""Classes that are kept, one for each set of fields that a document uses."""


@dataclass(frozen=True, slots=True)
class StepSpec:
    """One step. Times are seconds, None is without limit; `config` is checked by the executor of its `type`.

    `arms` names conditional steps (also in `needs`) and the arm of each that must have been chosen. `if_` is an
    expression. `priority`: lower is sooner. `resources`: amounts taken from the engine's while it runs (cpu in cores,
    memory and disk in bytes, others as the engine names them). Steps with one `key` run one at a time. `tolerated`: its
    failure counts as completed. `compensate` undoes it when the run fails later. `line` is its place in a file, or 0.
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


@dataclass(frozen=True, slots=True)
class InputSpec:
    """A value that the submitter gives. `type` is a JSON Schema type; `options`, where any, are all that it may be."""

    name: str
    type: Literal["string", "number", "integer", "boolean", "object", "array"] = "string"
    required: bool = False
    default: Json = None
    description: str = ""
    options: tuple[Json, ...] = ()


@dataclass(frozen=True, slots=True)
class WorkflowSpec:
    """A workflow. `max_parallel` bounds its running steps (0: the engine's limit alone bounds them).

    `outputs` maps names to templates. `fail_fast`: the first failure stops what runs. `timeout_s` bounds a whole run.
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


def plan_hash(document: Mapping[str, Json]) -> str:
    """The name of a plan: SHA-256, in hex, of the canonical JSON of its document (see spec_document.py)."""
    return hashlib.sha256(canonical_json(document)).hexdigest()


def canonical_json(value: Json) -> bytes:
    """Sorted keys, no blanks, UTF-8. Raises TypeError for what is no JSON."""
    return json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False).encode()


class BadInputs(UserError):
    """The inputs do not fit the workflow."""

    code = "bad-inputs"
    exit_code = 65


def require_json(value: object, what: str) -> None:
    """Raises BadInputs for a value that a journal could not write. `what` names it."""
    try:
        json.dumps(value)
    except (TypeError, ValueError, RecursionError) as error:
        raise BadInputs(f"{what} is no JSON ({error})", "give texts, numbers, lists and dicts") from None


def checked_inputs(spec: WorkflowSpec, given: Mapping[str, Json]) -> dict[str, Json]:
    """The inputs with their defaults; a workflow that declares none takes any. Raises BadInputs with all problems."""
    for name, value in given.items():
        require_json(value, f"the input {name!r}")
    if not spec.inputs:
        return dict(given)
    known = {declared.name: declared for declared in spec.inputs}
    problems = [f"{name!r} is no input of {spec.id}" for name in given if name not in known]
    values: dict[str, Json] = {}
    for name, declared in known.items():
        if name in given:
            values[name] = given[name]
            problems += _problems(declared, given[name])
        elif declared.required:
            problems.append(f"{name!r} is required")
        else:
            values[name] = declared.default
    if problems:
        raise BadInputs("; ".join(problems), f"inputs of {spec.id}: {', '.join(known)}")
    return values


def _problems(declared: InputSpec, value: Json) -> list[str]:
    fits = isinstance(value, _TYPES[declared.type]) and (declared.type == "boolean" or not isinstance(value, bool))
    if not fits:
        return [f"{declared.name!r} must be a {declared.type}, not {value!r}"]
    if declared.options and value not in declared.options:
        return [f"{declared.name!r} must be one of {', '.join(map(str, declared.options))}, not {value!r}"]
    return []


FIELDS: Final = frozenset(field.name for field in fields(StepSpec))

Column = Sequence[object]
SetSlot = Callable[[StepSpec, object], None]


def steps_of(columns: Mapping[str, Column], count: int) -> tuple[StepSpec, ...]:
    """`count` steps whose fields stand in `columns`, by field; `id` and `type` must be among them.

    Each value must be sound: such steps are not checked again (`FieldsInUse.sound`).
    """
    steps = list(map(object.__new__, repeat(_sparse(frozenset(columns)), count)))
    for name, values in columns.items():
        deque(map(_SLOTS[name], steps, values), maxlen=0)
    return tuple(steps)


@dataclass(frozen=True, slots=True)
class FieldsInUse:
    """Facts about steps that need no look into them: `fields` may hold something else than their default in some.

    `sound`: all were made by `steps_of`, whose callers have checked each field by itself.
    """

    fields: frozenset[str]
    sound: bool


def fields_in_use(steps: Sequence[StepSpec]) -> FieldsInUse:
    """Collects these facts from steps. Fills in nothing."""
    kinds = set(map(type, steps))
    in_use = [getattr(kind, "_in_use", FIELDS) for kind in kinds]
    return FieldsInUse(frozenset[str]().union(*in_use), all(hasattr(kind, "_in_use") for kind in kinds))


def default_of(name: str) -> object:
    """The default of a field of StepSpec. Mappings are shared by all that ask: nobody writes into a frozen step."""
    return _DEFAULTS[name]


@lru_cache(maxsize=SHAPES_MAX)
def _sparse(in_use: frozenset[str]) -> type[StepSpec]:
    rest = tuple((_SLOTS[name], value) for name, value in _DEFAULTS.items() if name not in in_use)

    def fill(step: StepSpec) -> None:
        for set_slot, value in rest:
            set_slot(step, value)
        object.__setattr__(step, "__class__", StepSpec)

    class SparseStep(StepSpec):
        """A StepSpec of which only `_in_use` was read so far; an unset slot is what brings Python to __getattr__."""

        __slots__ = ()
        _in_use = in_use

        def __getattr__(self, name: str) -> Any:
            fill(self)
            return object.__getattribute__(self, name)

        def __eq__(self, other: object) -> bool:
            fill(self)
            return self == other

        __hash__ = StepSpec.__hash__

        def __repr__(self) -> str:
            fill(self)
            return repr(self)

        def __reduce_ex__(self, protocol: SupportsIndex) -> str | tuple[Any, ...]:
            fill(self)
            return self.__reduce_ex__(protocol)

    return SparseStep


_SLOTS: Final = {name: cast(SetSlot, StepSpec.__dict__[name].__set__) for name in FIELDS}
_DEFAULTS: Final[dict[str, object]] = {
    field.name: field.default if field.default_factory is MISSING else field.default_factory()
    for field in fields(StepSpec)
    if field.default is not MISSING or field.default_factory is not MISSING
}
