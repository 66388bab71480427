"""What a distributed run does not support, or does differently from a single engine."""

from collections.abc import Iterator
from typing import Final, Literal

from coterie.engine.distributed.payload import (
    MACHINE_RESOURCES,
    iter_nested_steps,
)
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.planning.plan_checks import get_branch_names
from coterie_protocols.errors import UserError
from coterie_protocols.names import TASKS_MAX
from coterie_protocols.workflow.syntax.steps import validate_id

Placement = Literal["job", "run"]
LISTED_STEPS_MAX: Final = 5


class NotDistributableError(UserError):
    """The workflow uses features that require all steps to run in one engine."""

    code = "cannot-spread"
    exit_code = 65


def check_distributable(spec: WorkflowSpec, placement: Placement) -> None:
    """Raise NotDistributableError, listing all reasons, if the workflow cannot run with this placement."""
    problems = list(_check_run_placement(spec) if placement == "run" else _check_job_placement(spec))
    if problems:
        raise NotDistributableError(
            f"{spec.id} cannot be distributed with placement {placement}: {'; '.join(dict.fromkeys(problems))}",
            "submit it with placement local to run all steps in one engine",
        )


def list_caveats(spec: WorkflowSpec, placement: Placement) -> tuple[str, ...]:
    """Return the ways in which the distributed run behaves differently from a single engine."""
    return () if placement == "run" else tuple(_iter_job_caveats(spec))


def _check_run_placement(spec: WorkflowSpec) -> Iterator[str]:
    if not spec.steps:
        yield "it has no steps"
    if len({step.state for step in spec.steps if step.state}) > 1:
        yield "its steps have several states, but a job has only one: use placement job"
    for step, inner in iter_nested_steps(spec):
        reason = _check_interactive(inner)
        if reason is None and inner.type == "workflow" and inner.config.get("document") is None:
            reason = "refers to a workflow by ID, which only the local engine can resolve: provide its document"
        if reason is not None:
            yield f"step '{step.id}' {reason}"


def _check_job_placement(spec: WorkflowSpec) -> Iterator[str]:
    if not spec.steps:
        yield "it has no steps"
    if len(spec.steps) + bool(spec.outputs) > TASKS_MAX:
        yield f"it has {len(spec.steps)} steps, but a run is limited to {TASKS_MAX} jobs (use map, or placement run)"
    yield from _check_ids(spec)
    for step, inner in iter_nested_steps(spec):
        reason = _check_interactive(inner)
        if reason is None and inner.type == "workflow":
            reason = "runs another workflow: submit that workflow separately, or use placement run"
        reasons = [*([] if reason is None else [reason]), *_check_step(inner)]
        yield from (f"step '{step.id}' {message}" for message in reasons)


def _check_interactive(step: StepSpec) -> str | None:
    if step.type == "input":
        return "waits for input, which a job cannot receive: use a workflow input instead"
    if step.type == "wait" and step.config.get("signal") is not None:
        return "waits for a signal, which a job cannot receive"
    if step.type == "wait" and step.config.get("execution") is not None:
        return "waits for an execution, which exists only in one machine's engine"
    return None


def _check_step(step: StepSpec) -> Iterator[str]:
    if step.merge == "first" and len(step.needs) > 1:
        yield "uses `merge: first`, but a job starts only after all of its needs have finished: use `merge: any`"
    if step.compensate is not None:
        yield "has a compensation, which requires one machine to run the whole workflow: use placement run"
    if step.key:
        yield f"has the concurrency key '{step.key}', which is not enforced across machines: use placement run"
    custom = sorted(step.resources.keys() - MACHINE_RESOURCES)
    if custom:
        yield f"uses per-machine resources ({', '.join(custom)}): use placement run, or labels"
    # GitHub Actions expressions compare strings case-insensitively.
    branches = get_branch_names(step) if step.type == "conditional" else ()
    folded = [branch.lower() for branch in branches]
    ambiguous = [branch for branch in branches if folded.count(branch.lower()) > 1]
    if ambiguous:
        yield f"has branches {' and '.join(ambiguous)}, which differ only by case: rename one"


def _check_ids(spec: WorkflowSpec) -> Iterator[str]:
    folded: dict[str, str] = {}
    for step in spec.steps:
        if validate_id(step.id) is not None:
            yield f"step id '{step.id}' is not a valid job id (it has 100 characters or starts with __): rename it"
        other = folded.setdefault(step.id.lower(), step.id)
        if other != step.id:
            yield f"step ids '{other}' and '{step.id}' differ only by case: rename one"


def _iter_job_caveats(spec: WorkflowSpec) -> Iterator[str]:
    if spec.max_parallel:
        yield "max_parallel is ignored: parallelism is limited by the machines' slots"
    if spec.fail_fast:
        yield "fail_fast is ignored: after a failure, steps that do not depend on the failed step still run"
    if spec.timeout_s is not None:
        yield f"the timeout of {spec.timeout_s:g} s applies to each step separately"
    ignored_settings = {
        "priority is ignored: all steps use the priority of the run": [
            step.id for step in spec.steps if step.priority != spec.priority
        ],
        "only the items of a map share a rate: use map": [
            step.id for step in spec.steps if step.rate or step.host_rate
        ],
        "queue_timeout is ignored: steps wait for a machine indefinitely": [
            step.id for step in spec.steps if step.queue_timeout_s is not None
        ],
    }
    for text, step_ids in ignored_settings.items():
        if step_ids:
            yield (
                f"{text} (affects "
                f"{', '.join(step_ids[:LISTED_STEPS_MAX])}{', …' if len(step_ids) > LISTED_STEPS_MAX else ''})"
            )
