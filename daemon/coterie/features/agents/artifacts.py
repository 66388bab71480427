"""Lists the artifacts of a run, lists the files in an artifact, and reads a text file from one."""

import tempfile
import zipfile
import zlib
from collections.abc import Sequence
from typing import IO, Final

from coterie.cli.render.formatting import format_count, shorten_run_id
from coterie.client.calls.client import Client
from coterie.features.agents.quoting import format_call, quote_lines, quote_name, take_last_lines
from coterie.formats.documents import RunDocument
from coterie_protocols.errors import NotFound, UserError, suggest_names

ARTIFACT_BYTES_MAX: Final = 256 * 1024 * 1024
TEXT_BYTES_MAX: Final = 64 * 1024
FILES_SHOWN: Final = 100


def list_artifacts(client: Client, run: RunDocument) -> str:
    """List the artifacts of a run with their sizes."""
    run_id = shorten_run_id(run["run"])
    artifacts = client.artifacts(run["run"])["artifacts"]
    if not artifacts:
        return f"run {run_id} has no artifacts; jobs upload them with actions/upload-artifact"
    lines = [
        f"- {quote_name(artifact['name'])}: {artifact['size_bytes']:,} bytes" for artifact in artifacts[:FILES_SHOWN]
    ]
    overflow = [f"and {len(artifacts) - FILES_SHOWN} more"] if len(artifacts) > FILES_SHOWN else []
    heading = f"{format_count(len(artifacts), 'artifact')} of run {run_id}:"
    return "\n".join(
        [heading, *lines, *overflow, f"next: {format_call('get_artifact', run=run_id, name=artifacts[0]['name'])}"]
    )


def read_artifact(client: Client, run: RunDocument, name: str, file: str) -> str:
    """List the files in an artifact, or return the text of `file`.

    If the artifact contains only one file, return that file's text. Raise NotFound if the artifact or file does not
    exist, and UserError if the artifact is too large or corrupt.
    """
    sizes = {artifact["name"]: int(artifact["size_bytes"]) for artifact in client.artifacts(run["run"])["artifacts"]}
    download_hint = f"download it: coterie download {shorten_run_id(run['run'])}"
    if name not in sizes:
        raise NotFound(f"the run has no artifact {name!r}", suggest_names(name, list(sizes)))
    if sizes[name] > ARTIFACT_BYTES_MAX:
        raise UserError(f"artifact {name!r} is too large to inspect ({sizes[name]:,} bytes)", download_hint)
    with tempfile.TemporaryFile() as archive:
        for chunk in client.artifact(run["run"], name):
            archive.write(chunk)
        try:
            return _read_archive(archive, run, name, file)
        except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, NotImplementedError) as error:
            raise UserError(f"the artifact is not a valid zip file: {error}", download_hint) from None


def _read_archive(archive: IO[bytes], run: RunDocument, name: str, file: str) -> str:
    with zipfile.ZipFile(archive) as zip_file:
        entries = {entry.filename: entry.file_size for entry in zip_file.infolist() if not entry.is_dir()}
        file_name = file or (next(iter(entries)) if len(entries) == 1 else "")
        if not file_name:
            return _format_listing(run, name, entries)
        if file_name not in entries:
            raise NotFound(f"{name!r} has no file {file_name!r}", suggest_names(file_name, list(entries)))
        with zip_file.open(file_name) as content:
            return _format_file(file_name, entries[file_name], content.read(TEXT_BYTES_MAX), shorten_run_id(run["run"]))


def _format_listing(run: RunDocument, name: str, entries: dict[str, int]) -> str:
    lines = [f"- {quote_name(file)}: {size:,} bytes" for file, size in list(entries.items())[:FILES_SHOWN]]
    overflow = [f"and {len(entries) - FILES_SHOWN} more"] if len(entries) > FILES_SHOWN else []
    first_file: Sequence[str] = list(entries)[:1]
    next_calls = [
        f"next: {format_call('get_artifact', run=shorten_run_id(run['run']), name=name, file=file)}"
        for file in first_file
    ]
    return "\n".join([f"{format_count(len(entries), 'file')} in {quote_name(name)}:", *lines, *overflow, *next_calls])


def _format_file(file: str, size: int, content: bytes, run: str) -> str:
    """Quote the beginning of a text file."""
    download = f"coterie download {run}"
    if b"\0" in content:
        return f"{quote_name(file)} is a binary file ({size:,} bytes); download it: {download}"
    lines = quote_lines(content.decode(errors="replace").splitlines())
    visible_lines = take_last_lines(lines[::-1])[::-1]
    is_complete = len(visible_lines) == len(lines) and size <= len(content)
    truncation_notice = [] if is_complete else [f"truncated; download the full file: {download}"]
    return "\n".join([f"{quote_name(file)}, {size:,} bytes, quoted:", *visible_lines, *truncation_notice])
