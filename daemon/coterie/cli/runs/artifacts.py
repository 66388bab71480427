"""`coterie workflow artifacts` and `coterie workflow download`."""

import tempfile
from pathlib import Path

import click

from coterie.cli.options import daemon_options, text_argument
from coterie.cli.render.output import print_json, print_message, print_table
from coterie.cli.runs.newest import newest_run_argument
from coterie.cli.runs.targets import find_run, is_execution
from coterie.client.calls.client import Client
from coterie_protocols.errors import NotFound, UserError


@click.command("artifacts", epilog="Example:  coterie workflow artifacts 3fk2")
@daemon_options
@newest_run_argument
def artifacts(socket: Path | None, as_json: bool, run: str) -> None:
    """List the artifacts uploaded by RUN."""
    client, run_id = _find_actions_run(socket, run)
    response = client.artifacts(run_id)
    if as_json:
        print_json(response)
    elif response["artifacts"]:
        rows = [
            [artifact["name"], f"{artifact['size_bytes']:,}", artifact["blob"]] for artifact in response["artifacts"]
        ]
        print_table(["name", "bytes", "blob"], rows)
    else:
        print_message("the run has no artifacts")


@click.command("download", epilog="Example:  coterie workflow download 3fk2 built -o dist")
@daemon_options
@newest_run_argument
@text_argument("name", required=False)
@click.option(
    "-o", "--output", type=click.Path(path_type=Path, file_okay=False), default=Path(), help="Destination directory."
)
def download(socket: Path | None, as_json: bool, run: str, name: str | None, output: Path) -> None:
    """Download the artifact NAME of RUN, or all its artifacts.

    Artifacts are fetched from any machine that has them. Without NAME, each is extracted into its own subdirectory.
    """
    from coterie.formats.artifact_file import plan_artifact_dirs

    client, run_id = _find_actions_run(socket, run)
    names = [] if name else [artifact["name"] for artifact in client.artifacts(run_id)["artifacts"]]
    directories = {name: output} if name else plan_artifact_dirs(names, output)
    if not directories:
        raise NotFound("the run has no artifacts", "jobs can upload files with actions/upload-artifact")
    counts = {artifact: _fetch(client, run_id, artifact, directory) for artifact, directory in directories.items()}
    if as_json:
        print_json({"schema": "coterie.download/1", "folder": str(output.resolve()), "files": counts})
        return
    for artifact, count in counts.items():
        print_message(f"{artifact}: {count} file{'' if count == 1 else 's'} in {directories[artifact]}")


def _find_actions_run(socket: Path | None, name: str) -> tuple[Client, str]:
    client, document = find_run(socket, name)
    if is_execution(document):
        raise UserError("only runs of GitHub Actions workflows have artifacts", "see: coterie workflow status")
    return client, str(document["run"])


def _fetch(client: Client, run: str, name: str, directory: Path) -> int:
    from coterie.formats.artifact_file import unpack_artifact

    directory.mkdir(parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=directory, prefix=".artifact-") as archive:
        for chunk in client.artifact(run, name):
            archive.write(chunk)
        archive.flush()
        return unpack_artifact(Path(archive.name), directory)
