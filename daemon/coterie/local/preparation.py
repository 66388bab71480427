"""Prepares what the user asks for as a run that can begin: plans the file, and finds all that it calls."""

import json
import tempfile
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import cast

import trio

from coterie.local.request import RunRequest
from coterie.local.standalone_settings import standalone_settings
from coterie.runner.actions.action_finder import called_files
from coterie.runner.actions.action_sources import ActionSources
from coterie.runner.runs.workflow_instance import RunValues, WorkflowInstance, only_jobs
from coterie.source.git.changes import changed_paths, push_payload, uncommitted_paths
from coterie.system.given_file import text_in, workflow_text
from coterie_protocols.errors import UserError, names_like
from coterie_protocols.workflow.calls import CALL, resolved
from coterie_protocols.workflow.expressions import to_text
from coterie_protocols.workflow.expressions.values import fold
from coterie_protocols.workflow.inputs import DISPATCH, called_inputs, input_texts, typed_inputs
from coterie_protocols.workflow.known_contexts import complete_payload, git_of, known_github
from coterie_protocols.workflow.model import Json, PlannedJob, Submission
from coterie_protocols.workflow.parser import WorkflowFile, parse_workflow_untrusted
from coterie_protocols.workflow.plan import plan_jobs, read_workflow, usual_event
from coterie_protocols.workflow.pull_requests import pull_request_payload
from coterie_protocols.workflow.trigger_filters import DEFAULT_TYPES, matches


class NotInWorkflow(UserError):
    """The workflow lacks what the user asks for: with several of them, another one is meant."""


class NotTriggered(NotInWorkflow):
    """The event does not start the workflow."""

    code = "not-triggered"


@dataclass(frozen=True, slots=True)
class Prepared:
    """A run that can begin. `state` is the folder where all runs keep what they share.

    `untriggered` says why a filter of the workflow would keep the event from starting it; empty where none would.
    """

    workflow: WorkflowInstance
    sources: ActionSources
    state: Path
    untriggered: str = ""


def prepare(
    request: RunRequest, git: Mapping[str, str], secrets: Mapping[str, str], state: Path, say: Callable[[str], None]
) -> Prepared:
    """Plans the workflow. `git` is what is known of the tree; `say` hears what is fetched.

    Raises UserError, and InvalidWorkflow with every problem.
    """
    configured = standalone_settings().actions
    sources = replace(
        configured,
        overrides={**configured.overrides, **{name: Path(folder) for name, folder in request.actions.items()}},
        mirrors=Path(request.action_mirrors) if request.action_mirrors else configured.mirrors,
        cache=configured.cache or state / "actions",
    )
    with tempfile.TemporaryDirectory(prefix="coterie-") as aside:
        workflow = trio.run(_workflow, request, git, secrets, sources, Path(aside), say)
    return Prepared(workflow, sources, state, _untriggered(workflow.submission, request))


def _untriggered(submission: Submission, request: RunRequest) -> str:
    """The reason for which a filter keeps the event from starting the workflow, as far as enough is known."""
    payload, event = submission.payload, submission.event
    if event != "push" and not (event.startswith("pull_request") and "pull_request" in payload):
        return ""
    trigger = next(trigger for trigger in submission.plan.triggers if trigger.event == event)
    types = trigger.types or DEFAULT_TYPES.get(event, ())
    changed = _changed_paths(submission, request) if trigger.paths or trigger.paths_ignore else None
    decision = matches(trigger, event, {"action": types[0], **payload} if types else payload, changed)
    return "" if decision.starts else decision.reason


def _changed_paths(submission: Submission, request: RunRequest) -> list[str] | None:
    """The paths that the event touches. Where no payload is given, files count that are not committed, too."""
    tree = Path(request.tree)
    committed = changed_paths(tree, submission.event, submission.payload) if submission.git.get("sha") else None
    if committed is None or request.payload:
        return committed
    return [*committed, *uncommitted_paths(tree)]


async def _workflow(
    request: RunRequest,
    git: Mapping[str, str],
    secrets: Mapping[str, str],
    sources: ActionSources,
    aside: Path,
    say: Callable[[str], None],
) -> WorkflowInstance:
    file, tree = Path(request.file), Path(request.tree)
    name = file.relative_to(tree).as_posix() if file.is_relative_to(tree) else file.name
    text = workflow_text(file)
    if request.event is not None:
        _require_event(request.event, text, name)  # what is wrong with a file that is not meant does not matter
    files = {name: text, **await called_files(text, partial(text_in, tree), sources, aside, say, unreachable_call)}
    workflow, reading, needs = read_workflow(name, text, files)
    event = request.event or usual_event([trigger.event for trigger in workflow.triggers], bool(request.inputs))
    payload = {**_due(event, workflow), **cast(Mapping[str, Json], request.payload)}
    if event == "push" and not payload and git.get("sha"):
        payload = push_payload(tree, files.values())
    payload = pull_request_payload(event, payload, git, workflow.triggers)
    facts = git_of(event, payload, {**git, **({"actor": request.actor} if request.actor else {})})
    known: dict[str, Json] = {"github": known_github(event, payload, facts), "vars": dict(request.variables)}
    inputs = _inputs(request, event, workflow, known)
    if request.as_act and request.inputs:
        payload = {**payload, "inputs": {**request.inputs, **input_texts(inputs)}}
    payload = complete_payload(event, payload, facts, name, inputs)
    github = {"workflow": workflow.name or name, **known_github(event, payload, facts)}
    plan = plan_jobs(name, workflow, reading, needs, {**known, "github": github, "inputs": inputs})
    variables = {"": dict(request.variables)}
    submission = Submission(plan, event, payload, inputs, facts, files, variables)
    if request.jobs:
        submission = only_jobs(submission, _keys(request.jobs, submission))
    if not request.as_act:
        _check_matrix(request.matrix, submission.plan.jobs)
    return WorkflowInstance(submission, RunValues({"": dict(secrets)}, variables))


def _require_event(event: str, text: str, name: str) -> None:
    """Raises NotTriggered where the workflow can be read, and does not listen to the event."""
    workflow, _ = parse_workflow_untrusted(text)
    events = [trigger.event for trigger in workflow.triggers] if workflow is not None else []
    if events and event not in events:
        raise NotTriggered(
            f"it does not listen to {event}; {name} listens to {', '.join(events)}", f"run it with --event {events[0]}"
        )


def _due(event: str, workflow: WorkflowFile) -> dict[str, Json]:
    """The `github.event` of a schedule: its first time, as the file writes it."""
    times = [cron for trigger in workflow.triggers for cron, _ in trigger.schedules]
    return {"schedule": times[0]} if event == "schedule" and times else {}


def _inputs(request: RunRequest, event: str, workflow: WorkflowFile, known: Mapping[str, Json]) -> dict[str, Json]:
    """The typed inputs, from the payload and the command line."""
    inside = request.payload.get("inputs")
    given: dict[str, Json] = {**(cast(dict[str, Json], inside) if isinstance(inside, dict) else {}), **request.inputs}
    if request.as_act:
        declared = {fold(name) for name in (workflow.interface.inputs if event == CALL else workflow.inputs)}
        given = {name: value for name, value in given.items() if fold(name) in declared}
    match event:
        case "workflow_dispatch":
            texts = {name: to_text(value) for name, value in given.items()}
            return typed_inputs(workflow.inputs, texts, require=not request.as_act)
        case "workflow_call":
            return called_inputs(workflow.interface.inputs, given, known, typed=False)
        case _ if request.inputs and not request.as_act:
            raise UserError(f"the event {event} takes no inputs", f"add --event {DISPATCH}")
        case _:
            return {}


def _keys(wanted: tuple[str, ...], submission: Submission) -> frozenset[str]:
    """The jobs that --job names, as the file writes them. Raises UserError."""
    keys = {fold(job.job): job.job for job in submission.plan.jobs}
    for name in wanted:
        if fold(name) not in keys:
            raise UserError(f"{submission.plan.file} has no job {name!r}", names_like(name, tuple(keys.values())))
    return frozenset(keys[fold(name)] for name in wanted)


def _check_matrix(wanted: Mapping[str, tuple[str, ...]], jobs: Sequence[PlannedJob]) -> None:
    """Raises NotInWorkflow where --matrix names what no cell has, so far as the cells are known before the run."""
    if any(job.deferred for job in jobs):
        return
    for key, values in wanted.items():
        there = {to_text(value) for job in jobs for name, value in job.matrix.items() if fold(name) == fold(key)}
        if not there:
            keys = ", ".join({name: None for job in jobs for name in job.matrix}) or "none"
            raise NotInWorkflow(f"no matrix has a key {key!r}", f"the keys are: {keys}")
        if there.isdisjoint(values):
            raise NotInWorkflow(
                f"no matrix has {key}: {' or '.join(values)}", f"its values are {', '.join(sorted(there))}"
            )


def unreachable_call(name: str, why: str, callers: Mapping[str, str]) -> str:
    """Its text, which takes whatever the `callers` give it: texts of workflows by the names they are called by."""
    inputs: set[str] = set()
    secrets: set[str] = set()
    for within, text in callers.items():
        workflow, _ = parse_workflow_untrusted(text)
        for call in [job.call for job in workflow.jobs if job.call] if workflow else []:
            if resolved(call.uses, within) == name:
                inputs.update(call.with_)
                secrets.update(call.secrets or ())
    step = {"name": "Fetch the workflow", "env": {"WHY": why}, "run": 'echo "::error::$WHY"; exit 1'}
    takes: dict[str, dict[str, dict[str, str]]] = {
        "inputs": {each: {"type": "string"} for each in inputs},
        "secrets": {each: {} for each in secrets},
    }
    document = {
        "on": {CALL: takes},
        "jobs": {"unreachable": {"runs-on": "ubuntu-latest", "steps": [step]}},
    }
    return json.dumps(document)
