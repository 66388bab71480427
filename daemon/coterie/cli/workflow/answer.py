"""`coterie workflow answer`."""

import sys
from pathlib import Path
from typing import Any

import click

from coterie.cli.options import client_of, daemon_options, run_argument, text_argument
from coterie.cli.render.execution_table import answer_command
from coterie.cli.render.formatting import short_run
from coterie.cli.workflow.control import show
from coterie.cli.workflow.targets import find_execution
from coterie.cli.workflow.typed_values import ask_person, described, filled, pairs
from coterie.client.calls.client import Document
from coterie.formats.documents import ExecutionDocument
from coterie.system.given_file import json_in, read_given
from coterie_protocols.errors import UserError

ANSWER_BYTES_MAX = 1024 * 1024


class NothingAsked(UserError):
    """The step is not waiting for input."""

    code = "not-asked"


@click.command("answer", epilog="Example:  coterie workflow answer ex-01kajq approve ok=yes note='ship it'")
@daemon_options
@run_argument
@text_argument("step")
@click.argument("values", nargs=-1, metavar="[K=V]...")
@click.option(
    "--json-file",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Read the answer from a JSON file; use - for stdin.",
)
def answer(
    socket: Path | None, as_json: bool, run: str, step: str, values: tuple[str, ...], json_file: Path | None
) -> None:
    """Answer the `input` step STEP of an execution.

    Values are converted to the types of the form's fields. Without values, prompts for each field in the terminal.
    """
    client = client_of(socket)
    execution = find_execution(client, run, "answer")
    form = _form(execution, step)
    value = _answer(form, step, values, json_file)
    show(client.command(execution["id"], "answer", {"step": step, "value": value}), as_json)


def _form(execution: ExecutionDocument, step: str) -> Document:
    for ask in execution["asks"]:
        if ask["step"] == step:
            form: Document = ask["form"]
            return form
    commands = [answer_command(execution, ask) for ask in execution["asks"]]
    hint = (
        f"steps waiting for input: {'; '.join(commands)}"
        if commands
        else f"{execution['id']} has no steps waiting for input"
    )
    if execution["ended_at"]:
        hint = f"it has finished ({execution['status']}); to rerun: coterie workflow rerun {short_run(execution['id'])}"
    raise NothingAsked(f"{step} is not waiting for input", hint)


def _answer(form: Document, step: str, values: tuple[str, ...], json_file: Path | None) -> Any:
    if json_file is not None:
        if values:
            raise UserError("K=V and --json-file cannot be used together", "pass only one of them")
        return json_in(json_file, read_given(json_file, ANSWER_BYTES_MAX, "pass a JSON file with --json-file"))
    if values or not form.get("properties"):
        return filled(form, pairs(values, ""))
    if not sys.stdin.isatty():
        raise UserError(
            "no answer was supplied, and there is no terminal to prompt in", f"pass K=V values; {described(form)}"
        )
    return ask_person(form, step)
