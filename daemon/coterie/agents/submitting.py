"""Submits what an agent names: a workflow's file, or the text of one."""

from collections.abc import Mapping
from pathlib import Path

from coterie.cli.options import WorkflowPath, is_engine_workflow
from coterie.cli.workflow.submission import submit_file
from coterie.client.calls.client import Client
from coterie.client.client import Client as Handles
from coterie.formats.documents import RunDocument
from coterie.p2p.runs import input_text
from coterie.p2p.workflows import as_file
from coterie_protocols.errors import UserError

Value = str | int | float | bool
"""The types that an input of a workflow may have."""


def submit_workflow(client: Client, workflow: str, inputs: Mapping[str, Value], event: str) -> RunDocument:
    """Submits it, with the source tree around the file if a step needs it; a text has none. Returns coterie.run/1.

    Raises UserError for what the coterie cannot run.
    """
    if not workflow.strip():
        raise UserError("there is no workflow", "name a file, such as ci.yml, or give the text of one")
    with as_file(workflow) as named:
        file = WorkflowPath().convert(str(named), None, None)
        if file.is_dir():
            raise UserError(f"{file} is a folder", "name one of the workflow files in it")
        return _submit(client, file, inputs, event)


def _submit(client: Client, file: Path, inputs: Mapping[str, Value], event: str) -> RunDocument:
    if is_engine_workflow(file):
        if event:
            raise UserError("event is for GitHub Actions files", "leave it out")
        return Handles(client.path).submit(file, inputs, placement="job").document
    given = [f"{name}={input_text(value)}" for name, value in inputs.items()]
    try:
        return submit_file(client, file, inputs=given, event=event or None)
    except UserError as error:
        if "--input " in error.hint:
            error.hint = 'inputs is an object: {"NAME": "VALUE"}'
        raise
