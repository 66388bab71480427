"""`coterie workflow answer`."""

import sys
from pathlib import Path
from typing import Any

import click

from coterie.cli.options import daemon_options, get_client, run_argument, text_argument
from coterie.cli.render.execution_table import format_answer_command
from coterie.cli.render.formatting import shorten_run_id
from coterie.cli.runs.control import print_command_result
from coterie.cli.runs.targets import find_execution
from coterie.cli.workflow.typed_values import describe_form, parse_form_answers, parse_pairs, prompt_form
from coterie.client.calls.client import Document
from coterie.formats.documents import ExecutionDocument
from coterie.system.input_files import parse_json_file, read_input_file
from coterie_protocols.errors import UserError

ANSWER_BYTES_MAX = 1024 * 1024


class NotWaitingForInput(UserError):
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
    client = get_client(socket)
    execution = find_execution(client, run, "answer")
    form = _find_form(execution, step)
    value = _read_answer(form, step, values, json_file)
    print_command_result(client.command(execution["id"], "answer", {"step": step, "value": value}), as_json)


def _find_form(execution: ExecutionDocument, step: str) -> Document:
    for ask in execution["asks"]:
        if ask["step"] == step:
            form: Document = ask["form"]
            return form
    commands = [format_answer_command(execution, ask) for ask in execution["asks"]]
    hint = (
        f"steps waiting for input: {'; '.join(commands)}"
        if commands
        else f"{execution['id']} has no steps waiting for input"
    )
    if execution["ended_at"]:
        hint = f"it has finished ({execution['status']}); to rerun: coterie rerun {shorten_run_id(execution['id'])}"
    raise NotWaitingForInput(f"{step} is not waiting for input", hint)


def _read_answer(form: Document, step: str, values: tuple[str, ...], json_file: Path | None) -> Any:
    if json_file is not None:
        if values:
            raise UserError("K=V and --json-file cannot be used together", "pass only one of them")
        return parse_json_file(
            json_file, read_input_file(json_file, ANSWER_BYTES_MAX, "pass a JSON file with --json-file")
        )
    if values or not form.get("properties"):
        return parse_form_answers(form, parse_pairs(values, ""))
    if not sys.stdin.isatty():
        raise UserError(
            "no answer was supplied, and there is no terminal to prompt in", f"pass K=V values; {describe_form(form)}"
        )
    return prompt_form(form, step)
