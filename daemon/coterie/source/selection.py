"""Selects the files of a source tree for a command or a map, which can include and exclude some."""

import glob
import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from coterie.source.attributes import Attributes
from coterie.source.data_directories import DataDirectories
from coterie.source.extraction import stays_inside
from coterie.source.git.committed_files import CommittedFiles
from coterie.source.git.git_command import run_git_if_repository
from coterie.source.home_directories import contains_home
from coterie.source.relative_paths import is_in_git, is_within, list_parents
from coterie.source.tree import PackResult, pack_source
from coterie.source.value_files import DEFAULT_VALUE_FILES
from coterie.source.work_tree import BYTES_MAX
from coterie_protocols.errors import UserError


class Selection:
    """A *name* is a path relative to `root`. Other paths, and patterns, are relative to the current directory.

    The `omitted` names do not travel with the tree, because another option covers them. The methods raise UserError or
    OSError.
    """

    def __init__(
        self, root: Path, excluded: Iterable[str] = (), secret_files: Sequence[Path] = (), omitted: Iterable[str] = ()
    ) -> None:
        self.root = root
        self.omitted = list(omitted)
        self._data_dirs = DataDirectories(root)
        self._excluded = [pattern.rstrip("/").removeprefix("**/") for pattern in excluded]
        self._name_patterns = [os.path.relpath(pattern, root) for pattern in self._excluded if "/" in pattern]
        self._part_patterns = [pattern for pattern in self._excluded if "/" not in pattern]
        self._secret_files = secret_files
        self._requested: set[str] = set()
        """The files that the user has named one by one. They travel even if they look like files of secrets."""
        self.included_directories: list[str] = []
        self.packed: Collection[str] = ()
        """The names in the source tree, once it is packed."""
        self.attributes: Mapping[str, Attributes] = {}
        """Of those files."""
        self.followed: Collection[str] = ()
        """The links that travel as copies of their targets."""

    def contains(self, path: str) -> bool:
        return not is_within(os.path.relpath(path, self.root), [".."])

    def is_private_or_output(self, path: str) -> bool:
        """Return whether a file never travels with the others, wherever it is."""
        name = os.path.relpath(path, self.root)
        return is_within(name, self.omitted) or self._is_private(name)

    def is_withheld(self, name: str) -> bool:
        """Return whether an omitted file stays here, although another option would send it."""
        return self._is_private(name) or self.is_excluded(name)

    def _is_private(self, name: str) -> bool:
        return is_in_git(Path(name)) or self._data_dirs.contains(name)

    def has_secrets(self, path: str) -> bool:
        target = Path(os.path.realpath(path))
        is_default = any(name in DEFAULT_VALUE_FILES for name in (os.path.basename(path), target.name))
        return is_default or target in map(Path.resolve, self._secret_files)

    def is_excluded(self, name: str) -> bool:
        """As in .gitignore, a pattern without a slash matches at any depth, and a directory stands for its files."""
        if any(fnmatchcase(name, pattern) or fnmatchcase(name, f"{pattern}/*") for pattern in self._name_patterns):
            return True
        return any(fnmatchcase(part, pattern) for pattern in self._part_patterns for part in name.split("/"))

    def find_unused_exclusions(self, sources: Collection[str]) -> list[str]:
        """Return the patterns that match neither one of the `sources` nor a file that stays behind anyway."""
        unused: list[str] = []
        for pattern in self._excluded:
            matches = Selection(self.root, [pattern]).is_excluded
            if any(glob.iglob(pattern, include_hidden=True)) or any(map(matches, sources)):
                continue
            untracked = run_git_if_repository(self.root, "ls-files", "--others", "-z") or ""
            if not any(map(matches, untracked.split("\0")[:-1])):
                unused.append(pattern)
        return unused

    def to_name(self, path: str) -> str:
        name = os.path.relpath(path, self.root)
        if is_within(name, [".."]):
            raise UserError(
                f"{path} is outside the source tree, {self.root}", "run this in a directory that contains it"
            )
        return name

    def to_item(self, name: str) -> str:
        path = os.path.relpath(self.root / name)
        return f"./{path}" if path.startswith("-") else path

    def match_files(self, option: str, patterns: Iterable[str], optional: Collection[str] = ()) -> list[str]:
        """Return the names of the files that match, or that are in a directory which a pattern names literally."""
        names: list[str] = []
        for pattern in patterns:
            if "**" in pattern:
                refuse_home(pattern.partition("**")[0])
            matches = glob.glob(pattern, recursive=True)
            if os.path.exists(pattern) and set(matches) - {pattern} and glob.escape(pattern) != pattern:
                raise UserError(
                    f"{option} {pattern!r} is both a pattern and the name of a file",
                    f"for that file, write {glob.escape(pattern)!r}; for the others, rename it",
                )
            paths = self.list_files(pattern) if os.path.exists(pattern) else self._select(matches)
            found = [name for name in paths if not is_within(name, self.omitted)]
            if not found and pattern not in optional:
                hint = "check the pattern; files in --output and --state directories do not count"
                raise UserError(f"{option} {pattern!r} matches no file", hint)
            if os.path.isfile(pattern):
                self._requested.update(found)
            names += found
        return list(dict.fromkeys(names))

    def list_files(self, path: str) -> list[str]:
        """Return the name of a file, or the names of all files in a directory."""
        self.to_name(path)  # before a search of the whole machine
        refuse_home(path)
        return self._select([path, *map(str, Path(path).rglob("*"))])

    def _select(self, paths: Iterable[str]) -> list[str]:
        return sorted(name for name in map(self.to_name, filter(os.path.isfile, paths)) if not self._is_private(name))

    def match_included(self, patterns: Sequence[str], optional: Collection[str] = ()) -> list[str]:
        """Refuse a file of secrets that is named exactly. One that a pattern matches is left out when packing.

        The `optional` patterns need not match.
        """
        for path in filter(os.path.isfile, patterns):
            if os.path.basename(path) in DEFAULT_VALUE_FILES and not CommittedFiles().contains(Path(path).absolute()):
                raise UserError(
                    f"--include {path} would give its secrets to every machine, unmasked",
                    f"use --secret-file {path}, or --env-file {path} if nothing in it is secret",
                )
        directories = list(filter(os.path.isdir, patterns))
        self.included_directories += map(self.to_name, directories)
        empty = [path for path in directories if not os.listdir(path)]
        return self.match_files("--include", (pattern for pattern in patterns if pattern not in empty), optional)

    def select(self, sources: Iterable[str], added: Collection[str], removed: Collection[str] = ()) -> set[str]:
        """Return the names to pack. The `removed` files travel separately, unless they are `added` too."""
        names = {name for name in sources if not is_within(name, self.omitted)}
        if self._excluded:
            names = {name for name in names if not self.is_excluded(name)}
        # A link among the parents of another file would stand where its directory must be.
        return names.difference(removed, list_parents((*added, *removed))).union(added)

    def pack(self, tar: Path, names: Collection[str], added: Iterable[str], bytes_max: int = BYTES_MAX) -> PackResult:
        """An `added` link travels as a copy if it would lead nowhere, unless that would give secrets away."""
        self.followed = {name for name in added if not self.has_content(name, names) and self._may_follow(name)}
        result = pack_source(
            self.root,
            tar,
            bytes_max=bytes_max,
            value_files=self._secret_files,
            selected=names,
            requested=self._requested,
            followed=self.followed,
        )
        self.packed = result.names
        self.attributes = result.attributes
        return result

    def _may_follow(self, link: str) -> bool:
        target = os.path.realpath(self.root / link)
        return not self.has_secrets(target) and not self._is_private(os.path.relpath(target, self.root))

    def has_content(self, name: str, packed: Collection[str]) -> bool:
        """A link can stand for its content only if it leads straight to a file that is `packed`."""
        path = f"{self.root}/{name}"
        if name in self.followed or not os.path.islink(path):
            return True
        link = os.readlink(path)
        target = os.path.normpath(os.path.join(os.path.dirname(name), link))
        return stays_inside(name, link) and target in packed and not os.path.islink(self.root / target)


def refuse_home(directory: str) -> None:
    """A link in the source tree can lead there."""
    target = Path(directory).resolve()
    if contains_home(target):
        raise UserError(f"every machine would get all of {target}", f"name only what the command needs in {directory}")
