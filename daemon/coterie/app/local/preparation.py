"""Prepares a local run: plans the workflow and resolves the workflows that it calls."""

import json
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import cast

import trio

from coterie.actions.runner.actions.action_finder import load_called_workflows
from coterie.actions.runner.actions.action_sources import ActionSources
from coterie.actions.runner.runs.workflow_instance import RunValues, WorkflowInstance
from coterie.app.local.request import RunRequest
from coterie.app.local.standalone_settings import load_standalone_settings
from coterie.source.git.changes import (
    build_push_payload,
    find_changed_paths,
    find_uncommitted_paths,
    simulate_ref_event,
)
from coterie.system.input_files import read_workflow_in_tree, read_workflow_text
from coterie_protocols.errors import UserError
from coterie_protocols.workflow.events.pull_requests import build_pull_request_payload
from coterie_protocols.workflow.events.trigger_filters import DEFAULT_TYPES, match_trigger
from coterie_protocols.workflow.expressions import to_text
from coterie_protocols.workflow.expressions.values import fold_case
from coterie_protocols.workflow.model import Json, RunOptions, Submission
from coterie_protocols.workflow.planning.calls import CALL, resolve_call
from coterie_protocols.workflow.planning.inputs import DISPATCH, resolve_call_inputs, resolve_inputs, stringify_inputs
from coterie_protocols.workflow.planning.plan import choose_default_event, plan_jobs, read_workflow
from coterie_protocols.workflow.planning.run_options import NotTriggered, check_matrix, select_jobs
from coterie_protocols.workflow.planning.static_contexts import (
    build_static_github_context,
    complete_payload,
    merge_git_metadata,
)
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.parser import WorkflowFile, parse_workflow_untrusted


@dataclass(frozen=True, slots=True)
class PreparedRun:
    """A run that is ready to start. `state_dir` holds the data shared by all local runs.

    `filter_reason` explains why the workflow's filters would reject the event, and is empty if they accept it.
    """

    workflow: WorkflowInstance
    sources: ActionSources
    state_dir: Path
    filter_reason: str = ""


def prepare_local_run(
    request: RunRequest,
    git: RunMetadata,
    secrets: Mapping[str, str],
    state_dir: Path,
    on_progress: Callable[[str], None],
) -> PreparedRun:
    """Plan the workflow. `git` holds the tree's Git metadata, and `on_progress` is called for each download.

    Raise InvalidWorkflow with all validation errors, or UserError for other failures.
    """
    configured = load_standalone_settings().actions
    sources = replace(
        configured,
        overrides={**configured.overrides, **{name: Path(directory) for name, directory in request.actions.items()}},
        mirrors=Path(request.action_mirrors) if request.action_mirrors else configured.mirrors,
        cache=configured.cache or state_dir / "actions",
    )
    with tempfile.TemporaryDirectory(prefix="coterie-") as temp_dir:
        workflow = trio.run(_build_workflow, request, git, secrets, sources, Path(temp_dir), on_progress)
    return PreparedRun(workflow, sources, state_dir, _find_filter_reason(workflow.submission, request))


def _find_filter_reason(submission: Submission, request: RunRequest) -> str:
    """Return why the workflow's filters would reject the event, or "" if they accept it or cannot be evaluated."""
    payload, event = submission.payload, submission.event
    if event != "push" and not (event.startswith("pull_request") and "pull_request" in payload):
        return ""
    trigger = next(trigger for trigger in submission.plan.triggers if trigger.event == event)
    types = trigger.types or DEFAULT_TYPES.get(event, ())
    changed = _list_changed_paths(submission, request) if trigger.paths or trigger.paths_ignore else None
    decision = match_trigger(trigger, event, {"action": types[0], **payload} if types else payload, changed)
    return "" if decision.starts else decision.reason


def _list_changed_paths(submission: Submission, request: RunRequest) -> list[str] | None:
    """Return the paths that the event changes. Without an explicit payload, include uncommitted changes."""
    tree = Path(request.tree)
    committed = find_changed_paths(tree, submission.event, submission.payload) if submission.git.sha else None
    if committed is None or request.payload:
        return committed
    return [*committed, *find_uncommitted_paths(tree)]


async def _build_workflow(
    request: RunRequest,
    git: RunMetadata,
    secrets: Mapping[str, str],
    sources: ActionSources,
    temp_dir: Path,
    on_progress: Callable[[str], None],
) -> WorkflowInstance:
    file, tree = Path(request.file), Path(request.tree)
    name = file.relative_to(tree).as_posix() if file.is_relative_to(tree) else file.name
    text = read_workflow_text(file)
    if request.event is not None:
        _require_event(request.event, text, name)  # checked first, so that errors in unselected files are ignored
    files = {
        name: text,
        **await load_called_workflows(
            text, partial(read_workflow_in_tree, tree), sources, temp_dir, on_progress, build_unreachable_stub
        ),
    }
    workflow, reading, needs = read_workflow(name, text, files)
    event = request.event or choose_default_event(
        [trigger.event for trigger in workflow.triggers], bool(request.inputs)
    )
    payload = {**_build_schedule_payload(event, workflow), **cast(Mapping[str, Json], request.payload)}
    if event == "push" and not payload and git.sha:
        payload = build_push_payload(tree)
    simulated, git = simulate_ref_event(tree, event, payload, git)
    payload = build_pull_request_payload(event, simulated, git, workflow.triggers)
    facts = merge_git_metadata(event, payload, git | RunMetadata(actor=request.actor) if request.actor else git)
    contexts: dict[str, Json] = {
        "github": build_static_github_context(event, payload, facts),
        "vars": dict(request.variables),
    }
    inputs = _resolve_inputs(request, event, workflow, contexts)
    if request.as_act and request.inputs:
        payload = {**payload, "inputs": {**request.inputs, **stringify_inputs(inputs)}}
    payload = complete_payload(event, payload, facts, name, inputs)
    github = {"workflow": workflow.name or name, **build_static_github_context(event, payload, facts)}
    plan = plan_jobs(name, workflow, reading, needs, {**contexts, "github": github, "inputs": inputs})
    variables = {"": dict(request.variables)}
    labels = tuple(label.lower() for label in request.labels)
    options = RunOptions(request.matrix, request.env, request.skips_other_platforms, labels)
    submission = Submission(plan, event, payload, inputs, facts, files, variables, options=options)
    submission = select_jobs(submission, request.jobs)
    if not request.as_act:
        check_matrix(request.matrix, submission.plan.jobs)
    return WorkflowInstance(submission, RunValues({"": dict(secrets)}, variables))


def _require_event(event: str, text: str, name: str) -> None:
    """Raise NotTriggered if the workflow can be parsed and has no trigger for the event."""
    workflow, _ = parse_workflow_untrusted(text)
    events = [trigger.event for trigger in workflow.triggers] if workflow is not None else []
    if events and event not in events:
        raise NotTriggered(
            f"not triggered by {event}; {name} is triggered by {', '.join(events)}", f"run it with --event {events[0]}"
        )


def _build_schedule_payload(event: str, workflow: WorkflowFile) -> dict[str, Json]:
    """Return `github.event` for a schedule event, using the workflow's first cron expression."""
    crons = [cron for trigger in workflow.triggers for cron, _ in trigger.schedules]
    return {"schedule": crons[0]} if event == "schedule" and crons else {}


def _resolve_inputs(
    request: RunRequest, event: str, workflow: WorkflowFile, contexts: Mapping[str, Json]
) -> dict[str, Json]:
    """Return the typed inputs from the payload and the command line."""
    payload_inputs = request.payload.get("inputs")
    supplied: dict[str, Json] = {
        **(cast(dict[str, Json], payload_inputs) if isinstance(payload_inputs, dict) else {}),
        **request.inputs,
    }
    if request.as_act:
        declared = {fold_case(name) for name in (workflow.interface.inputs if event == CALL else workflow.inputs)}
        supplied = {name: value for name, value in supplied.items() if fold_case(name) in declared}
    match event:
        case "workflow_dispatch":
            strings = {name: to_text(value) for name, value in supplied.items()}
            return resolve_inputs(workflow.inputs, strings, require=not request.as_act)
        case "workflow_call":
            return resolve_call_inputs(workflow.interface.inputs, supplied, contexts, typed=False)
        case _ if request.inputs and not request.as_act:
            raise UserError(f"the {event} event does not accept inputs", f"add --event {DISPATCH}")
        case _:
            return {}


def build_unreachable_stub(name: str, reason: str, callers: Mapping[str, str]) -> str:
    """Return a stub for a reusable workflow that could not be fetched. Its only job fails with `reason`.

    The stub accepts all inputs and secrets that `callers` pass to it. `callers` maps workflow names to their text.
    """
    inputs: set[str] = set()
    secrets: set[str] = set()
    for caller, text in callers.items():
        workflow, _ = parse_workflow_untrusted(text)
        for call in [job.call for job in workflow.jobs if job.call] if workflow else []:
            if resolve_call(call.uses, caller) == name:
                inputs.update(call.with_)
                secrets.update(call.secrets or ())
    step = {"name": "Fetch the workflow", "env": {"WHY": reason}, "run": 'echo "::error::$WHY"; exit 1'}
    interface: dict[str, dict[str, dict[str, str]]] = {
        "inputs": {key: {"type": "string"} for key in inputs},
        "secrets": {key: {} for key in secrets},
    }
    document = {
        "on": {CALL: interface},
        "jobs": {"unreachable": {"runs-on": "ubuntu-latest", "steps": [step]}},
    }
    return json.dumps(document)
