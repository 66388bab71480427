"""`coterie workflow trigger`."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, cast

import click

from coterie.cli.options import WORKFLOWS, daemon_options, get_client, single_option
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.output import colorize, print_json, print_message, print_text
from coterie.cli.workflow.secret_options import build_payload
from coterie.cli.workflow.typed_values import parse_pairs
from coterie.client.calls.client import GIT_TIMEOUT_S, Client
from coterie.formats.documents import OutcomeDocument, OutcomeErrorDocument, OutcomesDocument
from coterie_protocols.errors import UserError, format_truncated_list


@click.command("trigger", epilog="Example:  coterie workflow trigger push --ref main --directory .")
@daemon_options
@click.argument("event", required=False)
@click.option("--payload", type=click.Path(path_type=Path), metavar="FILE", help="JSON file with the event payload.")
@single_option("--ref", metavar="REF", help="Pushed branch, or refs/tags/TAG.")
@single_option(
    "--type", "type_", metavar="TYPE", help="Activity type, as in `types`, or the repository_dispatch event type."
)
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="Set a workflow_dispatch input (repeatable).")
@single_option("-w", "--workflow", default="", metavar="NAME", help="Trigger only this registered workflow.")
@click.option(
    "--directory",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Use the workflows in DIR/.github/workflows instead of the registered ones.",
)
def trigger(
    socket: Path | None,
    as_json: bool,
    event: str | None,
    payload: Path | None,
    ref: str | None,
    type_: str | None,
    inputs: tuple[str, ...],
    workflow: str,
    directory: Path | None,
) -> None:
    """Start every workflow that EVENT triggers.

    Applies to the registered workflows, or to those of --directory. Event filters are honored, and the output explains
    why each workflow did or did not start. If no run starts because of an error, the exit code is that of the error.

    With -w, EVENT defaults to workflow_dispatch, which starts a scheduled command or workflow now.
    """
    if event is None and not workflow:
        raise click.MissingParameter(param_hint="'EVENT'", param_type="argument")
    has_event = event is not None
    event = "workflow_dispatch" if event is None else event
    if workflow and directory is not None:
        raise UserError("--workflow and --directory cannot be used together", "to run one file, use `coterie submit`")
    client = get_client(socket)
    event_payload = build_payload(event, payload, ref, type_)
    if directory is None:
        request = {"event": event, "payload": event_payload, "inputs": parse_pairs(inputs, "--input ")}
        if workflow:
            request["workflow"] = workflow
        document: OutcomesDocument = client.post("/v1/triggers", request, timeout_s=GIT_TIMEOUT_S)
    else:
        document = {
            "schema": "coterie.trigger/1",
            "outcomes": _trigger_directory(client, directory, event, event_payload, inputs),
        }
    if as_json:
        print_json(document)
    elif not document["outcomes"]:
        print_message(
            "no workflows to start" if directory else "no workflows are registered; register one or pass --directory"
        )
    else:
        for outcome in document["outcomes"]:
            print_text(_format_outcome(outcome, explains_start=has_event))
    _raise_if_nothing_could_start(document["outcomes"])


def _raise_if_nothing_could_start(outcomes: Sequence[OutcomeDocument]) -> None:
    """Raise the error with the highest exit code, unless a run started: repeating the command would start it again."""
    errors = {outcome["workflow"]: error for outcome in outcomes if (error := outcome["error"])}
    if not errors or any(outcome["run"] for outcome in outcomes):
        return
    cause = max(errors.values(), key=lambda error: error["exit_code"])
    failure = UserError(
        f"could not start {format_truncated_list(errors)}", cause["hint"] or "fix the cause, and repeat the command"
    )
    failure.code, failure.exit_code = cause["code"], cause["exit_code"]
    raise failure


def _format_outcome(outcome: OutcomeDocument, *, explains_start: bool) -> str:
    if outcome["run"] is None:
        return f"{colorize('–', 'dim')} {outcome['workflow']}: not started: {outcome['reason']}"
    started = f"{colorize('✓', 'green')} {outcome['workflow']}: run {shorten_run_id(outcome['run'])}"
    return f"{started} ({outcome['reason']})" if explains_start else started


def _trigger_directory(
    client: Client, directory: Path, event: str, payload: Mapping[str, object], inputs: Sequence[str]
) -> list[OutcomeDocument]:
    """Start the workflows of a directory for an event, and return their outcomes as in coterie.trigger/1."""
    from coterie.cli.workflow.git_facts import read_git_facts
    from coterie.source.git.changes import find_changed_paths
    from coterie_protocols.workflow.events.pull_requests import build_pull_request_payload

    workflows_dir = directory / WORKFLOWS
    files = sorted(path for path in workflows_dir.glob("*") if path.suffix in (".yml", ".yaml"))
    if not files:
        raise UserError(f"{workflows_dir} has no workflows", "pass the repository root to --directory")
    git = read_git_facts(directory.absolute())
    event_payload = cast("dict[str, Any]", dict(payload))
    if event == "push":
        event_payload = {"ref": git.ref, "after": git.sha, **event_payload}
    event_payload = build_pull_request_payload(event, event_payload, git)
    changed = find_changed_paths(directory, event, event_payload)
    return [_trigger_file(client, file, event, event_payload, changed, inputs) for file in files]


def _trigger_file(
    client: Client,
    file: Path,
    event: str,
    payload: Mapping[str, Any],
    changed: Sequence[str] | None,
    inputs: Sequence[str],
) -> OutcomeDocument:
    from coterie.cli.workflow.submission import build_submission
    from coterie.system.input_files import read_workflow_bytes
    from coterie_protocols.workflow.events.trigger_filters import decide
    from coterie_protocols.workflow.planning.plan import parse_triggers

    try:
        decision = decide(parse_triggers(str(file), read_workflow_bytes(file)), event, payload, changed)
        run = None
        if decision.starts:
            run = client.submit(build_submission(client, file, event=event, payload=payload, inputs=inputs))["run"]
    except UserError as error:
        cause: OutcomeErrorDocument = {"code": error.code, "exit_code": error.exit_code, "hint": error.hint}
        return {"workflow": file.name, "run": None, "reason": error.message, "error": cause}
    return {"workflow": file.name, "run": run, "reason": decision.reason, "error": None}
