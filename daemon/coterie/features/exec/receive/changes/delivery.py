"""Applies the changes of a run or creates their branches, and tells the user what has become of each."""

import shlex
import sys
import zlib
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple
from zipfile import BadZipFile, ZipFile

from coterie.cli.render.output import get_terminal_width, print_message
from coterie.cli.render.table_lines import layout_table
from coterie.cli.render.terminal_text import flatten_line
from coterie.features.exec.artifact_parts import fetch_whole
from coterie.features.exec.changes.change import Change, read_change_untrusted
from coterie.features.exec.changes.target import ChangeTarget
from coterie.features.exec.invocation import BASE_ARTIFACT
from coterie.features.exec.receive.changes.applying import WorkingTree
from coterie.features.exec.receive.changes.branches import Branches
from coterie.features.exec.receive.changes.patches import write_binary_files, write_patch
from coterie.features.exec.receive.changes.received import ItemResult, NoteEdits
from coterie.features.exec.receive.changes.transaction import lock_project
from coterie.features.exec.receive.delivery import Delivery
from coterie.features.exec.receive.local_files import Notes
from coterie.features.exec.receive.originals import locate_storage
from coterie.features.exec.receive.shortened_lists import print_some
from coterie.formats.file_archive import escape_name
from coterie.formats.humanize import format_count, format_duration, format_names, truncate_to_line
from coterie.system.disk import make_private_dir
from coterie_protocols.errors import BadMessage, UserError

SUBJECT_CHARS_MAX: Final = 72
ITEM_CHARS_SHOWN_MAX: Final = 50
_DAMAGED: Final = (BadMessage, BadZipFile, zlib.error, EOFError, KeyError, ValueError)
_Action = Callable[[ItemResult, ZipFile, Change], None]


class _Branch(NamedTuple):
    name: str
    size: str


class ChangeDelivery:
    """`archives` has the change of each item that has one, by its number. One problem does not stop the others."""

    def __init__(
        self,
        target: ChangeTarget,
        delivery: Delivery,
        archives: Mapping[int, Path],
        note_edits: NoteEdits | None = None,
    ) -> None:
        self._note_edits = note_edits
        self._target = target
        self._root = Path(target.root)
        self._delivery = delivery
        self._archives = archives
        self._storage = locate_storage(target.first_run)
        self._problems = Notes()
        self._undelivered: set[int] = set()
        self._patches = Notes()
        self._left_behind = Notes()
        self._applied: set[str] = set()
        self._branches: dict[int, _Branch] = {}

    def deliver(self, results: Sequence[ItemResult]) -> set[int]:
        """Return the items whose changes are not where they belong. Raise UserError or OSError."""
        if self._target.prefix:
            self._create_branches(results)
        else:
            self._apply(results)
        self._report()
        return self._undelivered

    def _handle_each(self, results: Sequence[ItemResult], action: _Action) -> None:
        for result in results:
            if result.number not in self._archives:
                continue
            try:
                with ZipFile(self._archives[result.number]) as archive:
                    self._handle(result, archive, action)
            except _DAMAGED as error:
                self._problems.add(f"the change of item {result.number} was refused: {error}")
                self._undelivered.add(result.number)

    def _handle(self, result: ItemResult, archive: ZipFile, action: _Action) -> None:
        change = read_change_untrusted(archive)
        self._note_left_behind(change.left_behind, change.left_count)
        try:
            action(result, archive, change)
        except (UserError, OSError) as error:
            reason = error.describe() if isinstance(error, UserError) else f"{error.filename}: {error.strerror}"
            self._problems.add(f"the change of item {result.number} was not delivered: {reason}")
            self._undelivered.add(result.number)
            self._save_patch(str(result.number), archive, change)

    def _note_left_behind(self, names: Sequence[str], count: int) -> None:
        for name in names:
            self._left_behind.add(name.encode(errors="replace").decode())
        self._left_behind.total += max(0, count - len(names))

    def _save_patch(self, name: str, archive: ZipFile, change: Change) -> None:
        make_private_dir(self._storage)
        path = self._storage / f"{name}.patch"
        with path.open("wb") as file:
            write_patch(file, archive, change)
        write_binary_files(self._storage / name, archive, change)
        self._patches.add(str(path))

    def _apply(self, results: Sequence[ItemResult]) -> None:
        with lock_project(self._root):
            if self._archives:
                make_private_dir(self._storage)
            tree = WorkingTree(self._target, self._storage, self._note_edits, force=self._delivery.files.force)
            self._handle_each(results, partial(self._apply_one, tree))
        names = [flatten_line(escape_name(name)) for name in sorted(self._applied)]
        if names:
            print_message(f"changed {format_count(len(names), 'file')} in {self._root}: {format_names(names)}")
        elif not tree.skipped_count:
            print_message("no change was applied")
        if tree.skipped_count:
            print_message(f"{format_count(tree.skipped_count, 'change')} had been applied; to repeat that, add --apply")
        if originals := tree.list_originals():
            places = format_names(list(map(str, originals)))
            print_message(f"the deleted and replaced files that Git cannot restore are kept in {places}")

    def _apply_one(self, tree: WorkingTree, result: ItemResult, archive: ZipFile, change: Change) -> None:
        if result.is_success:
            self._applied.update(tree.apply(archive, change, result.number))
        elif change.entries:
            self._save_patch(f"{result.number}-failed", archive, change)

    def _create_branches(self, results: Sequence[ItemResult]) -> None:
        delivery = self._delivery
        artifacts = delivery.client.list_stored_artifacts(delivery.run)
        if BASE_ARTIFACT not in artifacts:
            raise UserError("the run was not started with --branch, or its files have expired", "try --apply")
        with ZipFile(fetch_whole(BASE_ARTIFACT, delivery.download)) as base:
            branches = Branches(self._root, base, delivery.scratch)
        self._handle_each(results, partial(self._create_branch, branches))
        rows = [("N", "BRANCH", "RESULT", "TIME", "CHANGE", "ITEM"), *map(self._describe, results)]
        for line in layout_table(rows, get_terminal_width(sys.stderr)) if results else ():
            print_message(line)
        if branches.has_uncommitted and self._branches:
            print_message("the commit before each item's has your uncommitted changes")

    def _create_branch(self, branches: Branches, result: ItemResult, archive: ZipFile, change: Change) -> None:
        """A branch is meant to be pushed, so it never gets an ignored file. The whole change then becomes a patch."""
        commit = branches.commit(archive, change, _format_message(result))
        if commit is not None:
            name = f"{self._target.prefix}/{result.number}"
            if not result.is_success:
                name += "-failed" if result.run_attempt == 1 else f"-failed-{result.run_attempt}"
            branches.create(name, commit)
            self._branches[result.number] = _Branch(name, branches.describe_size(commit))
        if ignored := [flatten_line(entry.name) for entry in change.entries if entry.is_ignored]:
            problem = f"a branch cannot have {format_names(ignored)}, which Git ignores or only --include has sent"
            raise UserError(problem, "for the whole change, give `coterie output` --apply")

    def _describe(self, result: ItemResult) -> tuple[str, ...]:
        has_patch = (self._storage / f"{result.number}.patch").exists()
        branch = self._branches.get(result.number, _Branch("-", "a patch" if has_patch else "none"))
        item = flatten_line(truncate_to_line(escape_name(result.item), ITEM_CHARS_SHOWN_MAX))
        outcome = "success" if result.is_success else "failure"
        return str(result.number), branch.name, outcome, format_duration(result.duration_s), branch.size, item

    def _report(self) -> None:
        if self._left_behind.total:
            names = list(dict.fromkeys(map(flatten_line, self._left_behind)))
            unnamed = self._left_behind.total - len(self._left_behind)
            shown = format_names(names, len(names) + unnamed) if names else "their names have secrets"
            print_message(f"warning: ignored or special files stayed behind: {shown}")
            print_message("hint: to get ignored files, write them to a directory, and name that with --output")
        print_some([f"error: {problem}" for problem in self._problems], self._problems.total)
        if self._patches:
            print_message(f"saved as patches, and not applied: {format_names(self._patches, self._patches.total)}")
            apply = shlex.join(("git", "-C", str(self._root), "apply", "--reject", self._patches[0]))
            print_message(f"hint: to apply the parts of one that fit, run: {apply}")


def _format_message(result: ItemResult) -> str:
    item = escape_name(result.item)
    subject = flatten_line(truncate_to_line(item, SUBJECT_CHARS_MAX))
    paragraphs = [subject] if subject == item else [subject, item]
    outcome = "" if result.is_success else ", which has failed"
    return "\n\n".join((*paragraphs, f"Made by item {result.number} of coterie exec{outcome}."))
