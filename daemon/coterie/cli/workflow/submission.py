"""Build and send run requests for GitHub Actions workflows; shared by several commands."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from coterie.cli.render.output import say
from coterie.cli.workflow.secret_options import given_values, read_payload
from coterie.cli.workflow.typed_values import pairs
from coterie.client.calls.client import Client
from coterie.formats.documents import RunDocument

if TYPE_CHECKING:
    from coterie.cli.workflow.file import LocalWorkflow
    from coterie_protocols.workflow.model import Json

PRIORITIES = {"critical": 1.0, "high": 2.0, "normal": 3.0, "low": 4.0, "background": 6.0}


def submit_file(client: Client, file: Path, *, payload: Path | None = None, **options: Any) -> RunDocument:
    """Submit a run of a workflow file. `options` are passed to `build_submission`, and so are its errors."""
    return client.submit(submission(client, file, payload={} if payload is None else read_payload(payload), **options))


def submission(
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
    require_inputs: bool = True,
    secret: Sequence[str] = (),
    secret_file: Sequence[Path] = (),
    var: Sequence[str] = (),
    var_file: Sequence[Path] = (),
) -> dict[str, object]:
    """Plan a workflow file and build its run request, uploading the source tree if a step needs it.

    Raise UserError if the workflow or an option is invalid.
    """
    from coterie.cli.cluster.secrets import kept_for
    from coterie.cli.workflow.file import git_facts, needs_source, read_workflow, workflows_beside
    from coterie.client.request import upload_tree
    from coterie.source.git.git_command import source_root
    from coterie.system.given_file import workflow_text
    from coterie_protocols.workflow.known_contexts import git_of

    input_values = pairs(inputs, "--input ")
    git = git_facts(file.absolute().parent)
    values = given_values(secret, secret_file, var, var_file)
    stored_variables, repositories = kept_for(client, file.absolute().parent, workflow_text(file), values)
    workflow = read_workflow(file, event, input_values, require_inputs, git, {**stored_variables, **values.variables})
    root, path = source_root(file), file.resolve()
    called = workflows_beside(root, workflow.text)
    event_payload = _payload(workflow, root, called, git, payload or {})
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
        "git": git_of(workflow.event, event_payload, git),
        "secrets": dict(values.secrets),
        "variables": dict(values.variables),
        "files": called,
        **({"repositories": repositories} if repositories else {}),
    }
    if needs_source(workflow.plan, called.values()) and not no_source:
        request["source"] = upload_tree(client, root, say, workflow.text)
    return request


def _payload(
    workflow: "LocalWorkflow",
    root: Path,
    called: Mapping[str, str],
    git: Mapping[str, str],
    supplied: Mapping[str, object],
) -> dict[str, "Json"]:
    """Return the event payload: the supplied one, or else one derived from git."""
    from coterie.source.git.changes import push_payload
    from coterie_protocols.workflow.pull_requests import pull_request_payload

    payload = cast("dict[str, Json]", dict(supplied))
    if workflow.event == "push" and not payload and git.get("sha"):
        payload = push_payload(root, (workflow.text, *called.values()))
    return pull_request_payload(workflow.event, payload, git, workflow.plan.triggers)
