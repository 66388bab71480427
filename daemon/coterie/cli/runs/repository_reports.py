"""`coterie list --deployments` and `--timings`."""

from typing import Final

from coterie.cli.render.insights import format_deployments, list_timing_rows
from coterie.cli.render.output import print_json, print_message, print_table, print_text
from coterie.cli.render.terminal_text import flatten_line
from coterie.cli.runs.clone import find_clone
from coterie.client.calls.client import Client
from coterie.formats.humanize import format_names
from coterie.formats.short_names import matches_tail
from coterie_protocols.errors import UserError

ROWS_INSPECTED: Final = 200


def select_repository(client: Client, name: str) -> str:
    """Return the full name of the repository that ends with `name`, else of this clone, else of the only one."""
    page = client.run_rows(1, repository=name)
    names: set[str] = {*page["repositories"], *(row["repository"] for row in page["rows"])} - {""}
    if name:
        names = {name.lower()} & names or {other for other in names if matches_tail(name, other)}
    elif len(names) > 1 and (clone := find_clone()):
        names = clone.identify(client.run_rows(ROWS_INSPECTED)["rows"]) or names
    if not names:
        raise UserError(f"{name[:80] or 'no repository'} has {'no ' * bool(name)}runs", "see: coterie list")
    if len(names) > 1:
        raise UserError(flatten_line(f"several repositories match: {format_names(sorted(names))}"), "name one of them")
    return names.pop()


def print_deployments(client: Client, repository: str, as_json: bool) -> None:
    document = client.deployments(repository)
    if as_json:
        print_json(document)
        return
    for line in format_deployments(document):
        print_text(line)
    if document["environments"]:
        print_message("to deploy an earlier run again: coterie rerun RUN --job JOB")


def print_timings(client: Client, repository: str, as_json: bool) -> None:
    document = client.timings(repository)
    if as_json:
        print_json(document)
    elif rows := list_timing_rows(document):
        print_table(["workflow and job", "queue time", "run time", "runs"], rows)
    else:
        print_message(flatten_line(f"{repository} has no finished runs to measure"))
