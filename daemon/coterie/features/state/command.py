"""`coterie state`: save a job's progress, and manage the states that pass from run to run."""

import os
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from coterie.cli.lazy import CommandGroup
from coterie.cli.options import (
    Command,
    daemon_options,
    get_client,
    parse_repository_option,
    reject_empty,
    single_option,
)
from coterie.cli.render.formatting import format_age
from coterie.cli.render.output import print_json, print_message, print_table
from coterie.features.state.request import request_save
from coterie.formats.humanize import format_binary_size
from coterie_protocols.names import RUN_CHARS_SHOWN

if TYPE_CHECKING:
    from coterie.formats.documents import NamedStateDocument, NamedStatesDocument

REQUEST_S_MAX: Final = 7200.0
"""The daemon asks the other machines, and may have to copy a state."""


@click.group("state", cls=CommandGroup)
def state() -> None:
    """Save a job's progress, and manage named states.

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


def _state_arguments(command: Command) -> Command:
    for decorate in (
        single_option(
            "--machine",
            metavar="NAME",
            callback=reject_empty,
            help="A private state of a machine that may only submit.",
        ),
        single_option(
            "--ref", metavar="REF", callback=reject_empty, help="The branch or ref.  [default: the default branch]"
        ),
        single_option("--repository", metavar="NAME", help="A state of this repository's own runs."),
        click.argument("name"),
        daemon_options,
    ):
        command = decorate(command)
    return command


def _build_query(selection: dict[str, str | None]) -> dict[str, object]:
    return {**selection, "repository": parse_repository_option(selection["repository"])}


@state.command("list", epilog="Example:  coterie state list")
@daemon_options
def list_states(socket: Path | None, as_json: bool) -> None:
    """List the named states and their versions, the current one first."""
    document: NamedStatesDocument = get_client(socket).get("/v1/states", timeout_s=REQUEST_S_MAX)
    if as_json:
        print_json(document)
        return
    if not document["states"]:
        print_message("there is no named state; to keep one, give `coterie/state@v1` a `name`")
        return
    rows = [row for item in document["states"] for row in _list_rows(item)]
    print_table(["NAME", "SCOPE", "VERSION", "SAVED", "RUN", "SIZE", "MACHINES"], rows)
    for item in document["states"]:
        if item["writer"]:
            print_message(f"{item['name']} is being written by {item['writer']}")
        if item["problem"]:
            print_message(f"{item['name']} is unavailable: {item['problem']}")


def _list_rows(item: "NamedStateDocument") -> list[list[str]]:
    scope = "submitted runs"
    if item["repository"]:
        scope = f"{item['repository']} {item['ref'].removeprefix('refs/heads/')}"
    elif item["machine"]:
        scope = f"private to {item['machine']}"
    return [
        [
            item["name"],
            scope,
            str(version["number"]),
            format_age(version["saved_at"]) if sys.stdout.isatty() else version["saved_at"],
            version["run"][:RUN_CHARS_SHOWN] or "upload",
            format_binary_size(version["size_bytes"]),
            ", ".join(version["holders"]) or "none reachable",
        ]
        for version in item["versions"]
    ]


@state.command("download", epilog="Example:  coterie state download prices data")
@_state_arguments
@click.argument("directory", type=click.Path(file_okay=False, path_type=Path), required=False)
@single_option(
    "--version", type=int, metavar="N", help="A version from `coterie state list`.  [default: the current one]"
)
def download(
    socket: Path | None, as_json: bool, directory: Path | None, version: int | None, **selection: str | None
) -> None:
    """Copy the state NAME to a new DIRECTORY, by default NAME."""
    from coterie.features.state.named.directories import download_directory

    directory = directory or Path(str(selection["name"]))
    download_directory(get_client(socket), {**_build_query(selection), "version": version}, directory)
    if as_json:
        print_json({"schema": "coterie.state-downloaded/1", "directory": str(directory)})
    else:
        print_message(f"downloaded the state {selection['name']} to {directory}")


@state.command("upload", epilog="Example:  coterie state upload prices data")
@_state_arguments
@click.argument("directory", type=click.Path(exists=True, file_okay=False, path_type=Path), required=False)
@single_option("--version", type=int, metavar="N", help="Roll back to this version, instead of reading a directory.")
@click.option("--include", multiple=True, metavar="FILE", help="Upload this file although it has credentials.")
@click.option("--exclude", multiple=True, metavar="PATTERN", help="Keep these files here, as in .gitignore.")
def upload(
    socket: Path | None,
    as_json: bool,
    directory: Path | None,
    version: int | None,
    include: tuple[str, ...],
    exclude: tuple[str, ...],
    **selection: str | None,
) -> None:
    """Replace the state NAME by DIRECTORY, or by an earlier version."""
    from coterie.features.state.named.directories import upload_directory
    from coterie.source.seeds import select_seed
    from coterie.source.selection import Selection

    if (directory is None) == (version is None):
        raise click.UsageError("give either a DIRECTORY or --version")
    client = get_client(socket)
    query = _build_query(selection)
    if directory is None:
        document: NamedStateDocument = client.post(
            "/v1/states/rollback", timeout_s=REQUEST_S_MAX, version=version, **query
        )
    else:
        tree = Selection(Path(os.path.abspath(directory)), exclude, included=include)
        document = upload_directory(client, query, directory, select_seed(tree, directory))
    if as_json:
        print_json(document)
        return
    current = document["versions"][0]
    print_message(
        f"the state {document['name']} is now version {current['number']}, on {', '.join(current['holders'])}"
    )


@state.command("remove", epilog="Example:  coterie state remove prices")
@_state_arguments
def remove(socket: Path | None, as_json: bool, **selection: str | None) -> None:
    """Delete all versions of the state NAME. The next run starts a new one."""
    query = _build_query(selection)
    document: NamedStateDocument = get_client(socket).post("/v1/states/remove", timeout_s=REQUEST_S_MAX, **query)
    if as_json:
        print_json(document)
    else:
        print_message(f"removed the state {document['name']}")
