"""Builds the GitHub Actions jobs of a distributed run.

A divided map has three parts. One job lists and divides its items, a matrix of batches runs them, and a job with the
step's own ID gathers the results. `maps.py` has the code that they run.
"""

import math
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from coterie.engine.distributed import packages
from coterie.engine.distributed.batch_jobs import PREPARE_ENGINE, SAVE_JOURNAL, sanitize_name
from coterie.engine.distributed.conditions import build_job_condition
from coterie.engine.distributed.payload import (
    BATCH_VARIABLE,
    COMMAND,
    NAMED_STATE_DIR,
    OUTPUT_NAMES,
    ROLE_VARIABLE,
    STEP_VARIABLE,
    WORKFLOW_JOB_ID,
    RunOptions,
    find_required_steps,
    iter_with_nested,
)
from coterie.engine.executor.step_state import FILES_DIR
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.formats.generated_steps import PROJECT_VARIABLE
from coterie_protocols.names import BATCH_SUFFIX, ITEMS_SUFFIX, STATE_ACTION, STATE_LABEL
from coterie_protocols.resources import NO_RESOURCES, Resources

ANY_PEER: Final = "self-hosted"
"""A label that every peer has."""

JOB_TIMEOUT_MINUTES: Final = 7 * 24 * 60.0
"""The timeout of each job. Steps have their own timeouts, but only if the workflow sets them."""


Job = dict[str, Any]


@dataclass(frozen=True, slots=True)
class JobBuilder:
    """Without `options`, the jobs use nothing that older releases lack."""

    spec: WorkflowSpec
    has_source: bool
    options: RunOptions | None
    project: str = ""

    def build_whole_workflow(self) -> dict[str, Job]:
        name = self.spec.name or self.spec.id
        return {
            WORKFLOW_JOB_ID: self._build_job(name, list_labels(self.spec.steps), self._build_setup(self.spec.steps))
        }

    def build_steps(self) -> dict[str, Job]:
        jobs: dict[str, Job] = {}
        for step in self.spec.steps:
            if self.options is not None and step.id in self.options.maps:
                jobs[step.id + ITEMS_SUFFIX] = self._build_divider(step)
                jobs[step.id + BATCH_SUFFIX] = self._build_batches(step)
                jobs[step.id] = self._build_gatherer(step)
            else:
                jobs[step.id] = self._build_step_job(step, list_labels([step]), self._build_setup([step]))
        return jobs

    def _build_divider(self, step: StepSpec) -> Job:
        job = self._build_step_job(step, _list_requested_labels([step]), self._build_setup())
        job["name"] += " (items)"
        job["outputs"] = _forward_outputs("state", "error", "returns", "total", "batches", "window")
        job["steps"][-1]["env"][ROLE_VARIABLE] = "divide"
        return job

    def _build_batches(self, step: StepSpec) -> Job:
        job = self._build_step_job(step, list_labels([step]), [*self._build_setup(), SAVE_JOURNAL])
        division = f"needs.{step.id}{ITEMS_SUFFIX}.outputs"
        job["name"] += f" (batch {_wrap('matrix.batch')})"
        job["needs"] = [step.id + ITEMS_SUFFIX, *job.get("needs", ())]
        job["if"] = f"!cancelled() && {division}.total > 0"
        job["strategy"] = {
            "fail-fast": False,
            "max-parallel": _wrap(f"fromJSON({division}.window)"),
            "matrix": {"batch": _wrap(f"fromJSON({division}.batches)")},
        }
        job["outputs"] = _forward_outputs("progress")
        job["steps"][-1]["env"] |= {ROLE_VARIABLE: "batch", BATCH_VARIABLE: _wrap("matrix.batch")}
        return job

    def _build_gatherer(self, step: StepSpec) -> Job:
        job = self._build_step_job(step, (), [])
        job["needs"] = [step.id + ITEMS_SUFFIX, step.id + BATCH_SUFFIX]
        job["if"] = f"!cancelled() && needs.{step.id}{ITEMS_SUFFIX}.result != 'skipped'"
        job["outputs"] |= _forward_outputs("progress")
        job["steps"][-1]["env"][ROLE_VARIABLE] = "gather"
        return job

    def _build_step_job(self, step: StepSpec, labels: Sequence[str], setup: Sequence[object]) -> Job:
        job = self._build_job(step.name or step.id, labels, setup)
        needs = find_required_steps(step, self.spec)
        if needs:
            job["needs"] = list(needs)
            job["if"] = build_job_condition(step, self.spec)
        if step.tolerated:
            job["continue-on-error"] = True
        if self.spec.timeout_s is not None:
            job["timeout-minutes"] = min(JOB_TIMEOUT_MINUTES, self.spec.timeout_s / 60)
        job["steps"][-1]["env"] = {STEP_VARIABLE: step.id}
        return job

    def _build_job(self, name: str, labels: Sequence[str], setup: Sequence[object]) -> Job:
        outputs = _forward_outputs(*OUTPUT_NAMES)
        if self.options is not None:
            labels = [*labels, STATE_LABEL]
            setup = [*setup, PREPARE_ENGINE]
            outputs |= _forward_outputs("artifact", "returns")
        return {
            "name": sanitize_name(name),
            "runs-on": [ANY_PEER, *labels] if labels else ANY_PEER,
            "timeout-minutes": JOB_TIMEOUT_MINUTES,
            **({"env": {PROJECT_VARIABLE: self.project}} if self.project else {}),
            "outputs": outputs,
            "steps": [*setup, {"id": "step", "name": sanitize_name(name), "run": COMMAND}],
        }

    def _build_setup(self, executed: Iterable[StepSpec] = ()) -> list[object]:
        steps: list[object] = [{"uses": "actions/checkout@v4"}] if self.has_source else []
        if self.options is not None and self.options.requirements:
            cache = {"path": f"~/{packages.ENVIRONMENT_DIR}", "key": _wrap("steps.packages.outputs.key")}
            is_missing = "steps.cache.outputs.cache-hit != 'true'"
            steps += [
                {"id": "packages", "name": "Identify the requirements", "run": f"{packages.COMMAND} identify"},
                {"id": "cache", "uses": "actions/cache/restore@v4", "with": cache},
                {"if": is_missing, "name": "Install the requirements", "run": f"{packages.COMMAND} install"},
                {"if": is_missing, "uses": "actions/cache/save@v4", "with": cache},
            ]
        for name in {step.state for step in executed if step.state}:
            path = _wrap("runner.temp") + f"/{NAMED_STATE_DIR}/{name}/{FILES_DIR}"
            steps.append({"uses": f"{STATE_ACTION}@v1", "with": {"path": path, "name": name}})
        return steps


def _wrap(expression: str) -> str:
    return "${{ " + expression + " }}"


def _forward_outputs(*names: str) -> dict[str, str]:
    return {name: _wrap(f"steps.step.outputs.{name}") for name in names}


def list_labels(steps: Sequence[StepSpec]) -> tuple[str, ...]:
    """Return the labels of a job that runs these steps."""
    return (*_list_requested_labels(steps), *_list_resource_labels(steps))


def _list_requested_labels(steps: Iterable[StepSpec]) -> list[str]:
    labels = {label for step in steps for inner in iter_with_nested(step) for label in inner.runs_on}
    return sorted(map(sanitize_name, labels - {ANY_PEER}))


def _list_resource_labels(steps: Iterable[StepSpec]) -> tuple[str, ...]:
    """Return the labels that request the largest amount of each resource among the steps and their nested steps."""
    request = NO_RESOURCES
    for amounts in (inner.resources for step in steps for inner in iter_with_nested(step)):
        memory, disk, gpus = (math.ceil(amounts.get(name, 0)) for name in ("memory", "disk", "gpu"))
        request = request.combine(Resources(round(1000 * amounts.get("cpu", 0)), memory, disk, gpus), max)
    return request.to_labels()
