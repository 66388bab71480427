"""Reads the artifacts of a run: the list of them, the files in one, and a text among those."""

import tempfile
import zipfile
import zlib
from collections.abc import Sequence
from typing import IO, Final

from coterie.agents.quoting import call, last_that_fit, named, quoted
from coterie.cli.render.formatting import count, short_run
from coterie.client.calls.client import Client
from coterie.formats.documents import RunDocument
from coterie_protocols.errors import NotFound, UserError, names_like

ARTIFACT_BYTES_MAX: Final = 256 * 1024 * 1024
TEXT_BYTES_MAX: Final = 64 * 1024
FILES_SHOWN: Final = 100


def list_artifacts(client: Client, run: RunDocument) -> str:
    """The artifacts of a run with their sizes."""
    short = short_run(run["run"])
    found = client.artifacts(run["run"])["artifacts"]
    if not found:
        return f"run {short} has no artifacts; jobs keep files by the action actions/upload-artifact"
    lines = [f"- {named(each['name'])}: {each['size_bytes']:,} bytes" for each in found[:FILES_SHOWN]]
    more = [f"and {len(found) - FILES_SHOWN} more"] if len(found) > FILES_SHOWN else []
    heading = f"{count(len(found), 'artifact')} of run {short}:"
    return "\n".join([heading, *lines, *more, f"next: {call('get_artifact', run=short, name=found[0]['name'])}"])


def read_artifact(client: Client, run: RunDocument, name: str, file: str) -> str:
    """The files in an artifact, or the text of one; of an artifact with a single file that is shown at once.

    Raises NotFound, and UserError for what is too large to look into.
    """
    listed = {each["name"]: int(each["size_bytes"]) for each in client.artifacts(run["run"])["artifacts"]}
    download = f"download it: coterie workflow download {short_run(run['run'])}"
    if name not in listed:
        raise NotFound(f"the run has no artifact {name!r}", names_like(name, list(listed)))
    if listed[name] > ARTIFACT_BYTES_MAX:
        raise UserError(f"{name!r} has {listed[name]:,} bytes, too many to look into", download)
    with tempfile.TemporaryFile() as archive:
        for chunk in client.artifact(run["run"], name):
            archive.write(chunk)
        try:
            return _look_into(archive, run, name, file)
        except (zipfile.BadZipFile, zlib.error, EOFError, RuntimeError, NotImplementedError) as error:
            raise UserError(f"the artifact is no sound zip file: {error}", download) from None


def _look_into(archive: IO[bytes], run: RunDocument, name: str, file: str) -> str:
    with zipfile.ZipFile(archive) as opened:
        entries = {each.filename: each.file_size for each in opened.infolist() if not each.is_dir()}
        wanted = file or (next(iter(entries)) if len(entries) == 1 else "")
        if not wanted:
            return _listing(run, name, entries)
        if wanted not in entries:
            raise NotFound(f"{name!r} has no file {wanted!r}", names_like(wanted, list(entries)))
        with opened.open(wanted) as content:
            return _shown(wanted, entries[wanted], content.read(TEXT_BYTES_MAX), short_run(run["run"]))


def _listing(run: RunDocument, name: str, entries: dict[str, int]) -> str:
    lines = [f"- {named(file)}: {size:,} bytes" for file, size in list(entries.items())[:FILES_SHOWN]]
    more = [f"and {len(entries) - FILES_SHOWN} more"] if len(entries) > FILES_SHOWN else []
    first: Sequence[str] = list(entries)[:1]
    after = [f"next: {call('get_artifact', run=short_run(run['run']), name=name, file=file)}" for file in first]
    return "\n".join([f"{count(len(entries), 'file')} in {named(name)}:", *lines, *more, *after])


def _shown(file: str, size: int, content: bytes, run: str) -> str:
    """The beginning of a text, quoted."""
    download = f"coterie workflow download {run}"
    if b"\0" in content:
        return f"{named(file)} is no text ({size:,} bytes); download it: {download}"
    lines = quoted(content.decode(errors="replace").splitlines())
    shown = last_that_fit(lines[::-1])[::-1]
    is_whole = len(shown) == len(lines) and size <= len(content)
    rest = [] if is_whole else [f"there is more; download it: {download}"]
    return "\n".join([f"{named(file)}, {size:,} bytes, quoted:", *shown, *rest])
