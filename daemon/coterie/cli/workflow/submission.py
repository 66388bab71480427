"""Build and send run requests for GitHub Actions workflows; shared by several commands."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from coterie.cli.render.output import print_message
from coterie.cli.workflow.job_options import parse_matrix_values, read_environment
from coterie.cli.workflow.pause_options import build_pause_field, require_ignored_value_files
from coterie.cli.workflow.secret_options import read_payload, read_value_options
from coterie.cli.workflow.typed_values import parse_pairs
from coterie.client.calls.client import Client
from coterie.formats.documents import RunDocument

if TYPE_CHECKING:
    from coterie.cli.workflow.file import LocalWorkflow
    from coterie_protocols.workflow.model import Json
    from coterie_protocols.workflow.run_metadata import RunMetadata

PRIORITIES = {"critical": 1.0, "high": 2.0, "normal": 3.0, "low": 4.0, "background": 6.0}


def submit_file(client: Client, file: Path, *, payload: Path | None = None, **options: Any) -> RunDocument:
    """Submit a run of a workflow file. `options` are passed to `build_submission`, whose errors propagate."""
    return client.submit(
        build_submission(client, file, payload={} if payload is None else read_payload(payload), **options)
    )


def build_submission(
    client: Client,
    file: Path,
    *,
    inputs: Sequence[str] = (),
    event: str | None = None,
    payload: Mapping[str, object] | None = None,
    priority: float = PRIORITIES["normal"],
    placement: str = "job",
    retries: int = 0,
    care: str = "normal",
    no_source: bool = False,
    for_registration: bool = False,
    secret: Sequence[str] = (),
    secret_file: Sequence[Path] = (),
    var: Sequence[str] = (),
    var_file: Sequence[Path] = (),
    jobs: Sequence[str] = (),
    matrix: Sequence[str] = (),
    env: Sequence[str] = (),
    env_file: Sequence[Path] = (),
    skip_other_platforms: bool | None = None,
    pause_on_failure: bool = False,
    pause_for: float | None = None,
) -> dict[str, object]:
    """Plan a workflow file and build its run request, uploading the source tree if a step needs it.

    Unless it is built `for_registration`, the request must have all required inputs, and is marked as a trial run if
    the work tree has uncommitted changes. Raise UserError if the workflow or an option is invalid.
    """
    from coterie.cli.cluster.secrets import load_workflow_variables
    from coterie.cli.runs.recorded_names import fetch_recorded_names
    from coterie.cli.workflow.file import needs_source, read_called_workflows, read_workflow
    from coterie.cli.workflow.git_facts import read_git_facts
    from coterie.cli.workflow.trial_runs import find_trial_changes, warn_if_workflow_pushes
    from coterie.client.request import upload_tree
    from coterie.source.git.changes import simulate_ref_event
    from coterie.source.git.git_command import find_source_root, query_git
    from coterie.source.project import identify_project
    from coterie.source.requirements import has_action_lock, uses_actions
    from coterie.system.input_files import read_workflow_text
    from coterie_protocols.workflow.planning.run_options import check_matrix
    from coterie_protocols.workflow.planning.static_contexts import merge_git_metadata
    from coterie_protocols.workflow.run_metadata import RunMetadata

    input_values = parse_pairs(inputs, "--input ")
    git = read_git_facts(file.absolute().parent, lambda: fetch_recorded_names(client))
    values = read_value_options(secret, secret_file, var, var_file)
    stored_variables, repositories = load_workflow_variables(
        client, file.absolute().parent, read_workflow_text(file), values
    )
    workflow = read_workflow(
        file, event, input_values, not for_registration, git, {**stored_variables, **values.variables}
    )
    root, path = find_source_root(file), file.resolve()
    called = read_called_workflows(root, workflow.text)
    event_payload = _build_payload(workflow, root, git, payload or {})
    if not for_registration:
        event_payload, git = simulate_ref_event(root, workflow.event, event_payload, git)
    value_files = (*secret_file, *var_file, *env_file)
    if pause := build_pause_field(pause_on_failure, pause_for):
        require_ignored_value_files(root, value_files)
    changes = find_trial_changes(root, value_files) if git.sha else []
    if changes and not for_registration:
        git = git.with_uncommitted_changes()
    git |= RunMetadata(project=identify_project(root).encode())
    if for_registration and git.sha:
        git |= RunMetadata(root_commit=query_git(root, "rev-list", "--first-parent", "--max-parents=0", "HEAD"))
    request: dict[str, object] = {
        "file": path.relative_to(root).as_posix() if path.is_relative_to(root) else path.name,
        "text": workflow.text,
        "event": workflow.event,
        "payload": event_payload,
        "inputs": input_values,
        "priority": priority,
        "placement": placement,
        "care": care,
        "retries": retries,
        "git": merge_git_metadata(workflow.event, event_payload, git).to_map(),
        "secrets": dict(values.secrets),
        "variables": dict(values.variables),
        "files": called,
        "repositories": repositories,
    }
    matrix_values = parse_matrix_values(matrix)
    check_matrix(matrix_values, workflow.plan.jobs)
    request |= {"jobs": list(jobs), "matrix": matrix_values, "env": read_environment(env, env_file), **pause}
    request |= {} if skip_other_platforms is None else {"skip_other_platforms": skip_other_platforms}
    is_locked = has_action_lock(root) and uses_actions((workflow.text,))
    if (is_locked or needs_source(workflow.plan, called.values())) and not no_source:
        warn_if_workflow_pushes((workflow.text, *called.values()), changes)
        request["source"] = upload_tree(
            client,
            root,
            print_message,
            workflow.text,
            value_files,
            event=workflow.event,
            is_long_lived=for_registration,
        )
    return request


def _build_payload(
    workflow: "LocalWorkflow",
    root: Path,
    git: "RunMetadata",
    supplied: Mapping[str, object],
) -> dict[str, "Json"]:
    """Return the event payload: the supplied one, or else one derived from git."""
    from coterie.source.git.changes import build_push_payload
    from coterie_protocols.workflow.events.pull_requests import build_pull_request_payload

    payload = cast("dict[str, Json]", dict(supplied))
    if workflow.event == "push" and not payload and git.sha:
        payload = build_push_payload(root)
    return build_pull_request_payload(workflow.event, payload, git, workflow.plan.triggers)
