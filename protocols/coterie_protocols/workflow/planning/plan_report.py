"""Format a plan as the JSON output of `coterie workflow plan --json`."""

from typing import Final

from coterie_protocols.workflow.model import Expr, InputSpec, Json, Plan, PlannedJob, Problem, Step

PLAN_SCHEMA: Final = "coterie.plan/1"


def plan_to_json(plan: Plan) -> dict[str, Json]:
    """Return the plan and its stages as JSON. The keys are stable and versioned by `PLAN_SCHEMA`."""
    count = 1 + max((job.stage for job in plan.jobs), default=-1)
    stages: list[list[Json]] = [[] for _ in range(count)]
    for job in plan.jobs:
        stages[job.stage].append(job.id)
    return {
        "schema": PLAN_SCHEMA,
        "file": plan.file,
        "name": plan.name,
        "run_name": plan.run_name,
        "events": list(plan.events),
        "inputs": {name: _serialize_input(spec) for name, spec in plan.inputs.items()},
        "stages": [list(stage) for stage in stages],
        "jobs": [_serialize_job(job) for job in plan.jobs],
        "warnings": [_serialize_warning(problem) for problem in plan.warnings],
    }


def _serialize_input(spec: InputSpec) -> Json:
    return {
        "type": spec.type,
        "required": spec.required,
        "default": spec.default,
        "options": list(spec.options),
        "description": spec.description,
    }


def _serialize_job(job: PlannedJob) -> Json:
    return {
        "id": job.id,
        "job": job.job,
        "name": job.name,
        "stage": job.stage,
        "needs": list(job.needs),
        "labels": list(job.labels),
        "if": job.if_,
        "matrix": dict(job.matrix),
        "timeout_minutes": _serialize_scalar(job.timeout_minutes),
        "continue_on_error": _serialize_scalar(job.continue_on_error),
        "deferred": job.deferred,
        "calls": job.call.uses if job.call else None,
        "environment": job.environment,
        "concurrency": job.concurrency.group if job.concurrency else None,
        "steps": [_serialize_step(step) for step in job.steps],
        "line": job.position.line,
    }


def _serialize_step(step: Step) -> Json:
    return {
        "id": step.id,
        "name": step.name or step.uses or _format_default_name(step.run or ""),
        "kind": "run" if step.uses is None else "uses",
        "uses": step.uses,
        "if": step.if_,
        "line": step.position.line,
    }


def _format_default_name(script: str) -> str:
    lines = script.strip().splitlines()
    return f"Run {lines[0]}" if lines else "Run"


def _serialize_scalar(value: bool | float | Expr | None) -> Json:
    return f"${{{{ {value.source} }}}}" if isinstance(value, Expr) else value


def _serialize_warning(problem: Problem) -> Json:
    return {"message": problem.message, "line": problem.position.line, "column": problem.position.column}
