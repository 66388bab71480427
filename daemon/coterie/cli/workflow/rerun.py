"""`coterie workflow rerun`."""

from pathlib import Path

import click

from coterie.cli.options import client_of, daemon_options, run_argument, text_argument
from coterie.cli.render.formatting import short_run
from coterie.cli.render.output import give, print_json, say
from coterie.cli.workflow.control import show
from coterie.cli.workflow.secret_options import given_values, secret_options
from coterie.cli.workflow.targets import find_target, id_of, is_execution
from coterie.client.calls.client import Client
from coterie.formats.documents import RunOrExecutionDocument
from coterie_protocols.errors import UserError

EPILOG = """\b
Example:   coterie workflow rerun 3fk2                      all jobs
           coterie workflow rerun last --failed --watch     what failed
           coterie workflow rerun 3fk2 --job 'test (3.12)'  one job
"""


@click.command("rerun", epilog=EPILOG)
@daemon_options
@run_argument
@text_argument("step", required=False)
@click.option("--failed", is_flag=True, help="Only what did not succeed, and what depends on it; the rest is kept.")
@click.option("-j", "--job", metavar="JOB", help="Only this job (its name or id), and what depends on it; as STEP.")
@secret_options
@click.option("--watch", "watching", is_flag=True, help="Follow the new run to its end; the exit code is its result.")
@click.pass_context
def rerun(
    context: click.Context,
    /,
    socket: Path | None,
    as_json: bool,
    run: str,
    step: str | None,
    failed: bool,
    job: str | None,
    secret: tuple[str, ...],
    secret_file: tuple[Path, ...],
    watching: bool,
) -> None:
    """Run an ended RUN again, as a new run, and print its id.

    It has the same source tree, inputs, event, variables and secrets: after a change of code, submit again. It may be
    given on any machine of the coterie. One that cannot open the secrets says so, and takes them by --secret.

    RUN may be an execution too. With STEP only that step runs, and what depends on it.
    """
    if step is not None and job is not None:
        raise UserError(f"STEP and --job are the same: {step} and {job}", "give one of them")
    part = step if job is None else job
    if failed and part is not None:
        raise UserError("--failed and one job or step are two different things", "give one of them")
    client = client_of(socket)
    found = find_target(client, run)
    document: RunOrExecutionDocument
    if is_execution(found):
        if secret or secret_file:
            raise UserError("an execution has no secrets", "leave out --secret and --secret-file")
        document = client.command(found["id"], "rerun", {"failed": failed} if part is None else {"step": part})
    else:
        secrets = given_values(secret, secret_file, (), ()).secrets
        document = client.rerun(found["run"], {"failed": failed, "job": part, "secrets": dict(secrets)})
    if watching:
        context.exit(_watch(client, document, as_json))
    elif is_execution(document):
        show(document, as_json)
    elif as_json:
        print_json(document)
    else:
        give(document["run"])
        say(f"attempt {document['run_attempt']}; follow it with: coterie workflow watch {short_run(document['run'])}")


def _watch(client: Client, document: RunOrExecutionDocument, as_json: bool) -> int:
    from coterie.cli.workflow.submit import watch

    return watch(client, id_of(document), as_json)
