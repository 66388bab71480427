"""`coterie workflow artifacts` and `coterie workflow download`."""

import tempfile
from pathlib import Path

import click

from coterie.cli.options import daemon_options, run_argument, text_argument
from coterie.cli.render.output import print_json, print_table, say
from coterie.cli.workflow.targets import find_run, is_execution
from coterie.client.calls.client import Client
from coterie_protocols.errors import NotFound, UserError


@click.command("artifacts", epilog="Example:  coterie workflow artifacts 3fk2")
@daemon_options
@run_argument
def artifacts(socket: Path | None, as_json: bool, run: str) -> None:
    """List the artifacts that the jobs of RUN uploaded."""
    client, found = _run_of(socket, run)
    answer = client.artifacts(found)
    if as_json:
        print_json(answer)
    elif answer["artifacts"]:
        rows = [[each["name"], f"{each['size_bytes']:,}", each["blob"]] for each in answer["artifacts"]]
        print_table(["name", "bytes", "blob"], rows)
    else:
        say("the run has no artifacts")


@click.command("download", epilog="Example:  coterie workflow download 3fk2 built -o dist")
@daemon_options
@run_argument
@text_argument("name", required=False)
@click.option(
    "-o", "--output", type=click.Path(path_type=Path, file_okay=False), default=Path(), help="Where to put the files."
)
def download(socket: Path | None, as_json: bool, run: str, name: str | None, output: Path) -> None:
    """Download the artifact NAME of RUN, or all its artifacts.

    They come from whichever peer has them. Without NAME each artifact has a folder of its own.
    """
    from coterie.formats.artifact_file import artifact_folders

    client, found = _run_of(socket, run)
    names = [] if name else [each["name"] for each in client.artifacts(found)["artifacts"]]
    folders = {name: output} if name else artifact_folders(names, output)
    if not folders:
        raise NotFound("the run has no artifacts", "jobs keep files by the action actions/upload-artifact")
    counts = {each: _fetch(client, found, each, folder) for each, folder in folders.items()}
    if as_json:
        print_json({"schema": "coterie.download/1", "folder": str(output.resolve()), "files": counts})
        return
    for each, count in counts.items():
        say(f"{each}: {count} file{'' if count == 1 else 's'} in {folders[each]}")


def _run_of(socket: Path | None, wanted: str) -> tuple[Client, str]:
    client, document = find_run(socket, wanted)
    if is_execution(document):
        raise UserError("only runs of GitHub Actions files have artifacts", "see: coterie workflow status")
    return client, str(document["run"])


def _fetch(client: Client, run: str, name: str, folder: Path) -> int:
    from coterie.formats.artifact_file import unpack_artifact

    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=folder, prefix=".artifact-") as archive:
        for chunk in client.artifact(run, name):
            archive.write(chunk)
        archive.flush()
        return unpack_artifact(Path(archive.name), folder)
