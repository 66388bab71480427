"""`actions/upload-artifact`: stores a job's files for later jobs and for download.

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
    """Store a zip file as an artifact. Raise ActionFailed if the name is taken, or UserError if it is invalid."""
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
    no_files_policy = text(call, "if-no-files-found", "warn")
    if no_files_policy not in _IF_NONE:
        raise ActionFailed(
            f"Unrecognized if-no-files-found input. Provided: {no_files_policy}. "
            f"Available options: {','.join(_IF_NONE)}"
        )
    overwrite = flag(call, "overwrite")
    uploaded = await upload_files(call, name, patterns, overwrite, archive=flag(call, "archive", True))
    if not uploaded:
        _tell_none(call, no_files_policy, patterns)


async def upload_files(call: ActionCall, name: str, patterns: str, overwrite: bool, archive: bool = True) -> bool:
    """Upload the files that match `patterns` and set the outputs. Return False if nothing matches.

    Without `archive`, a single file is uploaded and the artifact is named after it. Raise ActionFailed on failure.
    """
    whole_number(call, "retention-days")  # only validated: an artifact is retained as long as its run
    archive_name = new_name("artifact")
    out = call.exchange.path(archive_name)
    hidden, level = flag(call, "include-hidden-files"), _level(call)
    response = await in_job(
        call,
        "artifact.pack",
        patterns=patterns,
        out=out,
        hidden=hidden,
        level=level,
        single=not archive,
    )
    if not number_in(response, "files"):
        return False
    try:
        with call.exchange.taken(archive_name) as file:
            artifact = await keep_artifact(call.store, name if archive else str(response.get("name")), file, overwrite)
    except (UnexpectedFile, UserError) as error:
        raise ActionFailed(f"Failed to upload the artifact: {error}") from None
    number = artifact_number(artifact)
    call.outputs["artifact-id"] = str(number)
    call.outputs["artifact-digest"] = str(response.get("digest"))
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


def _tell_none(call: ActionCall, no_files_policy: str, patterns: str) -> None:
    message = f"No files were found with the provided path: {patterns}. No artifacts will be uploaded."
    if no_files_policy == "error":
        raise ActionFailed(message)
    (call.warn if no_files_policy == "warn" else call.write)(message)


UPLOAD_ARTIFACT: Final = BuiltInAction(
    main=_upload,
    inputs=(
        *("name", "path", "if-no-files-found", "retention-days", "compression-level", "overwrite"),
        *("include-hidden-files", "archive"),
    ),
)
