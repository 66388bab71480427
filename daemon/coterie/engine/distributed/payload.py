"""Builds and reads the event payload that carries a workflow and its inputs to the jobs of a run.

A step receives the event as a file, so its content is never interpreted by a shell or an expression, and it is not
subject to size limits on environment variables.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any, Final, cast

from coterie.engine.functions import binding
from coterie.engine.functions.objects import STORED, read_stored
from coterie.engine.model import Json, StepSpec, WorkflowSpec
from coterie.engine.planning.spec_document import parse_nested_step, spec_from_json, spec_to_bytes
from coterie.engine.templates import find_condition_references, find_template_references
from coterie.formats.generated_steps import RUN_MODULE
from coterie.lists.pilots import Fleet
from coterie_protocols.errors import UserError

KEY: Final = "coterie"
SCHEMA: Final = "coterie.spread/4"
"""Its `workflow` can be a reference to an artifact."""
STORED_SCHEMAS: Final = ("coterie.spread/1", "coterie.spread/2", "coterie.spread/3")
"""Stored runs and schedules have these too. The first two lack `options`, and the third lacks `options.queue`."""

WORKFLOW_JOB_ID: Final = "workflow"
"""The ID of the job that runs an entire workflow on one peer."""

ROLE_VARIABLE: Final = "COTERIE_MAP_ROLE"
EVENT_VARIABLE: Final = "COTERIE_EVENT_PATH"
"""Takes the place of GITHUB_EVENT_PATH in a step that has no script."""
NAMED_STATE_DIR: Final = "coterie-named-state"
STEP_VARIABLE: Final = "COTERIE_STEP"
"""The environment variable that names the step for a job to run. If unset, the job runs the whole workflow."""

OUTPUT_NAMES: Final = ("state", "arm", "result", "value", "error", "artifact", "returns", "warnings")
"""The outputs of each job.

- `state`: completed, failed or skipped.
- `arm`: the branch that a conditional step chose.
- `result`: the result as JSON.
- `value`: the result as functions receive it, if JSON cannot represent it.
- `error`: the failure message.
- `artifact`: the artifact that has a large result instead.
- `returns`: see `RunOptions`. Only the first job has it.
- `warnings`: a line for each warning that the caller gets.
"""

MACHINE_RESOURCES: Final = frozenset({"cpu", "memory", "disk", "gpu"})
"""Resources that describe a machine's capacity. All other resources are user-defined."""

COMMAND: Final = f"{RUN_MODULE} coterie.engine.remote_step"


@dataclass(frozen=True, slots=True)
class QueueOptions:
    """`maps` has the machines that could run each map at the submission."""

    maps: Mapping[str, Fleet] = field(default_factory=dict[str, Fleet])
    is_at_most_once: bool = False
    has_exact_results: bool = False
    """Whether only the caller reads the results, as with `Client.map`."""
    is_strict: bool = False
    """Whether an item that leaves files fails its map. Releases before 0.8.0 do not set it."""
    env: Mapping[str, str] = field(default_factory=dict[str, str])
    """The variables of the pilots."""


@dataclass(frozen=True, slots=True)
class RunOptions:
    """What the jobs get besides the workflow.

    `returned_steps` are those whose results are in the workflow's value. `returns` is that value as JSON text, with
    references to those steps, for clients that lack the workflow's function.
    """

    requirements: Sequence[str] = ()
    returned_steps: Sequence[str] = ()
    returns: str = ""
    queue: QueueOptions | None = QueueOptions()
    """None only in a stored run or schedule, whose functions return their results as plain JSON."""


def build_payload(spec: WorkflowSpec, inputs: Mapping[str, Json], options: RunOptions) -> dict[str, Json]:
    """Build the event payload of a run."""
    workflow = json.loads(spec_to_bytes(spec))
    return {KEY: {"schema": SCHEMA, "workflow": workflow, "inputs": dict(inputs), "options": asdict(options)}}


def read_payload(event: object) -> tuple[WorkflowSpec, dict[str, Json], RunOptions | None]:
    """Return the workflow, its inputs and its options. Raise UserError if this version does not support the event."""
    payload = cast("dict[str, Any]", event).get(KEY) if isinstance(event, dict) else None
    if not isinstance(payload, dict):
        raise UserError(
            "the event of this run does not contain an engine workflow", "start the run with `coterie submit`"
        )
    document = cast("dict[str, Any]", payload)
    if document.get("schema") not in (SCHEMA, *STORED_SCHEMAS):
        raise UserError(
            f"unsupported payload schema {document.get('schema')!r}: this peer supports up to {SCHEMA}",
            "upgrade all peers to the same version of coterie",
        )
    options = _read_options(document["options"]) if "options" in document else None
    workflow = document["workflow"]
    if STORED in workflow:
        workflow = json.loads(read_stored(*workflow[STORED]))
    return spec_from_json(workflow), dict(document["inputs"]), options


def _read_options(document: dict[str, Any]) -> RunOptions:
    if document.get("maps"):
        raise UserError("this run has batches, which only releases before 0.8.0 can run", "submit the workflow again")
    queue = document.get("queue")
    if queue is not None:
        queue = QueueOptions(**queue | {"maps": {step: Fleet(**fleet) for step, fleet in queue["maps"].items()}})
    return RunOptions(document["requirements"], document["returned_steps"], document["returns"], queue)


def read_json(path: Path) -> object:
    """Read a JSON file written by the runner. Raise UserError if it is unreadable."""
    try:
        value: object = json.loads(path.read_bytes())
    except (OSError, ValueError) as error:
        raise UserError(f"cannot read {path}: {error}", "this command only works as a step of a job") from None
    return value


def iter_with_nested(step: StepSpec) -> Iterator[StepSpec]:
    """Yield the step and, if it is a map step, its nested steps at every depth."""
    yield step
    inner = step.config.get("step")
    if step.type == "map" and isinstance(inner, Mapping):
        yield from iter_with_nested(parse_nested_step(cast("Mapping[str, Any]", inner)))


def find_required_steps(step: StepSpec, spec: WorkflowSpec) -> tuple[str, ...]:
    """Return the IDs of the steps whose results this step reads: its needs, then other referenced steps, each once."""
    referenced = set[str]().union(*map(_find_references, iter_with_nested(step)))
    others = [other.id for other in spec.steps if other.id in referenced and other.id != step.id]
    return tuple(dict.fromkeys((*step.needs, *others)))


def _find_references(step: StepSpec) -> set[str]:
    used = find_template_references(step.config)
    for expression in _iter_bare_expressions(step):
        used |= find_condition_references(expression)
    arguments = binding.find_references([step.config.get("args"), step.config.get("kwargs")])
    return {*used.steps, *used.needs, *arguments}


def _iter_bare_expressions(step: StepSpec) -> Iterator[str]:
    """Yield the step's expressions that are written without `${{ }}`."""
    yield step.if_
    expression = step.config.get("expression")
    if step.type == "process" and isinstance(expression, str):
        yield expression
    branches: Json = step.config.get("branches")
    if step.type == "conditional" and isinstance(branches, list):
        for branch in cast("Iterable[Json]", branches):
            condition = cast("dict[str, Any]", branch).get("if") if isinstance(branch, dict) else None
            if isinstance(condition, str):
                yield condition


def iter_nested_steps(spec: WorkflowSpec) -> Iterator[tuple[StepSpec, StepSpec]]:
    """Yield (step, inner) for each step, where `inner` is the step itself and then each of its nested steps."""
    return ((step, inner) for step in spec.steps for inner in iter_with_nested(step))
