"""`coterie workflow register`."""

from pathlib import Path
from typing import Any

import click

from coterie.cli.options import AdvisedCommand, WorkflowPath, daemon_options, get_client, is_engine_workflow
from coterie.cli.render.output import print_json, print_message, print_outcome
from coterie.cli.workflow.registrations import format_next_start
from coterie.cli.workflow.secret_options import value_options
from coterie.cli.workflow.submission import build_submission
from coterie.cli.workflow.submit import check_schedule_options, task_options
from coterie.cli.workflow.typed_values import parse_inputs
from coterie.client.calls.client import Client
from coterie.formats.documents import RegistrationDocument
from coterie_protocols.errors import UserError


@click.command(
    "register",
    cls=AdvisedCommand,
    advice=("expected only a FILE", "use --name NAME to name the workflow"),
    epilog="Example:  coterie workflow register nightly.yml --missed latest --overlap skip",
)
@daemon_options
@click.argument("file", type=WorkflowPath())
@click.option(
    "--name",
    default="",
    help="Name to register under; replaces any workflow with that name  [default: the workflow's name, "
    "followed by its repository if another repository uses that name]",
)
@click.option(
    "--missed",
    type=click.Choice(["skip", "latest", "all"]),
    default="latest",
    show_default=True,
    help="Which scheduled runs to catch up on after all machines were offline.",
)
@click.option(
    "--overlap",
    type=click.Choice(["allow", "skip", "cancel"]),
    default="allow",
    show_default=True,
    help=(
        "What to do if a run is due while the previous one is still running: run both, skip the new one, or "
        "cancel the old one."
    ),
)
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="Set an input for every run (repeatable).")
@click.option(
    "--cron", multiple=True, metavar="TIMES", help="Cron schedule of a `coterie: 1` file, in UTC (repeatable)."
)
@task_options
@value_options
@click.option("--no-source", is_flag=True, help="Do not store the source tree, even if a step checks it out.")
def register(
    socket: Path | None,
    as_json: bool,
    file: Path,
    name: str,
    missed: str,
    overlap: str,
    cron: tuple[str, ...],
    **options: Any,
) -> None:
    """Register FILE to run on its schedule and events.

    The workflow starts on its `schedule`, when other workflows start or finish (`workflow_run`), and on matching events
    from `coterie trigger`. Each occurrence starts one run in the whole coterie, whichever machines are online.

    The file and its source tree are stored as they are now, so register again after a change. To follow the
    repository's commits instead, use `coterie repository add`.

    A `coterie: 1` file contains no schedule: pass one, such as --cron '0 3 * * *'. It runs on this machine,
    unless you add --placement job.
    """
    client = get_client(socket)
    if is_engine_workflow(file):
        document = _register_engine_file(client, file, name, cron, missed, overlap, options)
    elif cron:
        raise UserError("--cron applies only to `coterie: 1` files", f"add the schedule to {file} under `on: schedule`")
    else:
        # Required workflow_dispatch inputs are supplied at dispatch time.
        submit = build_submission(client, file, for_registration=True, **options)
        document = client.register({"name": name, "missed": missed, "overlap": overlap, "submit": submit})
    if as_json:
        print_json(document)
        return
    print_outcome(document["name"], f"registered {document['name']}")
    print_message(format_next_start(document))
    for repository in client.repositories()["repositories"]:
        for problem in repository["problems"]:
            if problem.startswith(f"{document['name']} "):
                print_message(f"warning: {problem}")


def _register_engine_file(
    client: Client, file: Path, name: str, cron: tuple[str, ...], missed: Any, overlap: Any, options: dict[str, Any]
) -> RegistrationDocument:
    from coterie.client.registration import register_scheduled
    from coterie.client.request import prepare_file
    from coterie.client.schedule import parse_schedule

    if not cron:
        raise UserError(f"{file} has no schedule", "add --cron, such as --cron '0 3 * * *' for 03:00 UTC every day")
    explicit_options = check_schedule_options(click.get_current_context())
    placement: Any = options["placement"] if "placement" in explicit_options else "run"
    prepared = prepare_file(file)
    return register_scheduled(
        client,
        name or prepared.spec.id,
        prepared,
        parse_inputs(prepared.spec, options["inputs"]),
        parse_schedule({"cron": cron, "missed": missed, "overlap": overlap, "placement": placement}),
        priority=options["priority"] if "priority" in explicit_options else None,
        with_source=not options["no_source"],
        on_warning=print_message,
    )
