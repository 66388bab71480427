"""`actions/upload-artifact`: stores a job's files for later jobs and for download.

Source: actions/upload-artifact, action.yml and src.
"""

import os
from pathlib import Path
from typing import Final

import trio

from coterie.actions.runner.built_in.action import (
    ActionCall,
    ActionFailed,
    BuiltInAction,
    get_boolean_input,
    get_input,
    get_integer_input,
    get_required_input,
)
from coterie.actions.runner.built_in.helper_process import generate_file_name, get_response_int, run_helper
from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.formats.artifact_file import check_artifact_name, compute_artifact_digest, compute_artifact_id
from coterie.node.ports.tasks import ArtifactStore
from coterie.system.wall_clock import unix_ms
from coterie_protocols.clock.ops import Artifact
from coterie_protocols.errors import UserError

NAME_CONFLICT_MESSAGE: Final = "an artifact with this name already exists on the workflow run"
_NO_MERGING: Final = (
    "Unlike upload-artifact v3 and earlier, Coterie does not merge uploads with one name. Give each upload its own "
    "name, and download them with `pattern` and `merge-multiple: true`"
)


async def store_artifact(store: ArtifactStore, name: str, file: Path, overwrite: bool, hint: str = "") -> Artifact:
    """Store a zip file as an artifact. Raise ActionFailed if the name is taken, or UserError if it is invalid."""
    check_artifact_name(name)
    if not overwrite and store.has_artifact(name):
        raise ActionFailed(f"{NAME_CONFLICT_MESSAGE}: {name!r}{hint}")
    blob = await trio.to_thread.run_sync(store.put_file, file)
    size = os.stat(file).st_size
    digest = await trio.to_thread.run_sync(compute_artifact_digest, file)
    artifact = Artifact(name, blob, size, unix_ms(), digest, is_exclusive=not overwrite)
    store.add_artifact(artifact)
    await store.publish_artifact(artifact)
    return artifact


_NO_FILES_POLICIES: Final = ("warn", "error", "ignore")


async def _upload(call: ActionCall) -> None:
    name, patterns = get_input(call, "name", "artifact"), get_required_input(call, "path")
    no_files_policy = get_input(call, "if-no-files-found", "warn")
    if no_files_policy not in _NO_FILES_POLICIES:
        raise ActionFailed(
            f"Unrecognized if-no-files-found input. Provided: {no_files_policy}. "
            f"Available options: {','.join(_NO_FILES_POLICIES)}"
        )
    if call.major_version in (1, 2, 3):  # a conflict with a job on another machine arises only after the job
        call.write(_NO_MERGING)
    overwrite = get_boolean_input(call, "overwrite")
    uploaded = await upload_files(call, name, patterns, overwrite, archive=get_boolean_input(call, "archive", True))
    if not uploaded:
        _report_no_files(call, no_files_policy, patterns)


async def upload_files(call: ActionCall, name: str, patterns: str, overwrite: bool, archive: bool = True) -> bool:
    """Upload the files that match `patterns` and set the outputs. Return False if nothing matches.

    Without `archive`, a single file is uploaded and the artifact is named after it. Raise ActionFailed on failure.
    """
    get_integer_input(call, "retention-days")  # only validated: an artifact is retained as long as its run
    archive_name = generate_file_name("artifact")
    out = call.exchange.get_path(archive_name)
    hidden, level = get_boolean_input(call, "include-hidden-files"), _get_compression_level(call)
    response = await run_helper(
        call,
        "files.artifact.pack",
        patterns=patterns,
        out=out,
        hidden=hidden,
        level=level,
        single=not archive,
    )
    if not get_response_int(response, "files"):
        return False
    name = name if archive else str(response.get("name"))
    hint = f". {_NO_MERGING}" if (call.major_version or 0) < 4 else ""
    try:
        with call.exchange.consume(archive_name) as file:
            artifact = await store_artifact(call.store, name, file, overwrite, hint)
    except (UnexpectedFile, UserError) as error:
        raise ActionFailed(f"Failed to upload the artifact: {error}") from None
    number = compute_artifact_id(artifact)
    call.outputs["artifact-id"] = str(number)
    call.outputs["artifact-digest"] = str(response.get("digest"))
    call.outputs["artifact-url"] = f"coterie:{call.github.get('run_id')}/artifacts/{number}"
    call.write(
        f"Artifact {artifact.name} has been successfully uploaded! Final size is {artifact.size_bytes} bytes. "
        f"Artifact ID is {number}"
    )
    return True


def _get_compression_level(call: ActionCall) -> int:
    level = get_integer_input(call, "compression-level")
    if level is None:
        return 6
    if not 0 <= level <= 9:
        raise ActionFailed("Invalid compression-level. Valid values are 0-9")
    return level


def _report_no_files(call: ActionCall, no_files_policy: str, patterns: str) -> None:
    message = f"No files were found with the provided path: {patterns}. No artifacts will be uploaded."
    if no_files_policy == "error":
        raise ActionFailed(message)
    (call.warn if no_files_policy == "warn" else call.write)(message)


RETENTION_INPUT: Final = {"retention-days": "an artifact is retained as long as its run"}
UPLOAD_ARTIFACT: Final = BuiltInAction(
    main=_upload,
    enters_container=True,
    inputs=(
        *("name", "path", "if-no-files-found", "compression-level", "overwrite"),
        *("include-hidden-files", "archive"),
    ),
    unneeded=RETENTION_INPUT,
)
