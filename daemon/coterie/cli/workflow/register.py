"""`coterie workflow register`."""

from pathlib import Path
from typing import Any

import click

from coterie.cli.options import AdvisedCommand, WorkflowPath, client_of, daemon_options, is_engine_workflow
from coterie.cli.render.output import give, print_json, say
from coterie.cli.workflow.registrations import next_time_in_words
from coterie.cli.workflow.secret_options import value_options
from coterie.cli.workflow.submission import submission
from coterie.cli.workflow.submit import given_to_schedule, task_options
from coterie.cli.workflow.typed_values import typed_inputs
from coterie.client.calls.client import Client
from coterie.formats.documents import RegistrationDocument
from coterie_protocols.errors import UserError


@click.command(
    "register",
    cls=AdvisedCommand,
    advice=("FILE is all that it takes", "what it is called is an option: --name NAME"),
    epilog="Example:  coterie workflow register nightly.yml --missed latest --overlap skip",
)
@daemon_options
@click.argument("file", type=WorkflowPath())
@click.option("--name", default="", help="Its name; the same name again replaces the workflow  [default: its own]")
@click.option(
    "--missed",
    type=click.Choice(["skip", "latest", "all"]),
    default="latest",
    show_default=True,
    help="Which scheduled times to make up for, if no peer was up.",
)
@click.option(
    "--overlap",
    type=click.Choice(["allow", "skip", "cancel"]),
    default="allow",
    show_default=True,
    help="If a run is due while the last one still runs: start both, skip the new one, or cancel the old one.",
)
@click.option("--input", "inputs", multiple=True, metavar="K=V", help="An input for all its runs; may repeat.")
@click.option("--cron", multiple=True, metavar="TIMES", help="When a `coterie: 1` file starts, in UTC; may repeat.")
@task_options
@value_options
@click.option("--no-source", is_flag=True, help="Keep no source tree, even where a step checks it out.")
def register(
    socket: Path | None,
    as_json: bool,
    file: Path,
    name: str,
    missed: str,
    overlap: str,
    cron: tuple[str, ...],
    **given: Any,
) -> None:
    """Start the workflow FILE by its schedule and events.

    That is at the times of its `schedule`, when runs of other workflows begin or end
    (`workflow_run`), and whenever `coterie workflow trigger` names an event for it.

    The file and its source tree are kept as they are now: register again after a change. Each time gives one run in
    the whole coterie, whichever peers are up.

    A `coterie: 1` file has no schedule of its own: give it --cron '0 3 * * *'. This machine runs it.
    """
    client = client_of(socket)
    if is_engine_workflow(file):
        document = _register_engine_file(client, file, name, cron, missed, overlap, given)
    elif cron:
        raise UserError("--cron is for `coterie: 1` files", f"write the times into {file}, below on: schedule")
    else:
        # Inputs that workflow_dispatch requires are asked for when somebody dispatches it.
        submit = submission(client, file, require_inputs=False, **given)
        document = client.register({"name": name, "missed": missed, "overlap": overlap, "submit": submit})
    if as_json:
        print_json(document)
        return
    give(document["name"])
    say(next_time_in_words(document))


def _register_engine_file(
    client: Client, file: Path, name: str, cron: tuple[str, ...], missed: Any, overlap: Any, given: dict[str, Any]
) -> RegistrationDocument:
    from coterie.client.registering import register_scheduled
    from coterie.client.request import prepare_file
    from coterie.client.schedule import schedule_of

    if not cron:
        raise UserError(
            f"{file} says nothing of when it starts", "add --cron '0 3 * * *', for every night at 3 o'clock"
        )
    said = given_to_schedule(click.get_current_context())
    prepared = prepare_file(file)
    return register_scheduled(
        client,
        name or prepared.spec.id,
        prepared,
        typed_inputs(prepared.spec, given["inputs"]),
        schedule_of({"cron": cron, "missed": missed, "overlap": overlap}),
        priority=given["priority"] if "priority" in said else None,
        with_source=not given["no_source"],
        say=say,
    )
