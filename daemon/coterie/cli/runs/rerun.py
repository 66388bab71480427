"""`coterie workflow rerun`."""

from pathlib import Path

import click

from coterie.cli.options import daemon_options, get_client, run_argument, text_argument
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.render.output import print_json, print_message, print_outcome
from coterie.cli.runs.control import print_command_result
from coterie.cli.runs.targets import fetch_run_title, find_target, get_target_id, is_execution
from coterie.cli.workflow.pause_options import build_pause_field, pause_for_option, require_ignored_value_files
from coterie.cli.workflow.secret_options import read_value_options, secret_options
from coterie.cli.workflow.submit import print_debug_hint, watch
from coterie.client.calls.client import Client
from coterie.formats.documents import RunOrExecutionDocument
from coterie_protocols.errors import UserError

EPILOG = """\b
Example:   coterie workflow rerun 3fk2                      all jobs
           coterie workflow rerun last --failed --watch     failed jobs
           coterie workflow rerun 3fk2 --job 'test (3.12)'  one job
"""


@click.command("rerun", epilog=EPILOG)
@daemon_options
@run_argument
@text_argument("step", required=False)
@click.option("--failed", is_flag=True, help="Rerun only unsuccessful jobs and their dependents.")
@click.option("-j", "--job", multiple=True, metavar="JOB", help="Rerun only this job and its dependents (repeatable).")
@click.option("--debug", is_flag=True, help="Pause a job when a step fails, for `coterie shell`.")
@pause_for_option
@secret_options
@click.option("--allow-untrusted", is_flag=True, help="Give those secrets even to a fork or Dependabot (admins only).")
@click.option(
    "--watch", "watching", is_flag=True, help="Watch the new run until it finishes, and exit with its result."
)
@click.pass_context
def rerun(
    context: click.Context,
    /,
    socket: Path | None,
    as_json: bool,
    run: str,
    step: str | None,
    failed: bool,
    job: tuple[str, ...],
    debug: bool,
    pause_for: float | None,
    secret: tuple[str, ...],
    secret_file: tuple[Path, ...],
    allow_untrusted: bool,
    watching: bool,
) -> None:
    """Rerun a finished RUN as a new run.

    Prints the new run's ID. It uses the same source tree, inputs, event, variables and secrets, so submit again to pick
    up code changes. Any machine can rerun a run. If this machine cannot decrypt the secrets, pass them with --secret.

    With --debug, the run gets only the secrets that you would get by submitting it, and reports no result.

    RUN can also be an execution. With STEP, only that step and its dependents run.
    """
    if step is not None and job:
        raise UserError(f"STEP ({step}) and --job ({job[0]}) cannot be used together", "pass only one of them")
    part, *others = dict.fromkeys(job or [step])
    if failed and part is not None:
        raise UserError("--failed cannot be combined with a job or step", "pass only one of them")
    pause = build_pause_field(debug, pause_for)
    client = get_client(socket)
    target = find_target(client, run)
    document: RunOrExecutionDocument
    if is_execution(target):
        if secret or secret_file:
            raise UserError("executions do not use secrets", "omit --secret and --secret-file")
        if others:
            raise UserError("an execution can be rerun from only one step", "pass --job once, or use --failed")
        if pause:
            raise UserError("an execution cannot be debugged", "omit --debug")
        document = client.command(target["id"], "rerun", {"failed": failed} if part is None else {"step": part})
    else:
        if pause:
            require_ignored_value_files(Path(), secret_file)
        secrets = read_value_options(secret, secret_file, (), ()).secrets
        selection = {"jobs": [part, *others]} if others else {"job": part}
        options = {"failed": failed, "secrets": dict(secrets), "allow_untrusted": allow_untrusted}
        document = client.rerun(target["run"], {**options, **selection, **pause})
        for warning in document.get("warnings", ()):
            print_message(f"warning: {warning}")
    if watching:
        context.exit(_watch(client, document, as_json))
    elif is_execution(document):
        print_command_result(document, as_json)
    elif as_json:
        print_json(document)
    else:
        print_outcome(
            document["run"],
            f"started {fetch_run_title(client, document)}, attempt {document['run_attempt']}; "
            f"to watch it: coterie watch {shorten_run_id(document['run'])}",
        )
        print_debug_hint(document)


def _watch(client: Client, document: RunOrExecutionDocument, as_json: bool) -> int:
    return watch(client, get_target_id(document), as_json)
