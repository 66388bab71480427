"""Read and plan a local workflow file."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from coterie.cli.render.output import colorize, print_message
from coterie.source.requirements import uses_actions
from coterie.system.input_files import read_workflow_bytes, read_workflow_in_tree
from coterie_protocols.workflow.diagnostics import format_problem
from coterie_protocols.workflow.events.pull_requests import build_pull_request_payload
from coterie_protocols.workflow.model import Plan, Problem
from coterie_protocols.workflow.planning.calls import LOCAL_PREFIXES, CalledWorkflowCollector
from coterie_protocols.workflow.planning.inputs import DISPATCH
from coterie_protocols.workflow.planning.plan import choose_default_event, plan_workflow
from coterie_protocols.workflow.planning.static_contexts import build_static_github_context, merge_git_metadata
from coterie_protocols.workflow.run_metadata import RunMetadata
from coterie_protocols.workflow.syntax.parser import parse_workflow_untrusted

_NO_VARIABLES: Mapping[str, str] = {}


@dataclass(frozen=True, slots=True)
class LocalWorkflow:
    """A planned workflow file. `event` is the event that it will be submitted for."""

    path: Path
    text: str
    plan: Plan
    event: str


def read_workflow(
    path: Path,
    event: str | None,
    inputs: Mapping[str, str],
    require_inputs: bool,
    git: RunMetadata,
    variables: Mapping[str, str] = _NO_VARIABLES,
) -> LocalWorkflow:
    """Read and plan a workflow file, and print its warnings.

    Raise UserError if the file is unreadable, and InvalidWorkflow with all validation errors.
    """
    content = read_workflow_bytes(path)
    event = event or _choose_default_event(content, bool(inputs))
    payload = build_pull_request_payload(event, {}, git)
    plan = plan_workflow(
        str(path),
        content,
        event=event,
        inputs=inputs,
        github=build_static_github_context(event, payload, merge_git_metadata(event, payload, git)),
        variables=variables,
        require_inputs=require_inputs,
    )
    print_warnings(str(path), plan.warnings)
    return LocalWorkflow(path, content.decode("utf-8", "replace"), plan, event)


def print_warnings(file: str, problems: Sequence[Problem]) -> None:
    for problem in problems:
        print_message(f"{colorize('warning:', 'yellow')} {format_problem(file, problem).replace('warning: ', '')}")


def _choose_default_event(content: bytes, has_inputs: bool) -> str:
    """Return the default event. For an unparsable file the choice is irrelevant, because planning fails."""
    workflow, _ = parse_workflow_untrusted(content)
    events = [trigger.event for trigger in workflow.triggers] if workflow else []
    return choose_default_event(events or [DISPATCH], has_inputs)


def needs_source(plan: Plan, called: Collection[str] = ()) -> bool:
    """Return whether any step may need the source tree, for a checkout or a local action.

    `called` holds the texts of local reusable workflows. Any action in them is assumed to need the source tree. So are
    workflows and third-party actions from other repositories, whose steps are not known yet.
    """
    actions = (step.uses.lower() for job in plan.jobs for step in job.steps if step.uses)
    sourceless = ("actions/", "astral-sh/setup-uv@", "docker://")
    return (
        any(action.startswith("actions/checkout@") or not action.startswith(sourceless) for action in actions)
        or any(job.call is not None and not job.call.uses.startswith(LOCAL_PREFIXES) for job in plan.jobs)
        or uses_actions(called)
    )


def read_called_workflows(root: Path, text: str) -> dict[str, str]:
    """Map the `uses` reference of each local reusable workflow that is called, directly or indirectly, to its text.

    Missing files are omitted; the daemon reports them with their position.
    """
    called = CalledWorkflowCollector(text)
    for name in called.iter_pending():
        called_text = read_workflow_in_tree(root, name) if name.startswith("./") else None
        if called_text is not None:
            called.add(name, called_text)
    return called.sources
