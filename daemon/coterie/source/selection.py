"""Selects the files of a source tree for a command or a map, which can include and exclude some."""

import glob
import os
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from coterie.source.attributes import Attributes
from coterie.source.credentials import UV_SETTINGS
from coterie.source.extraction import stays_inside
from coterie.source.file_identity import FileIdentity
from coterie.source.home_directories import contains_home
from coterie.source.outgoing import Outgoing
from coterie.source.patterns import Patterns
from coterie.source.relative_names import RelativeNames
from coterie.source.relative_paths import is_within, list_parents
from coterie.source.tree import NO_LARGE_FILES, LargeFileRule, PackResult, pack_files
from coterie.source.work_tree import BYTES_MAX
from coterie_protocols.errors import UserError


class Selection(Outgoing):
    """The `omitted` names do not travel with the tree, because another option covers them."""

    def __init__(
        self,
        root: Path,
        excluded: Iterable[str] = (),
        secret_files: Sequence[Path] = (),
        included: Sequence[str] = (),
        omitted: Iterable[str] = (),
    ) -> None:
        super().__init__(root, excluded, secret_files, included)
        self.omitted = list(omitted)
        self.own_outputs: Collection[FileIdentity] = ()
        """The files that the submitter writes, such as its standard output. They travel only if they are included."""
        self._prefix = f"{root}/"
        self._from_root = RelativeNames(root)
        self._from_here = RelativeNames(".")
        self.included_directories: list[str] = []
        self.unbranched: Collection[str] = ()
        """With `--branch`, the sources that stay behind because no branch would have them."""
        self.substitutes: Mapping[str, str] = {}
        """The paths of the files that travel in place of some names."""
        self.packed: Collection[str] = ()
        """The names in the source tree, once it is packed."""
        self.attributes: Mapping[str, Attributes] = {}
        """Of those files."""
        self.followed: Collection[str] = ()
        """The links that travel as copies of their targets."""

    def contains(self, path: str) -> bool:
        return not is_within(os.path.relpath(path, self.root), [".."])

    def has_wanted_repository(self) -> bool:
        return os.path.exists(self.root / ".git") and not self.is_excluded(".git")

    def is_own_output(self, name: str) -> bool:
        return bool(self.own_outputs) and self.lookups.identify(name) in self.own_outputs

    def is_private_or_output(self, path: str) -> bool:
        """Return whether a file never travels with the others, wherever it is."""
        name = self._from_root.relate(path)
        return is_within(name, self.omitted) or self.is_private(name)

    def find_unused_exclusions(self, inputs: Collection[str] = ()) -> list[str]:
        """Return the values that match no file, not even one that stays behind anyway. `inputs` are further names."""
        unused: list[str] = []
        for text, patterns in self._exclusions.items():
            matches = Patterns(pattern._replace(is_negated=False) for pattern in patterns).matches
            if any(glob.iglob(text, include_hidden=True)) or any(map(matches, (*self.sources, *inputs))):
                continue
            if not any(matches(name, is_directory=is_directory) for name, is_directory in self.list_directory(".")):
                unused.append(text)
        return unused

    def to_name(self, path: str) -> str:
        name = self._from_root.relate(path)
        if is_within(name, [".."]):
            raise self._build_outside_error(path)
        return name

    def _build_outside_error(self, path: str) -> UserError:
        return UserError(f"{path} is outside the source tree, {self.root}", "run this in a directory that contains it")

    def to_item(self, name: str) -> str:
        path = self._from_here.relate(self._prefix + name)
        return f"./{path}" if path.startswith("-") else path

    def match_files(self, option: str, pattern: str, *, may_be_outside: bool = False) -> list[str]:
        """Return the names of the files that match, or that are in a directory which the pattern names literally.

        Neither exclusions nor the rules for credentials are applied yet.
        """
        if "**" in pattern:
            refuse_home(pattern.partition("**")[0])
        paths = glob.glob(pattern, recursive=True)
        if os.path.exists(pattern):
            if set(paths) - {pattern} and glob.escape(pattern) != pattern:
                raise UserError(
                    f"{option} {pattern!r} is both a pattern and the name of a file",
                    f"for that file, write {glob.escape(pattern)!r}; for the others, rename it",
                )
            paths = [pattern]
        if os.path.isdir(pattern):
            refuse_home(pattern)
            paths = [f"{self.root}/{name}" for name, _ in self.list_directory(os.path.relpath(pattern, self.root))]
        names: list[str] = []
        for path in paths:
            name = self._from_root.relate(path)
            # With `..` after a link, the path and the name can be different files.
            is_file = os.path.isfile(path) if ".." in path else self.lookups.identify(name) is not None
            if not is_file or is_within(name, self.omitted):
                continue
            if not may_be_outside and name.startswith("../"):
                raise self._build_outside_error(path)
            if not self.is_private(name):
                names.append(name)
        return sorted(names)

    def match_included(self, optional: Collection[str] = ()) -> list[str]:
        """Return the files to add to the tree. The `optional` patterns need not match."""
        for name in self.find_credentials(self.requested):
            path = self.to_item(name)
            raise UserError(
                f"--include {path} would give its secrets to every machine, unmasked",
                f"use --secret-file {path}, or --env-file {path} if nothing in it is secret",
            )
        names: list[str] = []
        for pattern in self.included:
            self.to_name(pattern)  # before a search of the whole machine
            if os.path.isdir(pattern):
                self.included_directories.append(self.to_name(pattern))
                if not os.listdir(pattern):
                    continue
            exclusions = self.narrow_exclusions(pattern)
            found = [name for name in self.match_files("--include", pattern) if not exclusions.matches(name)]
            if exclusions and not os.path.isfile(pattern):  # a link must not bring an excluded file along
                found = [name for name in found if not exclusions.matches(self.resolve(name))]
            if not found and pattern not in optional:
                raise build_no_match_error("--include", pattern)
            names += found
        return self.withhold_credentials(dict.fromkeys(names), follows_links=True)

    def select(self, sources: Iterable[str], added: Collection[str], removed: Collection[str] = ()) -> set[str]:
        """Return the names to pack. The `removed` files travel separately, unless they are `added` too."""
        names = {name for name in sources if not is_within(name, self.omitted) and not self.is_own_output(name)}
        names.difference_update(self.select_excluded_files(names), self.unbranched, removed)
        # A link among the parents of another file would stand where its directory must be.
        names -= list_parents((*added, *removed))
        unchecked = names.difference(added, self.substitutes)
        allowed = self.withhold_credentials(unchecked)
        for name in unchecked.difference(allowed):
            if os.path.basename(name) == UV_SETTINGS:  # without it, uv would take the packages from PyPI
                raise UserError(
                    f"{self.to_item(name)} has a URL with a login or a possible token, which every machine could read",
                    "pass that URL as a secret instead; if it is public, commit the file or --include it; "
                    "if the job runs no uv, exclude the file",
                )
        return (names - unchecked).union(added, allowed)

    def pack(
        self,
        tar: Path,
        names: Collection[str],
        added: Iterable[str],
        bytes_max: int = BYTES_MAX,
        rule: LargeFileRule = NO_LARGE_FILES,
    ) -> PackResult:
        """An `added` link travels as a copy if it would lead nowhere. The result's `skipped` has the withheld files."""
        self.followed = {name for name in added if not self.has_content(name, names)}
        result = pack_files(self.root, names, tar, bytes_max, self.followed, self.substitutes, rule)
        self.packed = result.names
        self.attributes = result.attributes
        return replace(result, skipped=(*result.skipped, *self.describe_withheld()))

    def has_content(self, name: str, packed: Collection[str]) -> bool:
        """A link can replace its content only if it leads straight to a file that is `packed`."""
        if name in self.followed or not self.lookups.is_link(name):
            return True
        link = os.readlink(f"{self.root}/{name}")
        target = os.path.normpath(os.path.join(os.path.dirname(name), link))
        return stays_inside(name, link) and target in packed and not os.path.islink(self.root / target)


def build_no_match_error(option: str, pattern: str) -> UserError:
    hint = "check the pattern; excluded files, the command's own output, and --output and --state do not count"
    return UserError(f"{option} {pattern!r} matches no file", hint)


def refuse_home(directory: str) -> None:
    """A link in the source tree can lead there."""
    target = Path(directory).resolve()
    if contains_home(target):
        raise UserError(f"every machine would get all of {target}", f"name only what the command needs in {directory}")
