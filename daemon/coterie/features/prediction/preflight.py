"""Predicts what will not work when a workflow runs here: platforms, labels, tools, tokens, events and more."""

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from coterie.actions.runner.actions.reporting_actions import REPORTING_ACTIONS, find_matching_pattern, format_skip_hint
from coterie.actions.runner.containers.engine import NoEngine, SlowEngine
from coterie.app.local.obstacle import Conflict, Obstacle
from coterie.features.prediction.engine_limits import find_container_limits
from coterie.features.prediction.invalid_images import inspect_action_images, inspect_image
from coterie.features.prediction.job_steps import ReachableStep, build_known_values, list_steps
from coterie.features.prediction.known_values import UNKNOWN, KnownValues
from coterie.features.prediction.machine import Machine
from coterie.features.prediction.published_ports import find_unavailable_ports, list_publish_options
from coterie.features.prediction.step_obstacles import StepInspector
from coterie.forge.events.served_events import ALL_SERVED_EVENTS, list_unserved
from coterie.formats.humanize import format_names
from coterie_protocols.names import CONTAINERS_LABEL, IMAGE_PREFIX
from coterie_protocols.workflow.authority.token_permissions import (
    WRITE_ALL,
    Permissions,
    names_identity,
    resolve_permissions,
)
from coterie_protocols.workflow.authority.trusted_publishing import needs_forge_identity
from coterie_protocols.workflow.expressions import to_text
from coterie_protocols.workflow.expressions.template import CLOSE, OPEN
from coterie_protocols.workflow.model import Plan, PlannedJob, Step, Submission
from coterie_protocols.workflow.planning.job_images import list_uncontained_labels, select_image_labels
from coterie_protocols.workflow.planning.run_options import is_other_platform
from coterie_protocols.workflow.secrets.secret_usage import mentions_token
from coterie_protocols.workflow.syntax.action_reference import RepositoryAction, read_reference

_CHECK_RUN_ID: Final = re.compile(r"(?<![\w.-])job(?:\.check_run_id(?![\w-])|\['check_run_id'\])", re.IGNORECASE)
_IDENTITY_USE: Final = re.compile(
    r"ACTIONS_ID_TOKEN|getIDToken|oidc|workload_identity_provider|role-to-assume|azure/login|vault-action", re.I
)


@dataclass(frozen=True, slots=True)
class Capabilities:
    """What is available to jobs.

    `find_missing_labels` returns the labels that prevent a job from running. `token_fix` says how to provide
    `github.token`, and is empty if jobs have one.
    """

    find_missing_labels: Callable[[PlannedJob], Sequence[str]]
    skips_other_platforms: bool
    skipped_actions: Collection[str]
    machine: Machine
    label_fix: str
    token_fix: str
    identity_fix: str = "only the events of an added repository get them; see: coterie oidc --help"
    """How to provide OpenID Connect tokens, or empty if jobs get them."""


@dataclass(frozen=True, slots=True)
class InspectedJob:
    """A job, the name under which it is reported, and the workflow that defines it."""

    name: str
    planned: PlannedJob
    submission: Submission
    has_event: bool = True
    """False if the submission's event and inputs are placeholders."""
    permissions: Permissions | None = None
    """None if the callers of its workflow are unknown."""


def find_obstacles(jobs: Iterable[InspectedJob], capabilities: Capabilities, root: Path) -> list[Obstacle]:
    """Return each obstacle once, with the jobs that it affects. `root` is the tree that has their local actions."""
    affected: dict[Obstacle, dict[str, bool]] = {}  # whether it is conditional, by job
    for job in jobs:
        for obstacle in _inspect_job(job, capabilities, root):
            names = affected.setdefault(replace(obstacle, is_conditional=False), {})
            names[job.name] = names.get(job.name, True) and obstacle.is_conditional
    return [
        _add_job_names(obstacle, names)
        for obstacle, names in affected.items()
        if len(names) > 1 or not isinstance(obstacle, Conflict)
    ]


def _add_job_names(obstacle: Obstacle, conditional: dict[str, bool]) -> Obstacle:
    certain, possible = ([name for name, value in conditional.items() if value is kind] for kind in (False, True))
    lists = (
        *([format_names(certain)] if certain else ()),
        *([f"possibly {format_names(possible)}"] if possible else ()),
    )
    return replace(obstacle, problem=f"{obstacle.problem}: {'; '.join(lists)}", is_conditional=not certain)


def find_undelivered_events(plans: Iterable[Plan]) -> list[Obstacle]:
    """Return the triggers that start no run even in an added repository."""
    files: dict[str, dict[str, None]] = {}
    for plan in plans:
        for event in sorted(name for trigger in plan.triggers for name in list_unserved(trigger, ALL_SERVED_EVENTS)):
            files.setdefault(event, {})[Path(plan.file).name] = None
    return [
        Obstacle(
            "event",
            f"the forge's {event} events are never delivered: {format_names(list(names))}",
            f"keep the workflow on the forge, or start it with: coterie trigger {event.partition(':')[0]}",
        )
        for event, names in files.items()
    ]


def _inspect_job(job: InspectedJob, capabilities: Capabilities, root: Path) -> Iterator[Obstacle]:
    missing = capabilities.find_missing_labels(job.planned)
    if any(map(is_other_platform, missing)):
        if not capabilities.skips_other_platforms:
            fix = "skip them with --skip-other-platforms, or add `skip_other_platforms: true` to coterie.yaml"
            yield Obstacle("platform", "Windows and macOS jobs cannot run", fix)
        return
    for label in missing:
        if label == CONTAINERS_LABEL:
            yield _explain_missing_engine(capabilities.machine)
        else:
            yield Obstacle("label", f"no machine has the label {label}", capabilities.label_fix.format(label))
    if error := capabilities.machine.isolation_error:
        yield Obstacle("sandbox", error.message, error.hint)
    values = build_known_values(job.planned, job.submission, has_event=job.has_event)
    reachable = [
        step for step in list_steps(job.planned, job.submission, values, root) if not _is_skipped(step, capabilities)
    ]
    steps = [step.definition for step in reachable]
    for step in steps:
        if (action := _get_action(step)) and find_matching_pattern(REPORTING_ACTIONS, action):
            name = action.repository.lower()
            fix = f"provide its token, or {format_skip_hint(action, step.with_)}"
            yield Obstacle("service", f"{name} reports to an outside service", fix)
    yield from _inspect_on_machine(job.planned, reachable, values, capabilities.machine, root)
    permissions, logins = _get_permissions(job), list(filter(_needs_identity, reachable))
    may_have_identity = permissions.get("id-token") == "write"
    if (steps and names_identity(permissions)) or (logins and may_have_identity):
        if needs_forge_identity(steps):
            problem = "trusted publishing and attestations do not accept Coterie's OpenID Connect tokens"
            yield Obstacle("token", problem, "give the job a secret for that service, or keep it on the forge")
        elif capabilities.identity_fix and (_uses_identity(steps) or not _uses_identity(job.planned.steps)):
            # Without a known use, even in the steps that will be skipped, the permission may be for any step.
            problem = "OpenID Connect tokens (id-token: write) are not available"
            yield Obstacle("token", problem, capabilities.identity_fix, is_conditional=not _uses_identity(steps))
    for login in logins:
        if not may_have_identity:
            problem = "a login needs an OpenID Connect token, which the job may not request"
            yield Obstacle("token", problem, "add `id-token: write` to its `permissions`", login.is_conditional)
    if capabilities.token_fix and (_uses_token(job, steps) or any(map(_needs_default_token, reachable))):
        yield Obstacle("token", "GITHUB_TOKEN is empty", capabilities.token_fix)
    git = job.submission.git
    if job.has_event and git.server_url and not git.api_url and any(map(_calls_api, reachable)):
        fix = "for Gitea or Forgejo, set GITHUB_SERVER_URL and GITHUB_API_URL (see docs/differences/forge.md)"
        yield Obstacle("context", f"actions call {git.server_url} as GitHub Enterprise", fix, is_conditional=True)
    if _uses_check_run_id(job, steps):
        fix = "identify the job by github.run_id and github.job, or keep the workflow on the forge"
        yield Obstacle("context", "job.check_run_id is empty", fix)


def _explain_missing_engine(machine: Machine) -> Obstacle:
    """The labels come from an earlier probe, which a daemon makes only when it starts."""
    engine = machine.probe_engine(machine.settings.containers)
    if isinstance(engine, SlowEngine):
        return Obstacle("service", str(engine), engine.hint, is_conditional=True)
    if isinstance(engine, NoEngine):
        return Obstacle("service", "containers and services need a container engine", engine.hint)
    return Obstacle("service", f"{engine} answers now, but did not before", "try again, after restarting any daemon")


def _get_action(step: Step) -> RepositoryAction | None:
    reference = read_reference(step.uses or "")
    return reference if isinstance(reference, RepositoryAction) else None


def _is_skipped(step: ReachableStep, capabilities: Capabilities) -> bool:
    return step.action is not None and find_matching_pattern(capabilities.skipped_actions, step.action) is not None


def _list_templates(job: InspectedJob, steps: Iterable[Step]) -> list[str]:
    texts = (text for step in steps for text in (step.run or "", *step.env.values(), *step.with_.values()))
    return [*job.submission.plan.env.values(), *job.planned.env.values(), *texts]


def _uses_token(job: InspectedJob, steps: Iterable[Step]) -> bool:
    return any(mentions_token(text, job.submission.git.host_type) for text in _list_templates(job, steps))


def _needs_default_token(step: ReachableStep) -> bool:
    """Return whether a step fails without `github.token`, although the workflow does not mention it."""
    return _calls_api(step) and "github-token" not in step.inputs


def _calls_api(step: ReachableStep) -> bool:
    return step.action is not None and step.action.key == "docker/metadata-action" and not step.may_fail


def _uses_identity(steps: Iterable[Step]) -> bool:
    texts = (text for step in steps for text in (step.uses or "", step.run or "", *step.with_, *step.with_.values()))
    return any(map(_IDENTITY_USE.search, texts))


def _get_permissions(job: InspectedJob) -> Permissions:
    if job.permissions is not None:
        return job.permissions
    is_callable = any(trigger.event == "workflow_call" for trigger in job.submission.plan.triggers)
    return resolve_permissions(job.submission, job.planned.job, caller=WRITE_ALL if is_callable else None)


def _needs_identity(step: ReachableStep) -> bool:
    """Return whether a step fails without a token. The action for AWS can also use the machine's credentials."""
    match step.action.key if step.action and not step.may_fail else "":
        case "hashicorp/vault-action":
            return step.inputs.get("method") == "jwt" and "jwtprivatekey" not in step.inputs
        case "google-github-actions/auth":
            return "workload_identity_provider" in step.inputs and "credentials_json" not in step.inputs
        case "azure/login":
            return "client-id" in step.inputs and step.inputs.keys().isdisjoint(("creds", "auth-type"))
        case _:
            return False


def _uses_check_run_id(job: InspectedJob, steps: Sequence[Step]) -> bool:
    templates = (*_list_templates(job, steps), *job.planned.outputs.values())
    expressions = (part.partition(CLOSE)[0] for text in templates for part in text.split(OPEN)[1:])
    return any(map(_CHECK_RUN_ID.search, (*expressions, *(step.if_ or "" for step in steps))))


def _inspect_on_machine(
    job: PlannedJob, steps: Iterable[ReachableStep], values: KnownValues, machine: Machine, root: Path
) -> Iterator[Obstacle]:
    for definition in (*job.services.values(), *filter(None, (job.container,))):
        if (image := values.render(definition.image).strip()) != to_text({}):  # an expression can yield a mapping
            yield from inspect_image(image.removeprefix(IMAGE_PREFIX))
        options = values.render(definition.options)
        ports = (*map(values.render, definition.ports), *list_publish_options(options))
        yield from find_unavailable_ports(ports, machine)
        if options and UNKNOWN not in options and (problem := machine.check_container_options(options)):
            yield Obstacle("sandbox", problem, machine.job_engine_remedy or "set `container_engine` to podman")
        if options and machine.is_sandboxed and not machine.job_engine_remedy:
            yield from find_container_limits(("run", *options.split()), {}, machine)
    in_container = job.container is not None and values.render(job.container.image) != ""
    labels = select_image_labels(list_uncontained_labels([job]), machine.image_labels)
    inspector = StepInspector(machine, root, in_container=in_container, image_label=next(iter(labels), ""))
    for step in steps:
        yield from inspector.inspect(step)
        yield from inspect_action_images(step)
