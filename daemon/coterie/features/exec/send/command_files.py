"""Selects the local files of a command: its source tree, its items' files, and the first content of its outputs."""

import os
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from coterie.features.exec.options import Options
from coterie.features.exec.send.lists.input_files import InputFiles
from coterie.features.exec.send.tree import LocalTree
from coterie_protocols.errors import UserError

if TYPE_CHECKING:
    from coterie.features.exec.local.done_file import DoneFile
    from coterie.features.exec.send.branch_files import BranchFiles
    from coterie.features.exec.send.output_seed import OutputSeed


class CommandFiles:
    """The constructor packs and uploads nothing. It raises UserError or OSError."""

    def __init__(self, options: Options, scratch: Path, done: "DoneFile | None") -> None:
        self.tree = tree = LocalTree(
            options.outputs,
            options.state,
            options.exclude,
            options.secret_file,
            options.done,
            options.include,
            options.failed,
        )
        self.inputs = _select_inputs(options, tree, done)
        self.has_repository = bool(options.change_option) and os.path.exists(tree.root / ".git")
        # The seed comes first, because a pattern of --include need not match the files that travel with it.
        self.output_seed = _select_output_seed(options, tree)
        included = tree.match_included(tree.select_optional(is_applied=options.apply))
        self.branch_files: BranchFiles | None = None
        if options.branch is not None:
            self.branch_files = _select_branch_files(tree, included, self.inputs, scratch)
        self.added = list(included)
        """The names that the source tree gets in addition to its usual ones."""
        self.separate: list[str] = []
        """The names of the files that can travel with their items, instead of in the source tree."""
        if options.cron:  # a schedule has no artifacts
            self.added += self.inputs.inside
        else:
            self.separate += self.inputs.inside
        if options.each_chunk and tree.contains(str(options.each_chunk)):
            self.separate.append(tree.to_name(str(options.each_chunk)))


def _select_inputs(options: Options, tree: LocalTree, done: "DoneFile | None") -> InputFiles:
    inputs = InputFiles(tree, options.each_file, may_be_empty=done is not None)
    if done is not None and done.record.origins:
        inputs.drop(partial(_was_created_by_edit, done, inputs))
    if inputs.outside and options.cron:
        raise UserError("a schedule cannot have files outside the project", "copy them in, or use a volume")
    if inputs.outside and options.change_option:
        raise UserError(f"{options.change_option} cannot change files outside the project", "use --output")
    return inputs


def _was_created_by_edit(done: "DoneFile", inputs: InputFiles, name: str) -> bool:
    """Such a file is a result of the command, and not its input."""
    from coterie.features.exec.local.file_digests import hash_path

    return name in done.record.created and not done.record.trace(name, hash_path(inputs.locate(name)))


def _select_output_seed(options: Options, tree: LocalTree) -> "OutputSeed | None":
    """The runs of a schedule start empty, because today's files would be outdated by then."""
    if not options.outputs or options.has_items or options.cron:
        return None
    from coterie.features.exec.send.output_seed import OutputSeed  # slow to import

    seed = OutputSeed(options, tree)
    tree.seeded = seed.directories
    return seed


def _select_branch_files(tree: LocalTree, included: list[str], inputs: InputFiles, scratch: Path) -> "BranchFiles":
    from coterie.features.exec.send.branch_files import BranchFiles  # slow to import

    return BranchFiles(tree, included, inputs.inside, scratch)
