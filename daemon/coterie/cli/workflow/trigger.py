"""`coterie workflow trigger`."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, cast

import click

from coterie.cli.options import WORKFLOWS, client_of, daemon_options
from coterie.cli.render.formatting import short_run
from coterie.cli.render.output import paint, print_json, say, show
from coterie.cli.workflow.secret_options import payload_of
from coterie.cli.workflow.typed_values import pairs
from coterie.client.calls.client import Client
from coterie.formats.documents import OutcomeDocument
from coterie_protocols.errors import UserError


@click.command("trigger", epilog="Example:  coterie workflow trigger push --ref main --directory .")
@daemon_options
@click.argument("event")
@click.option("--payload", type=click.Path(path_type=Path), metavar="FILE", help="github.event as JSON.")
@click.option("--ref", metavar="REF", help="The branch, or refs/tags/…, of a push.")
@click.option(
    "--type", "type_", metavar="TYPE", help="The activity type, as in `types`; of repository_dispatch its own."
)
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="An input of workflow_dispatch; may repeat.")
@click.option("-w", "--workflow", default="", metavar="NAME", help="Only this registered workflow.")
@click.option(
    "--directory",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Look at the workflows in DIR/.github/workflows, not at the registered ones.",
)
def trigger(
    socket: Path | None,
    as_json: bool,
    event: str,
    payload: Path | None,
    ref: str | None,
    type_: str | None,
    inputs: tuple[str, ...],
    workflow: str,
    directory: Path | None,
) -> None:
    """Start every workflow that listens to EVENT and whose filters let it through, and say of each why or why not.

    These are the registered ones, or those of a directory.
    """
    if workflow and directory is not None:
        raise UserError("--workflow names a registered one, not one of a --directory", "submit its file by itself")
    client = client_of(socket)
    told = payload_of(event, payload, ref, type_)
    if directory is None:
        request = {"event": event, "payload": told, "inputs": pairs(inputs, "--input ")}
        if workflow:
            request["workflow"] = workflow
        document = client.trigger(request)
    else:
        document = {
            "schema": "coterie.trigger/1",
            "outcomes": _trigger_directory(client, directory, event, told, inputs),
        }
    if as_json:
        print_json(document)
        return
    if not document["outcomes"]:
        say("there is no workflow to start" if directory else "no workflow is registered; or name a --directory")
    for outcome in document["outcomes"]:
        show(_line(outcome))


def _line(outcome: OutcomeDocument) -> str:
    if outcome["run"] is None:
        return f"{paint('–', 'dim')} {outcome['workflow']}: not started, {outcome['reason']}"
    return f"{paint('✓', 'green')} {outcome['workflow']}: run {short_run(outcome['run'])}, since {outcome['reason']}"


def _trigger_directory(
    client: Client, directory: Path, event: str, payload: Mapping[str, object], inputs: Sequence[str]
) -> list[OutcomeDocument]:
    """Starts the workflows of a directory for an event, and returns the effect on each, as in coterie.trigger/1."""
    from coterie.cli.workflow.file import git_facts
    from coterie.source.git.changes import changed_paths
    from coterie_protocols.workflow.pull_requests import pull_request_payload

    folder = directory / WORKFLOWS
    files = sorted(path for path in folder.glob("*") if path.suffix in (".yml", ".yaml"))
    if not files:
        raise UserError(f"{folder} has no workflows", "name the top of a repository with --directory")
    git = git_facts(directory.absolute())
    told = cast("dict[str, Any]", dict(payload))
    if event == "push":
        told = {"ref": git.get("ref", ""), "after": git.get("sha", ""), **told}
    told = pull_request_payload(event, told, git)
    changed = changed_paths(directory, event, told)
    return [_outcome(client, file, event, told, changed, inputs) for file in files]


def _outcome(
    client: Client,
    file: Path,
    event: str,
    payload: Mapping[str, Any],
    changed: Sequence[str] | None,
    inputs: Sequence[str],
) -> OutcomeDocument:
    from coterie.cli.workflow.submission import submission
    from coterie.system.given_file import workflow_content
    from coterie_protocols.workflow.plan import triggers_in
    from coterie_protocols.workflow.trigger_filters import decide

    try:
        decision = decide(triggers_in(str(file), workflow_content(file)), event, payload, changed)
        run = None
        if decision.starts:
            run = client.submit(submission(client, file, event=event, payload=payload, inputs=inputs))["run"]
    except UserError as error:
        return {"workflow": file.name, "run": None, "reason": error.message}
    return {"workflow": file.name, "run": run, "reason": decision.reason}
