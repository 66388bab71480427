"""`coterie state`: save a job's progress for its later attempts."""

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.render.output import print_json, print_message
from coterie.features.state.request import request_save


@click.group("state", cls=CommandGroup)
def state() -> None:
    """Save a job's progress for its later attempts.

    A job's state is the directory that it names in a step with `uses: coterie/state@v1`.
    """


@state.command("save", epilog="Example:  coterie state save")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def save(as_json: bool) -> None:
    """Save the state of the job that runs this command.

    Returns once a second machine has the save, or says that none can take it. If the command fails, the previous save
    stays.
    """
    message = request_save()
    if as_json:
        print_json({"schema": "coterie.state-saved/1", "message": message})
    else:
        print_message(message)
