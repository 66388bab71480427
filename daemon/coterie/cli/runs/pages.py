"""The `--web` option, which shows a page in place of a command's output."""

from urllib.parse import quote

from coterie.cli.runs.targets import find_jobs, is_execution
from coterie.client.calls.client import Client
from coterie.features import load_entries
from coterie.formats.documents import RunOrExecutionDocument
from coterie_protocols.errors import UserError


def open_run_page(client: Client, document: RunOrExecutionDocument, job: str | None, as_json: bool) -> None:
    """Open the page of a run, of one of its jobs, or of an execution. Raise UserError for a local run."""
    if "folder" in document:
        raise UserError("the dashboard does not show local runs", "omit --web")
    if is_execution(document):
        open_page(client, f"/executions/{document['id']}", as_json)
        return
    jobs = [] if job is None else find_jobs(document, job)
    suffix = f"/jobs/{quote(jobs[0], safe='')}" if len(jobs) == 1 else ""
    open_page(client, f"/runs/{document['run']}{suffix}", as_json)


def open_page(client: Client, path: str, as_json: bool) -> None:
    if not (openers := load_entries(lambda feature: feature.open_page)):
        raise UserError("this installation has no dashboard", "omit --web")
    openers[0](client, path, as_json)
