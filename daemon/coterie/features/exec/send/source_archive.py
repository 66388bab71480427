"""Packs the source tree of a command, checks what it contains, and appends the files that the job needs."""

import os
from pathlib import Path

from coterie.features.exec.invocation import REQUIREMENTS_FILE
from coterie.features.exec.send.checked_command import CheckedCommand
from coterie.features.exec.send.input_blobs import InputBlobs
from coterie.features.exec.send.missing_files import refuse_missing_files
from coterie.features.exec.send.uploads import Uploads
from coterie.source.attributes import ATTRIBUTES_ARTIFACT, ATTRIBUTES_FILE
from coterie.source.directories import pack_attributes
from coterie.source.extraction import LARGE_FILES_ENTRY
from coterie.source.file_cids import FileCids
from coterie.source.large_files import LargeFile, encode_large_files
from coterie.source.tree import NO_LARGE_FILES, LargeFileRule
from coterie.system.file_copy import has_holes
from coterie_protocols.errors import UserError


def pack_source(command: CheckedCommand, uploads: Uploads, blobs: InputBlobs) -> set[str]:
    """Write `uploads.source`. Return the files of items that are in it although they could travel separately.

    Raise UserError or OSError.
    """
    options = command.options
    files = command.files
    rule = LargeFileRule(blobs.small_bytes_max, exempt=set(files.added))
    if uploads.is_scheduled:  # a registration has no index, which would retain the blobs
        rule = NO_LARGE_FILES
    in_tree = files.tree.pack_source(uploads.source, files.added, files.separate, uploads.blob_bytes_max, rule)
    _check_packed(command)
    _send_large_files(uploads, blobs)
    if files.branch_files is not None:
        files.branch_files.report()
    pack_attributes(files.tree, uploads.archive)
    uploads.attach(uploads.archive, artifact=ATTRIBUTES_ARTIFACT, member=ATTRIBUTES_FILE)
    if command.requirements is not None:
        uploads.append_to_source([(REQUIREMENTS_FILE, "\n".join(command.requirements).encode())])
    if files.has_repository:
        from coterie.features.exec.send.repository import send_repository  # slow to import

        has_history = not options.no_history and not files.tree.is_excluded(".git")
        send_repository(uploads, files.inputs.inside, files.branch_files, has_history=has_history)
    return in_tree


def _check_packed(command: CheckedCommand) -> None:
    tree = command.files.tree
    inputs = command.files.inputs
    inputs.require_free_names(tree.packed, tree.omitted)
    refuse_missing_files(command.options, tree, command.template, command.items, set(command.files.separate))
    if command.checks:
        command.checks.refuse_in_files(tree.root / name for name in tree.packed if name not in tree.substitutes)
        command.checks.refuse_in_files(Path(inputs.locate(name)).resolve() for name in inputs.names)


def _send_large_files(uploads: Uploads, blobs: InputBlobs) -> None:
    paths = uploads.tree.large_files
    if uploads.is_dry_run:
        uploads.unsent_bytes += sum(map(os.path.getsize, paths.values()))
    elif paths:
        files = [_send_large_file(name, path, blobs) for name, path in paths.items()]
        uploads.append_to_source([(LARGE_FILES_ENTRY, encode_large_files(files))])


def _send_large_file(name: str, path: str, blobs: InputBlobs) -> LargeFile:
    """As in the tar file, a file that grows, such as a log, travels with the size that it had at first."""
    with open(path, "rb", buffering=0) as file:
        cids = FileCids(file.fileno())
        parts = blobs.store_large(file, [range(cids.status.st_size)], cids)
        if os.fstat(file.fileno()).st_size < cids.status.st_size:
            raise UserError(f"{path} changed while it was being packed", "submit again")
        cids.save()
    blobs.source += (part.blob for part in parts)
    return LargeFile(name, parts, has_holes(cids.status))
