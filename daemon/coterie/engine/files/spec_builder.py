"""Conversion of workflow file models to specs."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, cast

from coterie.engine.files.file_model import ChildFile, ResourcesFile, RetryFile, StepFile, WorkFile, WorkflowHead
from coterie.engine.model import InputSpec, Json, StepSpec, WorkflowSpec
from coterie.engine.planning.spec_document import spec_to_json
from coterie.engine.retry import NO_RETRY, RETRYABLE, RetryConfig
from coterie_protocols.workflow.model import Position

UNKNOWN_POSITION: Final = Position(0, 0)
CONDITIONAL: Final = "conditional"


def build_workflow_spec(file: WorkflowHead, id_: str, steps: tuple[StepSpec, ...]) -> WorkflowSpec:
    return WorkflowSpec(
        id=id_,
        name=file.name,
        steps=steps,
        inputs=tuple(
            InputSpec(name)
            if declared is None
            else InputSpec(
                name, declared.type, declared.required, declared.default, declared.description, tuple(declared.options)
            )
            for name, declared in file.inputs.items()
        ),
        variables=file.variables,
        outputs=file.outputs,
        max_parallel=file.max_parallel,
        fail_fast=file.fail_fast,
        timeout_s=file.timeout,
        priority=float(file.priority),
    )


def build_step_spec(
    id_: str,
    file: StepFile,
    config: Mapping[str, Json],
    arms: Mapping[str, str],
    position: Position = UNKNOWN_POSITION,
    undo_config: Mapping[str, Json] | None = None,
) -> StepSpec:
    """Build a StepSpec.

    `arms` maps each conditional step that lists this step in a `then` to the branch name; those steps become
    dependencies. `config` holds the type-specific fields of the step, and `undo_config` those of its compensation.
    """
    needs = (file.needs,) if isinstance(file.needs, str) else tuple(file.needs)
    undo = file.compensate
    return StepSpec(
        id=id_,
        needs=(*needs, *(conditional for conditional in arms if conditional not in needs)),
        merge=file.merge,
        arms=arms,
        if_=file.if_,
        compensate=None
        if undo is None
        else build_compensation(id_, undo, undo_config or get_type_fields(undo), position),
        line=position.line,
        column=position.column,
        **_get_child_fields(file, config),
    )


def build_child_document(file: ChildFile, config: Mapping[str, Json]) -> dict[str, Json]:
    """Build the JSON for a map step's child, as stored in the map's config."""
    spec = WorkflowSpec("map", steps=(StepSpec(id="child", **_get_child_fields(file, config)),))
    document: dict[str, Json] = spec_to_json(spec)["steps"][0]
    return {name: value for name, value in document.items() if name != "id"}


def build_compensation(
    id_: str, file: WorkFile, config: Mapping[str, Json], position: Position = UNKNOWN_POSITION
) -> StepSpec:
    """Build the step that undoes step `id_`."""
    return StepSpec(
        id=f"{id_}-undo",
        needs=(id_,),
        line=position.line,
        column=position.column,
        **_get_work_fields(file, config),
    )


def get_type_fields(file: WorkFile) -> dict[str, Json]:
    """Return the fields that are specific to the step's type."""
    return dict(file.model_extra or {})


def _get_work_fields(file: WorkFile, config: Mapping[str, Json]) -> dict[str, Any]:
    return {
        "type": file.type,
        "name": file.name,
        "config": config,
        "timeout_s": file.timeout,
        "total_timeout_s": file.total_timeout,
        "retry": _build_retry_config(file.retry),
    }


def _get_child_fields(file: ChildFile, config: Mapping[str, Json]) -> dict[str, Any]:
    return {
        **_get_work_fields(file, config),
        "queue_timeout_s": file.queue_timeout,
        "heartbeat_timeout_s": file.heartbeat_timeout,
        "priority": float(file.priority),
        "resources": _get_resource_amounts(file.resources),
        "key": file.key,
        "tolerated": file.continue_on_error,
        "rate": file.rate or 0.0,
        "host_rate": file.host_rate or 0.0,
        "batch_size": file.batch_size,
        "runs_on": (file.runs_on,) if isinstance(file.runs_on, str) else tuple(file.runs_on),
    }


def _build_retry_config(file: int | RetryFile | None) -> RetryConfig:
    """Build the retry policy. Raise BadRetryConfig if it is invalid."""
    if file is None:
        return NO_RETRY
    if isinstance(file, int):
        return RetryConfig(max_attempts=file)
    return RetryConfig(
        max_attempts=file.max_attempts,
        base_delay=file.base_delay,
        max_delay=file.max_delay,
        exponential_base=float(file.exponential_base),
        jitter=file.jitter,
        retryable_errors=RETRYABLE if file.retryable_errors is None else frozenset(file.retryable_errors),
    )


def _get_resource_amounts(file: ResourcesFile | None) -> dict[str, float]:
    if file is None:
        return {}
    amounts = {"cpu": file.cpu, "memory": file.memory, "disk": file.disk, **(file.model_extra or {})}
    return {name: float(amount) for name, amount in amounts.items() if amount is not None}


@dataclass(frozen=True, slots=True)
class ThenEntry:
    """An entry in a `then` list.

    `conditional` is the ID of the conditional step, and `branch` is the index of its branch `branch_name`. `index` is
    the entry's index in the list, and `step` is the ID that the entry names.
    """

    conditional: str
    branch: int
    branch_name: str
    index: int
    step: str


def find_then_entries(steps: Mapping[str, Any]) -> list[ThenEntry]:
    """Return the `then` entries of all conditional steps."""
    return [
        ThenEntry(conditional, branch_index, str(branch.get("name")), index, id_)
        for conditional, step in steps.items()
        for branch_index, branch in enumerate(_get_branches(step))
        for index, id_ in enumerate(_get_then_list(branch))
        if isinstance(id_, str)
    ]


def _get_then_list(branch: Mapping[str, Any]) -> list[Any]:
    return branch["then"] if isinstance(branch.get("then"), list) else []


def _get_branches(step: Any) -> list[Mapping[str, Any]]:
    if not isinstance(step, Mapping) or cast(Mapping[str, Any], step).get("type") != CONDITIONAL:
        return []
    fields = cast(Mapping[str, Any], step)
    items: list[Any] = fields["branches"] if isinstance(fields.get("branches"), list) else []
    return [cast(Mapping[str, Any], branch) if isinstance(branch, Mapping) else {} for branch in items]
