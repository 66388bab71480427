"""Finds the files of `--each-file`, inside the source tree or elsewhere."""

import glob
import os
import shlex
from collections.abc import Callable, Collection, Iterable, Mapping
from functools import cached_property
from itertools import chain, takewhile
from pathlib import Path

from coterie.features.exec.send.tree import LocalTree
from coterie.source.relative_names import RelativeNames
from coterie.source.relative_paths import is_within, list_parents
from coterie.source.selection import build_no_match_error, refuse_home
from coterie_protocols.errors import UserError, format_truncated_list


class InputFiles:
    """A file outside the source tree gets the *name* that its path below the pattern's fixed prefix has here.

    The constructor raises UserError or OSError.
    """

    def __init__(self, tree: LocalTree, patterns: Iterable[str], *, may_be_empty: bool = False) -> None:
        """A pattern that `may_be_empty` still needs its fixed directory."""
        self._may_be_empty = may_be_empty
        self._tree = tree
        self.outside: dict[str, str] = {}
        """The path of each such file, by its name."""
        names = [name for pattern in patterns for name in self._match(os.path.expanduser(pattern))]
        self.names = list(dict.fromkeys(names))
        self.inside = [name for name in self.names if name not in self.outside]

    @cached_property
    def digests(self) -> Mapping[str, str]:
        """Those of the files inside the project. Each is read once, so an item's key agrees with the recipe."""
        from coterie.features.exec.local.file_digests import FileDigests  # slow to import

        return FileDigests(set(self.inside), self.locate)

    def forget_digests(self) -> None:
        vars(self).pop("digests", None)

    def drop(self, is_dropped: Callable[[str], bool]) -> None:
        self.names = [name for name in self.names if not is_dropped(name)]
        self.inside = [name for name in self.names if name not in self.outside]

    def locate(self, name: str) -> str:
        return self.outside.get(name) or self._tree.substitutes.get(name) or f"{self._tree.root}/{name}"

    def _match(self, pattern: str) -> list[str]:
        tree = self._tree
        prefix = _find_prefix(pattern)
        if tree.contains(prefix):
            items = {name: name for name in tree.match_files("--each-file", pattern)}
        else:
            items = self._match_outside(pattern, prefix)
        items = {name: item for name, item in items.items() if not tree.is_own_output(name)}
        found = self._drop_excluded(items) if tree.has_exclusions else list(items)
        if not found and self._may_be_empty and os.path.isdir(prefix) and not _is_literal_file(pattern):
            return []
        if not found:
            raise build_no_match_error("--each-file", pattern)
        sent = tree.withhold_credentials(found, follows_links=True)
        if not sent:
            paths = [tree.to_item(name) for name in found]
            raise UserError(
                f"--each-file {pattern!r} matches only files of credentials: {format_truncated_list(paths)}",
                f"to send one that is in the project, add its exact path: --include {shlex.quote(paths[0])}",
            )
        if not tree.contains(prefix):
            for name in sent:
                self._add_outside(items[name], os.path.normpath(f"{tree.root}/{name}"))
        return [items[name] for name in sent]

    def _drop_excluded(self, items: Mapping[str, str]) -> list[str]:
        """An exclusion can name a file where it is, as the command sees it, or as the target of its link."""
        tree = self._tree
        aliases = {name: (name, item, tree.resolve(name)) for name, item in items.items()}
        excluded = tree.select_excluded_files(chain.from_iterable(aliases.values()))
        tree.excluded_inputs |= excluded
        return [name for name in items if excluded.isdisjoint(aliases[name])]

    def _match_outside(self, pattern: str, prefix: str) -> dict[str, str]:
        """Return the item of each file."""
        tree = self._tree
        if not os.path.isfile(pattern):
            refuse_home(prefix)
        names = tree.match_files("--each-file", pattern, may_be_outside=True)
        from_prefix = RelativeNames(prefix)
        return {name: tree.to_name(from_prefix.relate(f"{tree.root}/{name}")) for name in names}

    def _add_outside(self, name: str, path: str) -> None:
        if self.outside.setdefault(name, path) != path:
            raise UserError(f"{path} and {self.outside[name]} would be the same item", "use one pattern for both")

    def require_free_names(self, packed: Collection[str], omitted: Collection[str]) -> None:
        """An item's file must not take the place of the project's. `packed` has the names of the source tree."""
        if not self.outside:
            return
        directories = list_parents(packed)
        blocked = [parent for parent in list_parents(self.outside) if parent in packed]
        for name, path in self.outside.items():
            has_rival = name in packed or name in directories or os.path.isfile(f"{self._tree.root}/{name}")
            if has_rival or is_within(name, omitted) or is_within(name, blocked):
                raise UserError(
                    f"{path} would be the item {self._tree.to_item(name)}, but the project uses that path",
                    "move the project's file or the --output directory, or run this in another directory",
                )


def _is_literal_file(pattern: str) -> bool:
    return glob.escape(pattern) == pattern and not os.path.isdir(pattern)


def _find_prefix(pattern: str) -> str:
    """Return the directory that precedes the first wildcard, or that contains the file."""
    if os.path.isdir(pattern):
        return pattern
    parts = Path(pattern).parts[:-1]
    fixed = parts if os.path.exists(pattern) else takewhile(lambda part: glob.escape(part) == part, parts)
    return str(Path(*fixed))
