"""`coterie exec`: run a command on the coterie, once or for each item."""

import os
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import click

from coterie.cli.options import daemon_options, get_client, single_option
from coterie.system.locations import get_large_temporary_dir
from coterie_protocols.errors import UserError


def _parse_quantity(context: click.Context, parameter: click.Parameter, text: str | None) -> float | None:
    if text is None:
        return None
    from coterie.formats.quantities import parse_duration_s, parse_rate  # slow to import

    try:
        value = parse_rate(text) if parameter.name == "rate" else parse_duration_s(text)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    if value <= 0:
        raise click.BadParameter("must be greater than 0")
    return value


@click.command(
    "exec",
    context_settings={"allow_interspersed_args": False},
    epilog="Example:  coterie exec --each urls.txt -- python3 scrape.py {}",
)
@daemon_options
@single_option(
    "--each", type=click.Path(path_type=Path), metavar="FILE", help="Run once for each line. - is standard input."
)
@click.option("--each-file", multiple=True, metavar="PATTERN", help="Run once for each file that matches. Quote it.")
@click.option("--on", multiple=True, metavar="LABEL", help="A label that the machine must have, or its name.")
@click.option("--output", "outputs", multiple=True, metavar="DIR", help="Bring back what the command writes there.")
@click.option("--include", multiple=True, metavar="PATTERN", help="Also send these files, which Git ignores.")
@single_option("--state", metavar="DIR", help="Save this directory, for another machine to continue from.")
@single_option("--name", metavar="NAME", help="Name the run, and pass its --state to the next one.")
@single_option("--cron", metavar="SCHEDULE", help="Run it on this schedule, in UTC. Needs --name.")
@single_option("--setup", metavar="COMMAND", help="A shell command that runs first, once in each job.")
@click.option("--env", multiple=True, metavar="K[=V]", help="Set a variable. Every machine can read it.")
@click.option(
    "--secret", multiple=True, metavar="NAME", help="Set a masked variable, from your environment or `coterie secret`."
)
@single_option(
    "-j", "--jobs", type=click.IntRange(1), metavar="N", help="Items at a time, in total.  [default: one for each slot]"
)
@single_option("--rate", callback=_parse_quantity, metavar="RATE", help="Starts in total, such as 10/s or 100/m.")
@single_option("--batch-size", type=click.IntRange(1), metavar="N", help="Items in each job.")
@single_option("--retries", type=click.IntRange(0, 100), default=0, metavar="N", help="Try again after a failure.")
@single_option(
    "--timeout", callback=_parse_quantity, metavar="TIME", help="Limit each try, such as 30s.  [default: none]"
)
@click.option("--detach", is_flag=True, help="Print the run's ID, and do not wait.")
@single_option("--resume", metavar="RUN", help="Wait for a run or retry its failures, and deliver its output.")
@single_option(
    "--failed",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    metavar="FILE",
    help="Write the items that did not succeed.",
)
@click.option("--force", is_flag=True, help="Replace output files that were changed locally.")
@click.argument("arguments", nargs=-1, metavar="-- COMMAND...")
@click.pass_context
def exec_command(
    context: click.Context,
    /,
    socket: Path | None,
    as_json: bool,
    detach: bool,
    resume: str | None,
    failed: Path | None,
    force: bool,
    **values: Any,
) -> None:
    """Run a command on your machines, once or for each item.

    The command runs in a copy of the current directory. Its standard output is printed when the run ends, in the order
    of the items. Ctrl-C cancels the run.

    {} stands for the item, {.} for the item without its extension, {/} for its base name, and {/.} for both. Without
    any of these, the item is the last argument. No shell reads it.
    """
    from coterie.features.exec.options import Options, parse_directory, parse_outputs
    from coterie.features.exec.outcome import DeliveryOptions
    from coterie.features.exec.records import Destination
    from coterie.features.exec.session import Session

    outputs = parse_outputs(values.pop("outputs"))
    if values["state"] is not None:
        values["state"] = parse_directory("--state", values["state"])
    options = Options(outputs=outputs, **values)
    if resume is None:
        options.check()
    elif any(values.values()):
        raise UserError("--resume keeps the run's command and options", "to change them, use --failed and a new --each")
    _check_delivery(as_json, failed, is_waiting=not detach and not options.cron)
    delivery = DeliveryOptions(Destination(os.getcwd(), outputs), force, failed)
    try:
        with TemporaryDirectory(prefix="coterie-", dir=get_large_temporary_dir()) as scratch:
            session = Session(get_client(socket), delivery, detach, as_json, Path(scratch))
            code = session.start(options) if resume is None else session.resume(resume)
    except BrokenPipeError:
        raise
    except OSError as error:
        raise UserError(f"cannot use {error.filename or 'a file'}: {error.strerror}") from None
    context.exit(code)


def _check_delivery(as_json: bool, failed: Path | None, *, is_waiting: bool) -> None:
    if as_json and is_waiting:
        raise UserError("--json needs --detach or --cron, because standard output is the command's", "omit it")
    if failed is not None and not is_waiting:
        raise UserError("--failed needs the end of the run", "use it later, with --resume")
    if failed is not None and not failed.parent.is_dir():
        raise UserError(f"the directory {failed.parent} does not exist", "create it, or change --failed")
