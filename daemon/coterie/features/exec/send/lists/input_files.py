"""Finds the files of `--each-file`, inside the source tree or elsewhere."""

import glob
import os
from collections.abc import Collection, Iterable, Iterator
from itertools import takewhile
from pathlib import Path

from coterie.features.exec.send.tree import LocalTree
from coterie.source.relative_paths import is_in_git, is_within
from coterie.source.selection import refuse_home
from coterie_protocols.errors import UserError


class InputFiles:
    """A file outside the source tree gets the *name* that its path below the pattern's fixed prefix has here.

    The constructor raises UserError or OSError.
    """

    def __init__(self, tree: LocalTree, patterns: Iterable[str]) -> None:
        self._tree = tree
        self.outside: dict[str, str] = {}
        """The path of each such file, by its name."""
        names: list[str] = []
        for pattern in map(os.path.expanduser, patterns):
            prefix = _find_prefix(pattern)
            if tree.contains(prefix):
                names += tree.match_files("--each-file", [pattern])
            else:
                names += self._add_outside(pattern, prefix)
        self.names = list(dict.fromkeys(names))
        self.inside = [name for name in self.names if name not in self.outside]

    def locate(self, name: str) -> str:
        return self.outside.get(name) or f"{self._tree.root}/{name}"

    def _add_outside(self, pattern: str, prefix: str) -> list[str]:
        names: list[str] = []
        for path in _match(pattern, prefix):
            if self._tree.is_private_or_output(path):
                continue
            name = self._tree.to_name(os.path.relpath(path, prefix))
            if self.outside.setdefault(name, path) != path:
                raise UserError(f"{path} and {self.outside[name]} would be the same item", "use one pattern for both")
            names.append(name)
        if not names:
            raise UserError(f"--each-file {pattern!r} matches no file", "check the pattern")
        return names

    def require_free_names(self, packed: Collection[str], omitted: Collection[str]) -> None:
        """An item's file must not take the place of the project's. `packed` has the names of the source tree."""
        if not self.outside:
            return
        directories = {str(parent) for name in packed for parent in Path(name).parents}
        for name, path in self.outside.items():
            has_rival = name in packed or name in directories or os.path.isfile(self._tree.root / name)
            if has_rival or is_within(name, omitted) or any(str(parent) in packed for parent in Path(name).parents):
                raise UserError(
                    f"{path} would be the item {self._tree.to_item(name)}, but the project uses that path",
                    "move the project's file or the --output directory, or run this in another directory",
                )


def _find_prefix(pattern: str) -> str:
    """Return the directory that precedes the first wildcard, or that contains the file."""
    if os.path.isdir(pattern):
        return pattern
    parts = Path(pattern).parts[:-1]
    fixed = parts if os.path.exists(pattern) else takewhile(lambda part: glob.escape(part) == part, parts)
    return str(Path(*fixed))


def _match(pattern: str, prefix: str) -> Iterator[str]:
    if os.path.isfile(pattern):
        yield os.path.abspath(pattern)
        return
    refuse_home(prefix)
    paths = map(str, Path(pattern).rglob("*")) if os.path.isdir(pattern) else glob.glob(pattern, recursive=True)
    for path in sorted(filter(os.path.isfile, paths)):
        if not is_in_git(Path(path)):
            yield os.path.abspath(path)
