"""Packs the source tree of a command, checks what it contains, and appends the files that the job needs."""

from pathlib import Path

from coterie.features.exec.invocation import REQUIREMENTS_FILE
from coterie.features.exec.send.checked_command import CheckedCommand
from coterie.features.exec.send.missing_files import refuse_missing_files
from coterie.features.exec.send.uploads import Uploads
from coterie.source.attributes import ATTRIBUTES_ARTIFACT, ATTRIBUTES_FILE
from coterie.source.directories import pack_attributes


def pack_source(command: CheckedCommand, uploads: Uploads) -> set[str]:
    """Write `uploads.source`. Return the files of items that are in it although they could travel separately.

    Raise UserError or OSError.
    """
    options = command.options
    files = command.files
    in_tree = files.tree.pack_source(uploads.source, files.added, files.separate, uploads.blob_bytes_max)
    _check_packed(command)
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
