"""Convert a submission to JSON values. The fields that all jobs of a matrix share are written only once."""

import json
from collections.abc import Mapping
from typing import Final

from coterie_protocols.workflow.model import (
    DEFAULT_OPTIONS,
    Call,
    Concurrency,
    Container,
    Defaults,
    Expr,
    InputSpec,
    Interface,
    Json,
    Plan,
    PlannedJob,
    Position,
    Problem,
    RunOptions,
    Step,
    Strategy,
    Submission,
    Trigger,
)

JsonObject = dict[str, Json]

TRIGGER_FILTERS: Final = (
    *("branches", "branches_ignore", "tags", "tags_ignore", "paths", "paths_ignore", "types", "workflows"),
)


def serialize_submission(submission: Submission) -> JsonObject:
    approvers: JsonObject = {environment: list(peers) for environment, peers in submission.approvers.items()}
    shared_secrets: JsonObject = {environment: list(names) for environment, names in submission.shared_secrets.items()}
    known_skips: JsonObject = dict(submission.known_skips)
    splits: JsonObject = {
        suite: {job: list(files) for job, files in shards.items()} for suite, shards in submission.splits.items()
    }
    return {
        "plan": _serialize_plan(submission.plan),
        "event": submission.event,
        "payload": dict(submission.payload),
        "inputs": dict(submission.inputs),
        "git": _serialize_string_map(submission.git.to_map()),
        "files": dict(submission.files),
        "variables": {environment: dict(variables) for environment, variables in submission.variables.items()},
        "secrets": submission.secrets,
        **({"environments": dict(submission.environments)} if submission.environments else {}),
        **({"shared_secrets": shared_secrets} if shared_secrets else {}),
        **({"approvers": approvers} if approvers else {}),
        **({"options": _serialize_options(submission.options)} if submission.options != DEFAULT_OPTIONS else {}),
        **({"splits": splits} if splits else {}),
        **({"known_skips": known_skips} if known_skips else {}),
    }


def _serialize_options(options: RunOptions) -> JsonObject:
    return {
        "matrix": {key: list(values) for key, values in options.matrix.items()},
        "env": _serialize_string_map(options.env),
        "skip_other_platforms": options.skips_other_platforms,
        "offered_labels": list(options.offered_labels),
        "current_rules": options.has_rules_v3,
        **({"name_style": options.name_style} if options.name_style else {}),
        **({"images": _serialize_string_map(options.images)} if options.images else {}),
        **({"pattern_secrets": True} if options.has_pattern_secrets else {}),
        **({"state": True} if options.has_state else {}),
    }


def _serialize_plan(plan: Plan) -> JsonObject:
    bodies = _BodyTable()
    tasks: list[Json] = [{**_serialize_task(job), "body": bodies.intern(job)} for job in plan.jobs]
    return {
        "file": plan.file,
        "name": plan.name,
        "run_name": plan.run_name,
        "events": list(plan.events),
        "inputs": [[name, _serialize_input(spec)] for name, spec in plan.inputs.items()],
        "env": _serialize_string_map(plan.env),
        "defaults": _serialize_defaults(plan.defaults),
        "bodies": list(bodies.values),
        "jobs": tasks,
        "warnings": [_serialize_problem(problem) for problem in plan.warnings],
        "triggers": [_serialize_trigger(trigger) for trigger in plan.triggers],
        "concurrency": _serialize_concurrency(plan.concurrency),
        "interface": _serialize_interface(plan.interface),
    }


class _BodyTable:
    """The distinct job bodies, in order of first use."""

    def __init__(self) -> None:
        self.values: list[Json] = []
        self._by_text: dict[str, int] = {}
        self._by_identity: dict[tuple[int, ...], int] = {}

    def intern(self, job: PlannedJob) -> int:
        shared_fields = (
            job.position,
            job.needs,
            job.needs_jobs,
            job.steps,
            job.env,
            job.defaults,
            job.outputs,
            job.if_,
        )
        optional_fields = (job.call, job.container, job.services)
        identity = (job.stage, hash(job.job), *map(id, shared_fields), *map(id, optional_fields))
        if identity not in self._by_identity:
            body = _serialize_body(job)
            text = json.dumps(body)
            if text not in self._by_text:
                self._by_text[text] = len(self.values)
                self.values.append(body)
            self._by_identity[identity] = self._by_text[text]
        return self._by_identity[identity]


def _serialize_body(job: PlannedJob) -> JsonObject:
    return {
        "job": job.job,
        "position": _serialize_position(job.position),
        "needs": list(job.needs),
        "needs_jobs": list(job.needs_jobs),
        "stage": job.stage,
        "steps": [_serialize_step(step) for step in job.steps],
        "if": job.if_,
        "env": _serialize_string_map(job.env),
        "defaults": _serialize_defaults(job.defaults),
        "outputs": _serialize_string_map(job.outputs),
        "call": _serialize_call(job.call),
        "container": _serialize_container(job.container),
        "services": [[name, _serialize_container(service)] for name, service in job.services.items()],
        **({} if job.environment_url is None else {"environment_url": job.environment_url}),
        **({} if job.is_deployment else {"deployment": False}),
    }


def _serialize_task(job: PlannedJob) -> JsonObject:
    return {
        "id": job.id,
        "name": job.name,
        "labels": list(job.labels),
        "matrix": [[key, value] for key, value in job.matrix.items()],
        "strategy": _serialize_strategy(job.strategy),
        "timeout_minutes": _serialize_scalar(job.timeout_minutes),
        "continue_on_error": _serialize_scalar(job.continue_on_error),
        "deferred": job.deferred,
        "concurrency": _serialize_concurrency(job.concurrency),
        "environment": job.environment,
        **({"state": job.state} if job.state else {}),
    }


def _serialize_strategy(strategy: Strategy) -> Json:
    return [strategy.fail_fast, strategy.job_index, strategy.job_total, strategy.max_parallel]


def _serialize_step(step: Step) -> JsonObject:
    return {
        "id": step.id,
        "position": _serialize_position(step.position),
        "name": step.name,
        "run": step.run,
        "uses": step.uses,
        "with": _serialize_string_map(step.with_),
        "env": _serialize_string_map(step.env),
        "if": step.if_,
        "shell": step.shell,
        "working_directory": step.working_directory,
        "timeout_minutes": _serialize_scalar(step.timeout_minutes),
        "continue_on_error": _serialize_scalar(step.continue_on_error),
        "background": step.background,
        "wait": None if step.wait is None else list(step.wait),
        "cancel": step.cancel,
    }


def _serialize_input(spec: InputSpec) -> JsonObject:
    return {
        "type": spec.type,
        "required": spec.required,
        "default": spec.default,
        "options": list(spec.options),
        "description": spec.description,
    }


def _serialize_trigger(trigger: Trigger) -> JsonObject:
    filters = {name: getattr(trigger, name) for name in TRIGGER_FILTERS}
    return {
        "event": trigger.event,
        "schedules": [[cron, zone] for cron, zone in trigger.schedules],
        **{name: None if patterns is None else list(patterns) for name, patterns in filters.items()},
    }


def _serialize_interface(interface: Interface) -> JsonObject:
    return {
        "inputs": [[name, _serialize_input(spec)] for name, spec in interface.inputs.items()],
        "secrets": [[name, required] for name, required in interface.secrets.items()],
        "outputs": _serialize_string_map(interface.outputs),
    }


def _serialize_concurrency(concurrency: Concurrency | None) -> Json:
    if concurrency is None:
        return None
    return [concurrency.group, concurrency.cancel_in_progress, concurrency.pending_max]


def _serialize_call(call: Call | None) -> Json:
    if call is None:
        return None
    secrets = None if call.secrets is None else _serialize_string_map(call.secrets)
    return [call.uses, [[name, value] for name, value in call.with_.items()], secrets]


def _serialize_container(container: Container | None) -> Json:
    if container is None:
        return None
    return {
        "image": container.image,
        "env": _serialize_string_map(container.env),
        "ports": list(container.ports),
        "volumes": list(container.volumes),
        "options": container.options,
        "username": container.username,
        "password": container.password,
        "entrypoint": container.entrypoint,
        "command": container.command,
    }


def _serialize_string_map(mapping: Mapping[str, str]) -> Json:
    """Serialize a mapping as a list of pairs to preserve its order."""
    return [[key, value] for key, value in mapping.items()]


def _serialize_scalar(value: bool | float | Expr | None) -> Json:
    return {"expr": value.source} if isinstance(value, Expr) else value


def _serialize_defaults(defaults: Defaults) -> Json:
    return [defaults.shell, defaults.working_directory]


def _serialize_position(position: Position) -> Json:
    return [position.line, position.column]


def _serialize_problem(problem: Problem) -> Json:
    value_position = None if problem.holder is None else _serialize_position(problem.holder)
    return [problem.message, _serialize_position(problem.position), problem.severity, value_position]
