"""Builds the GitHub Actions jobs of a distributed run.

One job lists the items of a map, and a job with the step's own ID gathers the results. In between, a dispatcher and
its pilots run the items. `maps.py` and `engine/queue/` have their code.
"""

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from coterie.engine.distributed.conditions import build_job_condition
from coterie.engine.distributed.payload import (
    COMMAND,
    NAMED_STATE_DIR,
    OUTPUT_NAMES,
    ROLE_VARIABLE,
    STEP_VARIABLE,
    WORKFLOW_JOB_ID,
    find_required_steps,
    iter_with_nested,
)
from coterie.engine.executor.step_state import FILES_DIR
from coterie.engine.model import StepSpec, WorkflowSpec
from coterie.engine.queue.listing import build_plan, count_lanes, get_child
from coterie.formats.generated_steps import EXECUTOR_INPUT, JOBS_INPUT, LANES_OUTPUT, PACKAGES_COMMAND, PACKAGES_DIR
from coterie.generated.steps import PREPARE_ENGINE, sanitize_name
from coterie.lists.pilots import DISPATCHER_STEP, PILOTS_MAX, Fleet, build_strategy
from coterie.lists.plan import ITEMS_MAX, Plan
from coterie_protocols.names import (
    BATCH_SUFFIX,
    COMMAND_LABEL,
    DISPATCH_SUFFIX,
    DISPATCHER_LABEL,
    FORMATS_LABEL,
    ITEMS_SUFFIX,
    PILOT_ACTION,
    PILOT_LABEL,
    STATE_ACTION,
    STATE_LABEL,
)
from coterie_protocols.resources import NO_RESOURCES, Resources

ANY_PEER: Final = "self-hosted"
"""A label that every peer has."""

JOB_TIMEOUT_MINUTES: Final = 7 * 24 * 60.0
"""The timeout of each job. Steps have their own timeouts, but only if the workflow sets them."""
RELEASE_LABELS: Final = (STATE_LABEL, COMMAND_LABEL, FORMATS_LABEL)
"""Every job has these, so that only machines that read the run's formats take it."""
EXECUTOR_MODULE: Final = "coterie.engine.queue.executor"

Job = dict[str, Any]


@dataclass(frozen=True, slots=True)
class JobBuilder:
    """`fleets` has the machines that could run each map."""

    spec: WorkflowSpec
    has_source: bool
    requirements: Sequence[str]
    fleets: Mapping[str, Fleet]
    env: Mapping[str, str]
    labels: Sequence[str] = ()
    """For the jobs that load the run's functions and values."""
    pilots_max: int = PILOTS_MAX
    package_secrets: Sequence[str] = ()
    """Those that the installation of the requirements gets."""

    def build_whole_workflow(self) -> dict[str, Job]:
        name = self.spec.name or self.spec.id
        return {
            WORKFLOW_JOB_ID: self._build_job(name, list_labels(self.spec.steps), self._build_setup(self.spec.steps))
        }

    def build_steps(self) -> dict[str, Job]:
        jobs: dict[str, Job] = {}
        for step in self.spec.steps:
            if step.id in self.fleets:
                jobs |= self._build_queue(step)
            else:
                jobs[step.id] = self._build_step_job(step, list_labels([step]), self._build_setup([step]))
        return jobs

    def build_list(self, plan: Plan, secrets: Sequence[str]) -> dict[str, Job]:
        """Return the jobs of a run that starts with the list of its only step."""
        [step] = self.spec.steps
        pilots = self._build_pilots(step, plan, str(count_lanes(plan)))
        pilots["steps"][-1]["env"] |= {name: _wrap(f"secrets.{name}") for name in secrets}
        return {step.id: self._build_dispatcher(step), step.id + BATCH_SUFFIX: pilots}

    def _build_queue(self, step: StepSpec) -> dict[str, Job]:
        """A dispatcher has no condition. It skips itself unless the job that it needs has `lanes`."""
        lister = self._build_lister(step)
        dispatcher = self._build_dispatcher(step)
        dispatcher["name"] += " (dispatcher)"
        dispatcher["needs"] = [step.id + ITEMS_SUFFIX]
        dispatcher["if"] = "!cancelled()"
        lanes = f"needs.{step.id}{ITEMS_SUFFIX}.outputs.{LANES_OUTPUT}"
        pilots = self._build_pilots(step, _estimate_plan(step, self.fleets[step.id]), _wrap(lanes))
        pilots["needs"] = [step.id + ITEMS_SUFFIX, *pilots.get("needs", ())]
        pilots["if"] = f"!cancelled() && {lanes} > 0"
        return {
            step.id + ITEMS_SUFFIX: lister,
            step.id + DISPATCH_SUFFIX: dispatcher,
            step.id + BATCH_SUFFIX: pilots,
            step.id: self._build_gatherer(step),
        }

    def _build_dispatcher(self, step: StepSpec) -> Job:
        return {
            "name": sanitize_name(step.name or step.id),
            "runs-on": [ANY_PEER, *RELEASE_LABELS, DISPATCHER_LABEL],
            "timeout-minutes": JOB_TIMEOUT_MINUTES,
            **({"continue-on-error": True} if step.tolerated else {}),
            "steps": [DISPATCHER_STEP],
        }

    def _build_pilots(self, step: StepSpec, plan: Plan, lanes: str) -> Job:
        job = self._build_step_job(step, [*list_labels([step]), PILOT_LABEL], self._build_setup())
        job["name"] += f" (pilot {_wrap('matrix.pilot')})"
        job["continue-on-error"] = True
        job["strategy"] = build_strategy(plan, plan.total, self.fleets[step.id], self.pilots_max)
        reporters = ("step", "packages", "install") if self.requirements else ("step",)
        job["outputs"] = {"problem": _wrap(" || ".join(f"steps.{name}.outputs.problem" for name in reporters))}
        last = job["steps"][-1]
        del last["run"]
        last["uses"] = f"{PILOT_ACTION}@v1"
        last["with"] = {JOBS_INPUT: lanes, EXECUTOR_INPUT: EXECUTOR_MODULE}
        last["env"][ROLE_VARIABLE] = "pilot"
        return job

    def _build_lister(self, step: StepSpec) -> Job:
        job = self._build_step_job(step, _list_requested_labels([step]), self._build_setup())
        job["name"] += " (items)"
        job["outputs"] = _forward_outputs("state", "error", "returns", "total", LANES_OUTPUT)
        job["steps"][-1]["env"][ROLE_VARIABLE] = "divide"
        return job

    def _build_gatherer(self, step: StepSpec) -> Job:
        job = self._build_step_job(step, (), [])
        job["needs"] = [step.id + ITEMS_SUFFIX, step.id + DISPATCH_SUFFIX]
        job["if"] = f"!cancelled() && needs.{step.id}{ITEMS_SUFFIX}.result != 'skipped'"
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
        return {
            "name": sanitize_name(name),
            "runs-on": [ANY_PEER, *labels, *RELEASE_LABELS, *self.labels],
            "timeout-minutes": JOB_TIMEOUT_MINUTES,
            **({"env": dict(self.env)} if self.env else {}),
            "outputs": _forward_outputs(*OUTPUT_NAMES),
            "steps": [*setup, PREPARE_ENGINE, {"id": "step", "name": sanitize_name(name), "run": COMMAND}],
        }

    def _build_setup(self, executed: Iterable[StepSpec] = ()) -> list[object]:
        steps: list[object] = [{"uses": "actions/checkout@v4"}] if self.has_source else []
        if self.requirements:
            cache = {"path": f"~/{PACKAGES_DIR}", "key": _wrap("steps.packages.outputs.key")}
            is_missing = "steps.cache.outputs.cache-hit != 'true'"
            secrets = {name: _wrap(f"secrets.{name}") for name in self.package_secrets}
            env = {"env": secrets} if secrets else {}
            install = {"id": "install", "name": "Install the requirements", "run": f"{PACKAGES_COMMAND} install"}
            steps += [
                {"id": "packages", "name": "Identify the requirements", "run": f"{PACKAGES_COMMAND} identify", **env},
                {"id": "cache", "uses": "actions/cache/restore@v4", "with": cache},
                {"if": is_missing, **install, **env},
                {"if": is_missing, "uses": "actions/cache/save@v4", "with": cache},
            ]
        for name in {step.state for step in executed if step.state}:
            path = _wrap("runner.temp") + f"/{NAMED_STATE_DIR}/{name}/{FILES_DIR}"
            steps.append({"uses": f"{STATE_ACTION}@v1", "with": {"path": path, "name": name}})
        return steps


def _estimate_plan(step: StepSpec, fleet: Fleet) -> Plan:
    """Return a plan with the most items that the map may turn out to have."""
    items = step.config["items"]
    max_parallel = step.config.get("max_parallel")
    total = max(1, len(items)) if isinstance(items, list) else ITEMS_MAX
    jobs = max_parallel if isinstance(max_parallel, int) else 0
    return build_plan(get_child(step), total, jobs, fleet, is_at_most_once=False)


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
