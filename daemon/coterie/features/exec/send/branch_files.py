"""Limits the source tree of `--branch` to the files that its branches will have, and those of `--include`.

A try that saw any other file could succeed, and leave a branch that fails the same test.
"""

import os
import shlex
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from coterie.cli.render.output import print_message
from coterie.features.exec.changes.job_repository import join_names, split_names
from coterie.features.exec.changes.target import run_local_git
from coterie.features.exec.send.tree import LocalTree
from coterie.source.listing import Tracking, read_tag
from coterie.source.relative_paths import is_within, list_parents
from coterie.source.work_tree import parse_gitlinks
from coterie_protocols.errors import UserError, format_truncated_list

NAMES_SHOWN_MAX: Final = 20
_STATUS: Final = ("status", "--porcelain", "-z", "--no-renames", "--untracked-files=no")


class BranchFiles:
    """The constructor restricts the `tree`, which is not packed yet. It raises UserError or OSError.

    `included` has the files of `--include`, and `inputs` those of `--each-file`.
    """

    def __init__(self, tree: LocalTree, included: Collection[str], inputs: Collection[str], scratch: Path) -> None:
        self._tree = tree
        tagged = split_names(run_local_git(tree.root, "ls-files", "--stage", "-v", "-z"))
        self._index = {entry.partition("\t")[2]: entry[2:] for entry in tagged}
        self._modules = list(parse_gitlinks(join_names(self._index.values())))
        hidden = [entry.partition("\t")[2] for entry in tagged if read_tag(entry) is Tracking.HIDDEN]
        edited = self._restore_hidden([name for name in hidden if name in tree.sources], scratch / "committed")
        tree.substitutes = {name: path for name, path in edited.items() if name not in tree.requested}
        for name in tree.substitutes:
            tree.withheld.pop(name, None)  # as it was committed, even a file of credentials travels
        sources = tree.select(tree.sources, ())
        tree.unbranched = {name for name in sources.difference(included) if not self._is_in_branch(name)}
        self._refuse_untracked_inputs(set(inputs).difference(included))
        self._refuse_changed_modules(sources.difference(included, tree.unbranched))
        self.local_only = {name for name in included if not self._is_in_branch(name)}
        """The files that travel, but whose content no branch may get, even if a try edits them."""
        self.local_only |= tree.requested.intersection(edited)

    def _is_in_branch(self, name: str) -> bool:
        return name in self._index or (is_within(name, self._modules) and self._tree.is_tracked(name))

    def _refuse_untracked_inputs(self, inputs: Iterable[str]) -> None:
        if paths := sorted(self._tree.to_item(name) for name in inputs if not self._is_in_branch(name)):
            raise UserError(
                f"--each-file matches {format_truncated_list(paths)}, but with --branch, untracked files do not travel",
                "use `git add`; to keep a file out of the branches, add --include; to skip it, add --exclude",
            )

    def _refuse_changed_modules(self, sent: Collection[str]) -> None:
        """A branch refers to the commit of a submodule that HEAD refers to."""
        used = list_parents(sent).intersection(self._modules) if self._modules else ()
        if not used:
            return
        pathspecs = (f":(literal){name}" for name in used)
        for line in split_names(run_local_git(self._tree.root, *_STATUS, "--ignore-submodules=untracked", *pathspecs)):
            path = self._tree.to_item(line[3:])
            raise UserError(
                f"the submodule {path} has changes that a branch cannot have",
                f"commit them there and here; to send them anyway, add --include {shlex.quote(path)}",
            )

    def _restore_hidden(self, hidden: Collection[str], directory: Path) -> dict[str, str]:
        """Write the committed version of each file that has a hidden edit into `directory`, and return their paths."""
        root = self._tree.root
        if not hidden:
            return {}
        directory = directory.absolute()
        directory.mkdir(exist_ok=True)
        # The entries of a new index have no flags, so Git compares their files.
        env = {"GIT_INDEX_FILE": f"{directory}.index"}
        Path(env["GIT_INDEX_FILE"]).unlink(missing_ok=True)
        entries = join_names(self._index[name] for name in hidden)
        run_local_git(root, "update-index", "-z", "--index-info", stdin=entries, env=env)
        run_local_git(root, "update-index", "-q", "--refresh", env=env)
        edited = split_names(run_local_git(root, "diff-files", "--name-only", "-z", env=env))
        self._refuse_staged(edited)
        checkout = ("checkout-index", "--force", f"--prefix={directory}/", "-z", "--stdin")
        run_local_git(root, *checkout, stdin=join_names(edited), env=env)
        return {name: f"{directory}/{name}" for name in edited}

    def _refuse_staged(self, edited: Collection[str]) -> None:
        """The commit of the uncommitted changes takes whole files from the working tree."""
        staged = {line[3:] for line in split_names(run_local_git(self._tree.root, *_STATUS))} if edited else set[str]()
        if paths := sorted(map(self._tree.to_item, staged.intersection(edited))):
            raise UserError(
                f"{format_truncated_list(paths)}: Git hides an edit, and there is a staged change too",
                "commit the staged change first",
            )

    def report(self) -> None:
        """Name a directory in place of its files if none of them travels."""
        tree = self._tree
        travelling = list_parents(tree.packed)
        untracked = {_shorten(name, travelling) for name in tree.unbranched}
        if untracked:
            print_message(f"untracked files stay behind, because no branch would have them: {self._join(untracked)}")
            print_message("hint: if the command needs one, use `git add`")
        if substituted := [name for name in tree.substitutes if name in tree.packed]:
            print_message(f"sent as committed, without the edits hidden from Git: {self._join(substituted)}")

    def _join(self, names: Collection[str]) -> str:
        shown = ", ".join(sorted(map(self._tree.to_item, names))[:NAMES_SHOWN_MAX])
        return shown if len(names) <= NAMES_SHOWN_MAX else f"{shown}, and {len(names) - NAMES_SHOWN_MAX:,} more"


def _shorten(name: str, travelling: Collection[str]) -> str:
    while (parent := os.path.dirname(name)) and parent not in travelling:
        name = parent
    return name
