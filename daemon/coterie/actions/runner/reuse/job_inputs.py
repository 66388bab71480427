"""Describes a job before it starts: the inputs that every job has, and the privileged jobs that it can reach."""

import hashlib
import hmac
import json
import platform
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, replace
from functools import cache
from importlib.metadata import version
from pathlib import Path
from typing import Final

from coterie.actions.runner.caches import get_cache_scopes
from coterie.actions.runner.jobs.contexts import JobConfig, build_base_contexts, build_job_context, build_needs_context
from coterie.actions.runner.jobs.job_request import JobRequest
from coterie.actions.runner.jobs.job_trace import find_opt_out
from coterie.actions.runner.jobs.runner_settings import RunnerSettings, select_added_variables
from coterie.actions.runner.runs.workflow_instance import WorkflowInstance
from coterie.sandbox.workspace import Workspace
from coterie_protocols.clock.job_files import Cache
from coterie_protocols.identity import SigningKey
from coterie_protocols.scheduling.runs.reuse import Demand, digest_cache, digest_input
from coterie_protocols.workflow.authority.privileged_jobs import list_dependent_jobs, list_privileged_jobs
from coterie_protocols.workflow.authority.token_permissions import Permissions
from coterie_protocols.workflow.model import Json, PlannedJob
from coterie_protocols.workflow.secrets.secret_usage import ALL
from coterie_protocols.workflow.secrets.secret_validation import list_token_names

_SCHEDULING_FIELDS: Final = ("name", "if_", "concurrency", "needs", "stage")
"""The fields of a job that its steps cannot see. They often contain the ref."""
_REUSE_RULES: Final = 7
"""The protocol version that last changed what is observed about a job."""
_EXTERNAL_CONTEXTS: Final = ("github", "runner", "inputs", "vars")
"""Apart from `job`, the other contexts follow from the inputs that every job has, or from its steps."""


def find_job_obstacle(request: JobRequest, workflow: WorkflowInstance, default: Permissions) -> str:
    """Return why a job neither provides nor takes a result. `default` has its repository's default permissions."""
    job, config = request.job, request.config
    envs = ({**level.submission.plan.env, **own.env} for level, own in _iter_levels(workflow, job))
    if obstacle := find_opt_out(*envs, *(step.env for step in job.steps)):
        return obstacle
    is_given_secret = any(config.masker.reveals_secret(str(value)) for value in config.submission.inputs.values())
    is_protected = config.task.fencing_token is not None
    if is_given_secret or is_protected or is_privileged(workflow, job, default):
        return "it has a secret, an environment or a write permission"
    return ""


def _iter_levels(workflow: WorkflowInstance, job: PlannedJob) -> Iterator[tuple[WorkflowInstance, PlannedJob]]:
    """Yield a job and each of its callers, with their workflows."""
    yield workflow, job
    if workflow.parent is not None:
        yield from _iter_levels(*workflow.parent)


def has_dependencies(workflow: WorkflowInstance, job: PlannedJob) -> bool:
    """Return whether a job can receive outputs, itself or through the inputs of a call."""
    return any(own.needs_jobs for _, own in _iter_levels(workflow, job))


def describe_match(cache: Cache | None) -> str:
    return "none" if cache is None else digest_cache(cache)


def is_privileged(workflow: WorkflowInstance, job: PlannedJob, default: Permissions) -> bool:
    return not {job.job, ALL}.isdisjoint(_list_privileged(workflow, default))


def _list_privileged(workflow: WorkflowInstance, default: Permissions) -> list[str]:
    submission, parent = workflow.submission, workflow.parent
    if any(map(workflow.values.secrets.get("", {}).get, list_token_names(submission.git.host_type))):
        return list(workflow.planned)  # a stored secret replaces the token of every job
    inherited = default if parent is None else parent[0].get_permissions(parent[1], default)
    writes = "write" in inherited.values()
    return list_privileged_jobs(submission.plan.file, submission.files, submission.git.host_type, writes)


def find_gated_job(workflow: WorkflowInstance, job: PlannedJob, default: Permissions) -> str:
    """Name a privileged job that needs the job or one of its callers, directly or indirectly, whatever its `if`."""
    for level, own in _iter_levels(workflow, job):
        privileged, dependents = _list_privileged(level, default), list_dependent_jobs(level.submission.plan, own.job)
        if gated := dependents if ALL in privileged else dependents.intersection(privileged):
            return f"the privileged job {level.prefix}{min(gated)}"
    return ""


def find_readers(workflow: WorkflowInstance, job: PlannedJob, default: Permissions) -> tuple[str, str]:
    """Name a privileged job that the job's outputs can reach, and one that its artifacts can reach.

    Every job of the run can download an artifact, and every dependent job can turn an output into one. The
    privileged jobs that receive the outputs directly are those of `find_gated_job`.
    """
    privileged, dependents = _list_privileged(workflow, default), list_dependent_jobs(workflow.submission.plan, job.job)
    git = workflow.submission.git
    if workflow.parent is not None:
        outer_outputs, outer_artifacts = find_readers(*workflow.parent, default)
    elif git.ref != f"refs/heads/{git.default_branch}":  # only the default branch's files say what follows a run
        outer_outputs, outer_artifacts = "", "a privileged workflow of the default branch"
    else:
        outer_outputs, outer_artifacts = "", git.artifact_reader and f"the workflow {git.artifact_reader}"
    artifacts = f"the privileged job {workflow.prefix}{privileged[0]}" if privileged else outer_artifacts
    return artifacts if dependents else outer_outputs, artifacts


def build_demand(
    request: JobRequest, workflow: WorkflowInstance, default: Permissions, machine: dict[str, str], tree: str
) -> Demand:
    """Describe a job. `machine` has the digests from `describe_machine`."""
    config, job, store = request.config, request.job, request.store
    plan, scopes = config.submission.plan, get_cache_scopes(config.submission)
    definition = {name: value for name, value in asdict(job).items() if name not in _SCHEDULING_FIELDS}
    access = sorted(request.cache_access), sorted(request.get_permissions(default).items())
    inputs = {
        "tree": digest_input(tree),
        "definition": digest_input([definition, plan.file, plan.env, asdict(plan.defaults), access]),
        "needs": digest_input(build_needs_context(config.task.needs)),
    }
    if config.shard is not None:
        inputs["division of the tests"] = digest_input(asdict(config.shard))
    caches = store.list_caches() if "restore" in request.cache_access else ()
    return Demand(
        inputs | machine,
        tuple(cache for cache in caches if cache.scope in scopes),
        {artifact.name for artifact in store.list_artifacts()},
        *find_readers(workflow, job, default),
        any(list_dependent_jobs(level.submission.plan, own.job) for level, own in _iter_levels(workflow, job)),
        find_gated_job(workflow, job, default),
    )


def describe_machine(settings: RunnerSettings, isolation: str, key: SigningKey, image: str = "") -> dict[str, str]:
    """Return the digests of the release, the platform and the settings that steps can see.

    The digest of the job's `image` takes the place of the machine's distribution.

    Every member can read a digest, and could test guesses of a password against it. A machine that passes variables
    or credentials to its jobs therefore adds its key, and shares results only with itself.
    """
    added, mirrors = select_added_variables(settings.env), settings.mirrors
    visible = [sorted(values.items()) for values in (added, mirrors.variables, mirrors.files)]
    actions = settings.actions.skipped, sorted(settings.actions.overrides)
    text = json.dumps([visible, actions, settings.policy.network, settings.isolation.network, settings.offers_sudo])
    if added or mirrors.credentials:
        text = hmac.new(key.seed, b"coterie/reuse/1\n" + text.encode(), hashlib.sha256).hexdigest()
    return {
        "release of Coterie": digest_input(_describe_release()),
        "platform": digest_input([[platform.machine(), image] if image else _describe_platform(), isolation]),
        "machine settings": digest_input(text),
    }


@cache
def _describe_release() -> tuple[str, int]:
    """The release stands for the commits of the built-in actions, and for what is observed about a job."""
    return version("coterie"), _REUSE_RULES


@cache
def _describe_platform() -> list[str]:
    release: dict[str, str] = {}
    with suppress(OSError):
        release = platform.freedesktop_os_release()
    distribution = [release.get("ID", ""), release.get("VERSION_ID", "")] if release else [platform.node()]
    return [platform.system(), platform.machine(), *distribution]


def build_external_contexts(config: JobConfig, job: PlannedJob) -> dict[str, Json]:
    """Return the contexts that can differ between identical definitions, without the job's directories and token."""
    contexts = build_base_contexts(replace(config, workspace=Workspace(Path("/")), secrets={}), job)
    return {**{name: contexts[name] for name in _EXTERNAL_CONTEXTS}, "job": build_job_context(config, "")}
