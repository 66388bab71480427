"""Decides which local files may leave the submitter. Whatever sends files asks here. Results are never filtered.

| Files | Stay behind |
|---|---|
| `.git`, and the data directories of daemons | Always, except for a `.git` in a state |
| Those that the user has excluded | Unless the user has included a part of them |
| Those that an ignore rule matches | Only from the source tree |
| Files of secrets and variables, such as `.env` | Unless they are as they were committed |
| Other files of credentials | Unless HEAD has their paths, or the user has included those exactly |
"""

import os
from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain
from pathlib import Path
from typing import Final

from coterie.source.credentials import has_credentials, has_credentials_name
from coterie.source.data_directories import DataDirectories
from coterie.source.exclusions import parse_exclusion
from coterie.source.file_lookups import FileLookups
from coterie.source.git.committed_files import CommittedFiles
from coterie.source.listing import Tracking, list_below, list_unignored
from coterie.source.patterns import Patterns
from coterie.source.relative_paths import is_in_git
from coterie.source.value_files import EXCLUSION_REASON, find_value_files, is_default_value_file

CREDENTIALS_REASON: Final = "it looks like credentials"


class Outgoing:
    """A *name* is a path relative to `root`, and can lead out of it. Other paths, and the `excluded` and `included`
    patterns, are relative to the current directory.

    The constructor and the methods raise UserError or OSError.
    """

    def __init__(
        self, root: Path, excluded: Iterable[str] = (), secret_files: Iterable[Path] = (), included: Sequence[str] = ()
    ) -> None:
        self.root = root
        self.included = included
        self.lookups = FileLookups(root)
        self.requested = {os.path.relpath(path, root) for path in included if os.path.isfile(path)}
        """The files that the user has included one by one."""
        self.withheld: dict[str, str] = {}
        """The files that `withhold_credentials` has left out, with the reasons. The user must be told of them."""
        self._exclusions = {text: parse_exclusion(text, root) for text in excluded}
        self._excluded = Patterns(chain.from_iterable(self._exclusions.values()))
        self._secret_files = list(secret_files)
        self._data_dirs = DataDirectories(root)
        self._committed = CommittedFiles()
        self._real_root = os.path.realpath(root)
        self._real_directories: dict[str, str] = {}

    @cached_property
    def sources(self) -> dict[str, Tracking]:
        """The files of the source tree, before exclusions and credentials are left out."""
        return {name: tracking for name, tracking in list_unignored(self.root) if not self._data_dirs.contains(name)}

    @cached_property
    def _shared_through_git(self) -> set[str]:
        return {name for name, tracking in self.sources.items() if tracking is Tracking.TRACKED}

    def forget_listing(self) -> None:
        """Call it after files have been created, replaced or deleted."""
        for name in ("sources", "_shared_through_git"):
            vars(self).pop(name, None)
        self.lookups = FileLookups(self.root)
        self._real_directories.clear()

    def is_tracked(self, name: str) -> bool:
        return self.sources.get(name, Tracking.UNTRACKED) is not Tracking.UNTRACKED

    def list_directory(self, directory: str) -> Iterator[tuple[str, bool]]:
        """Yield what is below a name and is not private, and whether it is a directory."""
        for name, is_directory in list_below(self.root, "" if directory == "." else directory):
            if not self.is_private(name):
                yield name, is_directory

    def is_private(self, name: str) -> bool:
        return is_in_git(name) or self._data_dirs.contains(name)

    @property
    def has_exclusions(self) -> bool:
        return bool(self._excluded)

    def is_excluded(self, name: str) -> bool:
        return self.has_exclusions and self._excluded.matches(name, is_directory=os.path.isdir(f"{self.root}/{name}"))

    def is_wanted(self, name: str) -> bool:
        """For a directory that travels by itself, such as the first content of an output."""
        return name in self.requested or not self.is_excluded(name)

    def select_excluded_files(self, names: Iterable[str]) -> set[str]:
        """The files need not exist any more."""
        return set(filter(self._excluded.matches, names)) if self.has_exclusions else set()

    def narrow_exclusions(self, included: str) -> Patterns:
        """Return the exclusions that apply to the files of an `included` pattern.

        The narrower option wins, both in `--include data --exclude data/raw` and in `--exclude data --include data/a`.
        """
        name = os.path.relpath(included, self.root)
        is_directory = os.path.isdir(included)
        groups = self._exclusions.values()
        narrower = (group for group in groups if not Patterns(group).matches(name, is_directory=is_directory))
        return Patterns(chain.from_iterable(narrower))

    def withhold_credentials(self, names: Collection[str], *, follows_links: bool = False) -> list[str]:
        """Return the files that may leave, and add the others to `withheld`."""
        found = self.find_credentials(names, follows_links=follows_links)
        self.withheld |= found
        return [name for name in names if name not in found]

    def describe_withheld(self) -> list[str]:
        return [f"{name}: {reason}" for name, reason in sorted(self.withheld.items())]

    def find_credentials(self, names: Collection[str], *, follows_links: bool = False) -> dict[str, str]:
        """Return the files that must stay behind, with the reasons.

        If the sender `follows_links`, a name is also judged by the file that it leads to.
        """
        if not names:
            return {}
        targets = {name: self.resolve(name) for name in names} if follows_links else {}
        reasons = self._explain_credentials({*names, *targets.values()})
        found: dict[str, str] = {}
        for name in names:
            target = targets.get(name, name)
            reason = reasons.get(name) or reasons.get(target)
            if target != name and self.is_private(target):
                found[name] = "it leads into .git or into a daemon's data directory"
            elif reason and (name not in self.requested or is_default_value_file(target)):
                found[name] = reason
        return found

    def _explain_credentials(self, names: set[str]) -> dict[str, str]:
        untracked = names - self._shared_through_git
        reasons = dict.fromkeys(self.select_credentials(untracked), CREDENTIALS_REASON)
        value_files = {name for name in names if is_default_value_file(name)}
        value_files |= names & find_value_files(self.root, self._secret_files, names)
        value_files |= names & {os.path.relpath(path.resolve(), self._real_root) for path in self._secret_files}
        reasons |= dict.fromkeys(value_files, EXCLUSION_REASON)
        return {name: reason for name, reason in reasons.items() if not self._committed.contains(self.root / name)}

    def select_credentials(self, untracked: Collection[str]) -> set[str]:
        """Return those of the `untracked` files that have credentials, such as the target of a link `.env.local`."""
        named = set(filter(has_credentials_name, untracked))
        prefix = f"{self.root}/"
        is_known = self.lookups.is_known_file
        keys = {
            name for name in untracked if name in named or has_credentials(prefix + name, is_known_file=is_known(name))
        }
        return keys | set(map(self.resolve, named)).intersection(untracked)

    def resolve(self, name: str) -> str:
        """Return the name without links. Most files are no links themselves, and share their directory with many."""
        if self.lookups.is_link(name):
            return os.path.relpath(os.path.realpath(f"{self.root}/{name}"), self._real_root)
        directory, _, last_part = name.rpartition("/")
        if directory not in self._real_directories:
            real = os.path.relpath(os.path.realpath(f"{self.root}/{directory}"), self._real_root)
            self._real_directories[directory] = f"{real}/".removeprefix("./")
        return self._real_directories[directory] + last_part
