"""Submits a workflow that an agent supplies as a file path or as text."""

from collections.abc import Mapping
from pathlib import Path

from coterie.cli.options import WorkflowPath, is_engine_workflow
from coterie.cli.workflow.submission import submit_file
from coterie.client.calls.client import Client
from coterie.client.client import Client as Handles
from coterie.formats.documents import RunDocument
from coterie.p2p.runs import format_input
from coterie.p2p.workflows import ensure_workflow_file
from coterie_protocols.errors import UserError

InputValue = str | int | float | bool
"""The allowed types of a workflow input."""


def submit_workflow(
    client: Client, workflow: str, inputs: Mapping[str, InputValue], event: str, debug: bool = False
) -> RunDocument:
    """Submit a workflow and return a coterie.run/1 document.

    A file's source tree is included if a step needs it; inline text has no source tree. Raise UserError if the coterie
    cannot run the workflow.
    """
    if not workflow.strip():
        raise UserError("`workflow` is empty", "pass a file path, such as ci.yml, or the workflow's text")
    with ensure_workflow_file(workflow) as path:
        file = WorkflowPath().convert(str(path), None, None)
        if file.is_dir():
            raise UserError(f"{file} is a directory", "specify one of the workflow files in it")
        return _submit(client, file, inputs, event, debug)


def _submit(client: Client, file: Path, inputs: Mapping[str, InputValue], event: str, debug: bool) -> RunDocument:
    if is_engine_workflow(file):
        if event or debug:
            raise UserError(f"`{'event' if event else 'debug'}` only applies to GitHub Actions workflows", "omit it")
        return Handles(client.path).submit(file, inputs, placement="job").document
    assignments = [f"{name}={format_input(value)}" for name, value in inputs.items()]
    try:
        return submit_file(client, file, inputs=assignments, event=event or None, pause_on_failure=debug)
    except UserError as error:
        if "--input " in error.hint:
            error.hint = 'pass inputs as an object: {"NAME": "VALUE"}'
        raise
