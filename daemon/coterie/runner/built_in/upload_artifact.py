"""`actions/upload-artifact`: keeps files of a job for the jobs after it, and for people.

Source: actions/upload-artifact, action.yml and src.
"""

import os
from pathlib import Path
from typing import Final

import trio

from coterie.formats.artifact_file import artifact_digest, artifact_number, check_artifact_name
from coterie.ports.tasks import ArtifactStore
from coterie.runner.built_in.action import ActionCall, ActionFailed, BuiltInAction, flag, required, text, whole_number
from coterie.runner.built_in.in_job import in_job, new_name, number_in
from coterie.runner.files.exchange import UnexpectedFile
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Artifact
from coterie_protocols.errors import UserError

TAKEN: Final = "an artifact with this name already exists on the workflow run"


async def keep_artifact(store: ArtifactStore, name: str, file: Path, overwrite: bool) -> Artifact:
    """Keeps a zip file under a name that is free, or is to be overwritten. Raises ActionFailed, UserError."""
    check_artifact_name(name)
    if not overwrite and store.is_taken(name):
        raise ActionFailed(f"{TAKEN}: {name!r}")
    blob = await trio.to_thread.run_sync(store.put_file, file)
    size = os.stat(file).st_size
    artifact = Artifact(name, blob, size, unix_ms(), await trio.to_thread.run_sync(artifact_digest, file))
    store.keep_artifact(artifact)
    return artifact


_IF_NONE: Final = ("warn", "error", "ignore")


async def _upload(call: ActionCall) -> None:
    name, patterns = text(call, "name", "artifact"), required(call, "path")
    if_none = text(call, "if-no-files-found", "warn")
    if if_none not in _IF_NONE:
        raise ActionFailed(
            f"Unrecognized if-no-files-found input. Provided: {if_none}. Available options: {','.join(_IF_NONE)}"
        )
    overwrite = flag(call, "overwrite")
    found = await upload_files(call, name, patterns, overwrite, archive=flag(call, "archive", True))
    if not found:
        _tell_none(call, if_none, patterns)


async def upload_files(call: ActionCall, name: str, patterns: str, overwrite: bool, archive: bool = True) -> bool:
    """Keeps what the patterns stand for, and sets the outputs; False where they stand for nothing.

    Without `archive` it is one file, which gives the artifact its name. Raises ActionFailed.
    """
    whole_number(call, "retention-days")  # an artifact stays for as long as its run is known
    place = new_name("artifact")
    out = call.exchange.path(place)
    hidden, level = flag(call, "include-hidden-files"), _level(call)
    answer = await in_job(
        call,
        "artifact.pack",
        patterns=patterns,
        out=out,
        hidden=hidden,
        level=level,
        single=not archive,
    )
    if not number_in(answer, "files"):
        return False
    try:
        with call.exchange.taken(place) as file:
            artifact = await keep_artifact(call.store, name if archive else str(answer.get("name")), file, overwrite)
    except (UnexpectedFile, UserError) as error:
        raise ActionFailed(f"Failed to upload the artifact: {error}") from None
    number = artifact_number(artifact)
    call.outputs["artifact-id"] = str(number)
    call.outputs["artifact-digest"] = str(answer.get("digest"))
    call.outputs["artifact-url"] = f"coterie:{call.github.get('run_id')}/artifacts/{number}"
    call.write(
        f"Artifact {artifact.name} has been successfully uploaded! Final size is {artifact.size_bytes} bytes. "
        f"Artifact ID is {number}"
    )
    return True


def _level(call: ActionCall) -> int:
    level = whole_number(call, "compression-level")
    if level is None:
        return 6
    if not 0 <= level <= 9:
        raise ActionFailed("Invalid compression-level. Valid values are 0-9")
    return level


def _tell_none(call: ActionCall, if_none: str, patterns: str) -> None:
    message = f"No files were found with the provided path: {patterns}. No artifacts will be uploaded."
    if if_none == "error":
        raise ActionFailed(message)
    (call.warn if if_none == "warn" else call.write)(message)


UPLOAD_ARTIFACT: Final = BuiltInAction(
    main=_upload,
    inputs=(
        *("name", "path", "if-no-files-found", "retention-days", "compression-level", "overwrite"),
        *("include-hidden-files", "archive"),
    ),
)
