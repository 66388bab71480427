"""Gives each try a clean tree, and writes what the try has changed in it.

The *submitted* tree is the source tree, and the *clean* one is that after the set-up. A file is part of a change if it
differs from the clean tree. Its old version is the submitted one, because only that exists on the user's machine.
"""

import os
import shutil
import time
from collections import Counter
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple
from zipfile import ZipFile

from coterie.features.exec.changes.change import (
    Change,
    Entry,
    Time,
    find_file,
    is_reserved,
    iter_content,
    read_version,
    write_change,
)
from coterie.features.exec.changes.job_repository import JobRepository
from coterie.features.exec.invocation import CHANGE_FILE, Invocation
from coterie.formats.file_archive import FileEntry, Scan, escape_name, scan_outputs
from coterie.sandbox.removal import remove_path
from coterie.source.caches import is_cache
from coterie.source.relative_paths import list_parents
from coterie.system.file_clock import read_file_clock_ns
from coterie.tries.clean_tree import CleanTree
from coterie.tries.left_files import LeftFileFinder
from coterie.tries.tree import Differences, Tree
from coterie_protocols.errors import UserError, format_truncated_list

if TYPE_CHECKING:
    from coterie.formats.secret_finder import SecretFinder


class ItemInput(NamedTuple):
    """The file that an item names, relative to the source tree."""

    name: str
    original: Path | None = None
    """Its content, if it has travelled separately."""


class ChangeTracker:
    """Create it before the set-up, in the checkout `top`. `storage` is a new directory outside that.

    The constructor and the methods raise UserError or OSError.
    """

    _finder: LeftFileFinder

    def __init__(self, invocation: Invocation, top: Path, storage: Path) -> None:
        self._invocation = invocation
        self._top = top
        self._storage = storage
        self._repository = JobRepository(top, storage) if invocation.has_repository else None
        self._submitted = CleanTree.copy(top, storage / "submitted").top
        self.clean = self._submitted
        self._started_ns = read_file_clock_ns()
        self._new_directory_mode = _read_mode(storage)
        outputs = (os.path.normpath(f"{invocation.directory}/{name}") for name in invocation.outputs)
        self._skipped = tuple(f"{name}/" for name in (*outputs, *[".git"] * invocation.has_repository))
        self._secrets: SecretFinder | None = None
        if invocation.secrets:
            from coterie.formats import secret_finder  # slow to import

            self._secrets = secret_finder.SecretFinder({name: os.environ.get(name, "") for name in invocation.secrets})

    def finish_set_up(self, finder: LeftFileFinder) -> None:
        self._finder = finder
        if self._invocation.has_set_up:
            self.clean = CleanTree.copy(self._top, self._storage / "clean").top
        for name in self._invocation.covered:
            (self.clean / name).mkdir(parents=True, exist_ok=True)

    def adopt_checkout(self) -> CleanTree:
        return CleanTree.adopt(self._top, self.clean)

    def collect(self, tree: Tree, input_name: str = "", original: Path | None = None) -> tuple[Scan, list[str]]:
        """Return a try's output files followed by its change, and the changed files that are in neither.

        A change that cannot be returned is a problem. For the other arguments, see `ItemInput`.
        """
        item = ItemInput(input_name, original) if input_name else None
        directory = tree.top / self._invocation.directory
        scan = scan_outputs(directory, self._invocation.outputs)
        left: list[str] = []
        try:
            change, left = self._find_change(tree, item)
            if any(change):
                leak = scan.checked[CHANGE_FILE] = self._find_leak(change, tree.top, item)
                if leak and not self._invocation.is_strict:  # it names no machine for which to seal the change
                    raise UserError(leak)
                scan.entries.append(self._write(change, tree.top, item, directory / CHANGE_FILE))
            if not (change.entries or change.made_directories or change.removed_directories):
                self._refuse_new_refs(tree.top)
        except (UserError, OSError) as error:
            scan.problems.append(escape_name(f"its change was not returned: {error}"))
        if self._secrets and not self._invocation.is_strict:
            left = [name for name in left if not _count_secrets(self._secrets, find_file(tree.top, name), name)]
        return scan, left

    def _refuse_new_refs(self, top: Path) -> None:
        """Without a change, commits and tags were the only result."""
        if self._repository is None or not self._invocation.is_strict:
            return
        refs = self._repository.list_new_refs(top)
        if refs and not self._invocation.is_applied:  # a branch would have had the files of that commit too
            refs = [ref for ref in refs if os.fsencode(f"ref: {ref}\n") != (top / ".git" / "HEAD").read_bytes()]
        if refs:
            raise UserError(
                f"it changed only {format_truncated_list(refs)}, and commits and tags do not come back; "
                "leave its work in the files, and commit or tag here"
            )

    def _write(self, change: Change, top: Path, item: ItemInput | None, path: Path) -> FileEntry:
        draft = self._storage / f"change-{os.urandom(8).hex()}"
        with ZipFile(draft, "x") as archive:
            write_change(archive, change, top, [self._find_old(entry.name, item) for entry in change.entries])
        path.parent.mkdir(parents=True, exist_ok=True)
        remove_path(path)
        shutil.move(draft, path)
        return FileEntry.from_status(CHANGE_FILE, path.stat())

    def _find_old(self, name: str, item: ItemInput | None) -> Path | None:
        return _find_input(name, item) or find_file(self._submitted, name)

    def _find_change(self, tree: Tree, item: ItemInput | None) -> tuple[Change, list[str]]:
        """Also return all changed files that stay behind."""
        differences = tree.compare(lambda name: f"{name}/".startswith(self._skipped))
        names = set(differences.files)
        if item is not None and item.original is not None:
            names.add(item.name)
        names = {name for name in names if not self._is_in_new_cache(tree.top, name)}
        names = {name for name in names if not self._finder.is_discarded(tree.top, name)}
        ignored = self._select_ignored(tree.top, names, differences, item)
        staying = {name for name in ignored if not self._is_named_like_input(name, item)}
        staying = {name for name in staying if not self._finder.is_included(name)}
        if any(self._is_deleted(tree.top, name, item) for name in names):
            # Any ignored file may be what has become of the deleted one, as after `gzip a.log` or `mv a build/`.
            staying = {name for name in staying if self._finder.is_by_product(tree.top, name)}
        entries: list[Entry] = []
        left: list[str] = []
        touched: list[str] = []
        for name in sorted(names):
            path = find_file(tree.top, name)
            is_special = path is None and os.path.exists(tree.top / name) and not os.path.isdir(tree.top / name)
            if is_reserved(name) or name in staying:
                left.append(name)
            elif entry := self._compare(name, path, item):
                entries.append(entry._replace(is_ignored=name in ignored))
            elif is_special:
                left.append(name)
            elif path is not None and self._is_touched(name, path, item):
                touched.append(name)
        made = [name for name in differences.made_directories if name not in ignored or self._finder.is_included(name)]
        made = [name for name in made if not is_reserved(name) and not self._is_in_new_cache(tree.top, f"{name}/")]
        removed = [name for name in differences.removed_directories if not is_reserved(name)]
        times = self._list_times(tree.top, entries, touched)
        new_directories = {*made, *list_parents([*made, *(entry.name for entry in entries)])}
        modes = self._find_directory_modes(tree.top, differences.changed_directories, new_directories)
        return Change(entries, made, removed, times=times, directory_modes=modes), left

    def _is_touched(self, name: str, path: Path, item: ItemInput | None) -> bool:
        """A branch has no times."""
        clean = _find_input(name, item) or find_file(self.clean, name)
        return self._invocation.is_applied and clean is not None and _read_time(clean) != _read_time(path)

    def _list_times(self, top: Path, entries: list[Entry], touched: list[str]) -> list[Time]:
        versions = {entry.name: entry.new for entry in entries} | {name: read_version(top / name) for name in touched}
        dated = sorted((_read_time(top / name), name, version.id) for name, version in versions.items() if version)
        now_ns = time.time_ns()
        return [Time(name, id_, None if self._started_ns <= ns <= now_ns else ns) for ns, name, id_ in dated]

    def _find_directory_modes(self, top: Path, changed: list[str], new: set[str]) -> dict[str, int]:
        """Only the `new` directories come back. Those with the default mode get the user's default."""
        modes: dict[str, int] = {}
        for name in changed if self._invocation.is_applied else ():
            mode = _read_mode(top / name)
            has_travelled = (self._submitted / name).is_dir()
            if not is_reserved(name) and (has_travelled or (name in new and mode != self._new_directory_mode)):
                modes[name] = mode
        return modes

    def _is_deleted(self, top: Path, name: str, item: ItemInput | None) -> bool:
        if find_file(top, name) is not None or is_reserved(name):
            return False
        return self._compare(name, None, item) is not None

    def _compare(self, name: str, path: Path | None, item: ItemInput | None) -> Entry | None:
        new = read_version(path)
        if new == read_version(_find_input(name, item) or find_file(self.clean, name)):
            return None
        old = read_version(self._find_old(name, item))
        return None if old == new else Entry(name, old, new)

    def _is_in_new_cache(self, top: Path, name: str) -> bool:
        """Every item would write its own `__pycache__`, and they would all conflict."""
        parents = [str(parent) for parent in Path(f"{name}x").parents][:-1]
        is_cached = any(is_cache(f"{top}/{parent}") and not is_reserved(parent) for parent in parents)
        return is_cached and not os.path.lexists(self._submitted / name)

    def _select_ignored(self, top: Path, names: set[str], differences: Differences, item: ItemInput | None) -> set[str]:
        if self._repository is None:
            return set()
        new = [name for name in names if find_file(top, name) and not find_file(self._submitted, name)]
        ignored = self._repository.select_ignored(top, [*new, *differences.made_directories])
        return ignored | names & self._repository.ignored

    def _is_named_like_input(self, name: str, item: ItemInput | None) -> bool:
        """What an item makes of its input is its result, as `a.html.gz` is after `gzip -k a.html`."""
        if item is None or self._find_old(item.name, item) is None:
            return False
        stem = os.path.splitext(item.name)[0]
        is_sibling = os.path.dirname(name) == os.path.dirname(item.name)
        return name == item.name or (is_sibling and name.startswith(f"{stem}."))

    def _find_leak(self, change: Change, top: Path, item: ItemInput | None) -> str:
        """Return which secret the change adds, and where. A value that the submitted files had can stay or move."""
        if not self._secrets:
            return ""
        new_names = (*(entry.name for entry in change.entries if entry.old is None), *change.made_directories)
        if secret := self._secrets.find_in_text("\n".join(new_names)):
            return f"it adds the secret {secret} to the name of a file"
        added = {entry.name: _count_secrets(self._secrets, find_file(top, entry.name)) for entry in change.entries}
        if not any(added.values()):
            return ""
        total = Counter[str]()
        for name, counts in added.items():
            counts.subtract(_count_secrets(self._secrets, self._find_old(name, item)))
            total.update(counts)
        secret, count = total.most_common(1)[0]
        if count <= 0:
            return ""
        return escape_name(f"it adds the secret {secret} to {max(added, key=lambda name: added[name][secret])}")


def _read_time(path: Path) -> int:
    return path.lstat().st_mtime_ns


def _read_mode(path: Path) -> int:
    return path.lstat().st_mode & 0o1777


def _find_input(name: str, item: ItemInput | None) -> Path | None:
    return item.original if item is not None and item.name == name else None


def _count_secrets(secrets: "SecretFinder", path: Path | None, name: str = "") -> Counter[str]:
    return secrets.count([os.fsencode(name)]) + secrets.count(() if path is None else iter_content(path))
