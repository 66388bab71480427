"""The files of a lane's tries: an item's input, its output directories, its change, and what it leaves."""

import os
import shutil
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from coterie.features.exec.invocation import Invocation
from coterie.features.exec.job.checkout import Checkout
from coterie.features.exec.job.executor.lease_inputs import WriteInput
from coterie.features.exec.job.left import LeftReport, keep
from coterie.formats.file_archive import Scan, scan_outputs
from coterie.lists.plan import InputFile, Item
from coterie.sandbox.removal import remove_path
from coterie.tries.left_files import Stamp, read_stamp
from coterie.tries.place import Place
from coterie.tries.tree import iter_ancestry


class ItemFiles:
    """`storage` is a directory of the lane's own, outside its tree. The methods raise OSError."""

    def __init__(self, invocation: Invocation, checkout: Checkout, place: Place, storage: Path) -> None:
        self._invocation = invocation
        self._checkout = checkout
        self.place = place
        self.directory = place.tree.top / invocation.directory
        self._outputs = [self.directory / name for name in invocation.outputs]
        self._original = storage / "input"
        """A copy of an input that has travelled separately, against which a change is found."""
        self.stdin = storage / "stdin" if invocation.has_stdin else Path(os.devnull)
        self._input = ""
        """Its name in the tree."""
        self._input_stamp: Stamp | None = None
        self._is_separate = False
        self._is_used = False
        self._changed_inputs: list[str] = []
        self._seen_inputs: set[str] = set()
        self._named_files: dict[str, Stamp | None] = {}

    @property
    def input_name(self) -> str:
        return self._input

    def reset(self) -> None:
        """Call it before each try, or before each group, whose tries share their files."""
        self.place.reset()
        self._is_used = False
        self._changed_inputs = []
        self._seen_inputs = set()
        self._named_files = {}

    def place_input(self, item: Item, write: WriteInput) -> None:
        if item.file is None:
            return
        if self._invocation.has_stdin:
            _create(self.stdin, write)
            return
        path = self.directory / item.text
        self._is_separate = item.file.pieces is not None
        if self._is_separate:
            self._write_input(item.file, write, path)
        self._input = os.path.relpath(path, self.place.tree.top)
        self._input_stamp = read_stamp(path)

    def _write_input(self, file: InputFile, write: WriteInput, path: Path) -> None:
        path.parent.mkdir(parents=True, exist_ok=True)
        _create(path, write)
        os.chmod(path, file.mode & 0o1777 | stat.S_IRUSR)
        os.utime(path, ns=(file.mtime_ns, file.mtime_ns))
        if self._checkout.tracker is not None:
            remove_path(self._original)
            shutil.copy2(path, self._original)

    def remove_input(self) -> None:
        """Call it after the try's files have been returned."""
        if self._is_separate and self._input and not self._has_input_changed():
            self._seen_inputs.add(self._input)
            remove_path(self.place.tree.top / self._input)
        elif self._is_separate and self._input:
            self._changed_inputs.append(self._input)
        self._input = ""

    def _has_input_changed(self) -> bool:
        return read_stamp(self.place.tree.top / self._input) != self._input_stamp

    def prepare(self, arguments: Iterable[str], varying: Iterable[str]) -> None:
        """Create the directory of each `varying` argument that is a path below an output directory, also after `=`."""
        if self._is_used:  # by an earlier try of the group
            self.place.empty_temporary()
        self._is_used = True
        named = (*arguments, *self._invocation.env.values())
        self._named_files = self._checkout.finder.stamp_named_files(named) | self._named_files
        for argument in varying if self._outputs else ():
            for path in (argument, argument.partition("=")[2]):
                parent = Path(os.path.normpath(self.directory / os.path.dirname(path)))
                if any(map(parent.is_relative_to, self._outputs)):
                    with suppress(OSError):  # the command reports it, if the argument is a path at all
                        parent.mkdir(parents=True, exist_ok=True)

    def collect(self, *, has_succeeded: bool) -> tuple[Scan, LeftReport]:
        """Return the files of the try or the group that has ended."""
        set_up, finder, tracker = self._checkout
        tree = self.place.tree
        if tracker is None:
            scan = scan_outputs(self.directory, self._invocation.outputs)
            changed = self._list_changed() if has_succeeded else []
        else:
            scan, changed = tracker.collect(
                tree, self._input, self._original if self._is_separate and self._input else None
            )
        if not has_succeeded:
            return scan, LeftReport()
        left = finder.find(self.place, changed, self._named_files)
        return scan, keep(left, scan, self._invocation, set_up, is_list=True, input_name=self._input)

    def _list_changed(self) -> set[str]:
        """A separate input is new to the tree, and so can its directories be, but the try has not made them."""
        inputs = {self._input} if self._is_separate and self._input else set[str]()
        made = {part for name in (*inputs, *self._seen_inputs) for part in iter_ancestry(name)}
        changed = set(self._checkout.finder.list_changed(self.place.tree)) - made
        return changed.union(self._changed_inputs, inputs if inputs and self._has_input_changed() else ())


def _create(path: Path, write: WriteInput) -> None:
    remove_path(path)
    with path.open("xb") as file:
        write(file)
