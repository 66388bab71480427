"""With `--apply` or `--branch`, gives each try a tree that shares no file with another, and returns its change.

The set-up can record the checkout's path, as `pip install -e .` does. A try would then test files other than those
that it has edited. Unless there is only one lane, each entry of the checkout is therefore a `Tripwire`.
"""

import os
import shutil
import tempfile
from collections.abc import Iterable
from pathlib import Path

from coterie.features.exec.job.changes.tracker import ChangeTracker, ItemInput
from coterie.features.exec.job.executor.trees import Tree, Trees, decompress, set_metadata
from coterie.formats.file_archive import Scan
from coterie.lists.plan import InputFile
from coterie.sandbox.removal import remove_path
from coterie.tries.clean_tree import CleanTree


class CleanTrees(Trees):
    _tracker: ChangeTracker

    @property
    def _is_shared(self) -> bool:
        return self._is_serial

    def prepare_set_up(self) -> None:
        self._tracker = ChangeTracker(self.invocation, self._source, self._lanes_dir / "originals")
        self._create_outputs()

    def finish_set_up(self) -> None:
        self._tracker.finish_set_up()
        self._note_set_up_outputs()
        self._checkout = self._wrap(self._tracker.adopt_checkout())
        if self.invocation.has_set_up and not self._is_serial:
            self._set_tripwires(os.listdir(self._source))

    def _create(self, top: Path) -> Tree:
        return self._wrap(self._tracker.create_tree(top))

    def _wrap(self, files: CleanTree) -> Tree:
        inputs_dir = Path(tempfile.mkdtemp(prefix="inputs-", dir=self._lanes_dir))
        return _TrackedTree(self, self._home, self._tracker, files, inputs_dir)


class _TrackedTree(Tree):
    """The inputs of a lease wait in `inputs_dir`, and only its own try sees each."""

    def __init__(self, trees: Trees, home: Path, tracker: ChangeTracker, files: CleanTree, inputs_dir: Path) -> None:
        super().__init__(trees, files.top, home)
        self._tracker = tracker
        self._files = files
        self._inputs_dir = inputs_dir
        self._originals: dict[str, Path] = {}

    def place_input(self, item: str, file: InputFile, chunks: Iterable[bytes]) -> None:
        """The source tree has a tracked input, which stays as it is there."""
        if file.pieces is not None:
            path = self._inputs_dir / os.urandom(8).hex()
            decompress(chunks, path)
            set_metadata(path, file)
            self._originals[item] = path

    def remove_input(self, item: str) -> bool:
        if item in self._originals:
            self._originals.pop(item).unlink()
        return False

    def begin_try(self, item: str) -> None:
        self._files.reset()
        self.directory.mkdir(parents=True, exist_ok=True)
        self.empty_outputs()
        if item in self._originals:
            path = self.directory / item
            path.parent.mkdir(parents=True, exist_ok=True)
            remove_path(path)
            shutil.copy2(self._originals[item], path)

    def collect(self, item: str) -> Scan:
        name = os.path.relpath(self.directory / item, self.top)
        return self._tracker.collect(self._files, ItemInput(name, self._originals.get(item)))
