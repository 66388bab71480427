"""Adds the large files of a command's source tree, which are separate blobs, to its checkout."""

import json
import os
from pathlib import Path

import trio

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed
from coterie.actions.runner.built_in.helper_process import generate_file_name, run_helper
from coterie.actions.runner.files.exchange import UnexpectedFile
from coterie.formats.input_index import INDEX_ARTIFACT
from coterie.source.large_files import LargeFile, read_large_files
from coterie.system.disk import translate_disk_errors
from coterie.system.file_copy import copy_into
from coterie_protocols.errors import BadMessage
from coterie_protocols.run_kinds import EXEC_KINDS


async def find_large_files(call: ActionCall) -> list[LargeFile]:
    """Raise ActionFailed. Only a submitter may name blobs, so a tree that comes from a forge has none."""
    if call.source is None or call.submission.git.kind not in EXEC_KINDS or not call.store.has_artifact(INDEX_ARTIFACT):
        return []
    try:
        return await trio.to_thread.run_sync(read_large_files, call.source)
    except BadMessage as error:
        raise ActionFailed(str(error)) from None


async def add_large_files(call: ActionCall, files: list[LargeFile], attributes: str) -> None:
    """Put the files into the workspace, and then restore the `attributes` of the whole tree.

    Raise ActionFailed, or UserError to release the claim, as if the tar file were missing.
    """
    for artifact in call.store.list_artifacts():
        if artifact.name == INDEX_ARTIFACT:  # it retains the blobs on this machine
            await call.store.fetch(artifact.blob)
    listing = generate_file_name("large-files")
    copies: dict[str, str] = {}
    try:
        for file in files:
            name = generate_file_name("large-file")
            await _copy_to_job(call, file, name)
            copies[file.name] = call.exchange.get_path(name)
        call.exchange.create(listing, json.dumps(copies).encode())
    except (UnexpectedFile, BadMessage) as error:
        raise ActionFailed(str(error)) from None
    await run_helper(
        call,
        "large_source_files.run",
        listing=call.exchange.get_path(listing),
        directory=str(call.workspace.source),  # a rename cannot cross mounts, and this path is in that of the copies
        attributes=attributes,
    )


async def _copy_to_job(call: ActionCall, file: LargeFile, name: str) -> None:
    with translate_disk_errors(Path(call.exchange.get_path(name))), call.exchange.open_new(name) as target:
        os.ftruncate(target.fileno(), sum(part.size for part in file.parts))
        offset = 0
        for part in file.parts:
            path = await call.store.fetch(part.blob, part.size)
            await copy_into(path, part.size, target.fileno(), offset, is_sparse=file.is_sparse)
            offset += part.size
