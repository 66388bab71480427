"""Selects and packs the local files of a run: its source tree, and the archives that travel separately."""

import glob
import io
import os
import shlex
import tarfile
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from coterie.cli.render.output import print_message
from coterie.features.exec.local.delivery_log import read_deliveries
from coterie.features.exec.options import is_in_git, is_within
from coterie.formats.blob_sizes import DEFAULT_BLOB_BYTES_MAX
from coterie.formats.humanize import format_binary_size, format_count
from coterie.source.data_directories import DataDirectories
from coterie.source.git.committed_files import CommittedFiles
from coterie.source.git.git_command import find_source_root, run_git_if_repository
from coterie.source.home_directories import contains_home
from coterie.source.tree import fits_in_source, list_source_files, list_tracked_files, pack_source
from coterie.source.value_files import DEFAULT_VALUE_FILES
from coterie.source.work_tree import FILES_MAX, LARGEST_FILES_SHOWN, TreeTooLarge
from coterie_protocols.errors import UserError, format_truncated_list


class LocalTree:
    """The repository of the current directory, or else that directory. A *name* is a path relative to `root`.

    The `outputs` and `state` directories and the `record` do not travel. The methods raise UserError or OSError.
    """

    def __init__(
        self,
        outputs: Iterable[str],
        state: str | None = None,
        excluded: Sequence[str] = (),
        secret_files: Sequence[Path] = (),
        record: Path | None = None,
    ) -> None:
        self.root = find_source_root(Path.cwd() / "command")
        if contains_home(self.root):
            raise UserError(f"every machine would get all of {self.root}", "run this in the command's own directory")
        self._data_dirs = DataDirectories(self.root)
        self._excluded = excluded
        self._used_patterns: set[str] = set()
        self._secret_files = secret_files
        self._outputs = [os.path.relpath(path, self.root) for path in outputs]
        self._states = [self.to_name(state)] if state else []
        self.omitted = [*self._outputs, *self._states]
        if record is not None:
            self.omitted += (os.path.relpath(path, self.root) for path in (record, record.resolve()))
        self.seeded: Sequence[str] = ()
        """The output directories that start with their local files."""
        self._requested: set[str] = set()
        """The files that the user has named one by one. They travel even if they look like files of secrets."""
        self.packed: Collection[str] = ()
        """The names in the source tree, once it is packed."""

    def contains(self, path: str) -> bool:
        return not is_within(os.path.relpath(path, self.root), [".."])

    def is_private_or_output(self, path: str) -> bool:
        """Return whether a file never travels with the others, wherever it is."""
        name = os.path.relpath(path, self.root)
        return is_within(name, self.omitted) or is_in_git(Path(name)) or self._data_dirs.contains(name)

    def is_withheld(self, name: str) -> bool:
        """Return whether a file of an output directory stays here."""
        if is_in_git(Path(name)) or self._data_dirs.contains(name):
            return True
        return any(self._match_excluded(pattern, [name]) for pattern in self._excluded)

    def to_name(self, path: str) -> str:
        name = os.path.relpath(path, self.root)
        if is_within(name, [".."]):
            raise UserError(
                f"{path} is outside the source tree, {self.root}", "run this in a directory that contains it"
            )
        return name

    def match_files(self, option: str, patterns: Iterable[str]) -> list[str]:
        """Return the names of the files that match, or that are in a directory which a pattern names literally."""
        names: list[str] = []
        for pattern in patterns:
            if "**" in pattern:
                refuse_home(pattern.partition("**")[0])
            paths = (
                self.list_files(pattern)
                if os.path.exists(pattern)
                else self._select(glob.glob(pattern, recursive=True))
            )
            found = [name for name in paths if not is_within(name, self.omitted)]
            if not found:
                hint = "check the pattern; files in --output and --state directories do not count"
                raise UserError(f"{option} {pattern!r} matches no file", hint)
            if os.path.exists(pattern) and set(glob.glob(pattern, recursive=True)) - {pattern}:
                print_message(f"warning: {option} {pattern!r} is the name of a file, so it is not used as a pattern")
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
        names = map(self.to_name, filter(os.path.isfile, paths))
        return sorted(name for name in names if not is_in_git(Path(name)) and not self._data_dirs.contains(name))

    def to_item(self, name: str) -> str:
        path = os.path.relpath(self.root / name)
        return f"./{path}" if path.startswith("-") else path

    def match_included(self, patterns: Sequence[str]) -> list[str]:
        """Refuse a file of secrets that is named exactly. One that a pattern matches is left out when packing."""
        for path in filter(os.path.isfile, patterns):
            if os.path.basename(path) in DEFAULT_VALUE_FILES and not CommittedFiles().contains(Path(path).absolute()):
                raise UserError(
                    f"--include {path} would give its secrets to every machine, unmasked",
                    f"use --secret-file {path}, or --env-file {path} if nothing in it is secret",
                )
        return self.match_files("--include", patterns)

    def pack_source(
        self, tar: Path, added: Collection[str], removed: Collection[str], bytes_max: int = DEFAULT_BLOB_BYTES_MAX
    ) -> set[str]:
        """Write the source tree, with the `added` files and without the `removed` ones, which travel separately.

        Items can depend on each other's files, as modules do. The `removed` files that Git tracks therefore stay, if
        the tree has room for all of them. Return the names of those that stay.
        """
        sources = set(list_source_files(self.root))
        names = {name for name in sources if not is_within(name, self.omitted)}
        self._warn_about_hidden_files(sources - names)
        names -= {name for name in names if name.endswith(".done") and _is_record(self.root / name)}
        for pattern in self._excluded:
            names -= self._match_excluded(pattern, sources)
            if pattern not in self._used_patterns:
                print_message(f"warning: --exclude {pattern!r} matches no file of the source tree")
        # A link among the parents of a separate file would stand where its directory must be.
        directories = set(map(os.path.dirname, (*added, *removed)))
        parents = directories.union(str(parent) for name in directories for parent in Path(name).parents)
        selected = names.difference(removed, parents).union(added)
        tracked = list_tracked_files(self.root, names.intersection(removed))
        tracked = self._drop_broken_links(tracked, selected | tracked)
        if tracked and not fits_in_source(self.root, selected | tracked, bytes_max):
            print_message(
                f"warning: the source tree is too large with the {format_count(len(tracked), 'tracked file')} of "
                "--each-file, so an item may not see the files of other items; name those that it needs with --include"
            )
            tracked = set()
        selected |= tracked
        try:
            result = pack_source(
                self.root,
                tar,
                bytes_max=bytes_max,
                value_files=self._secret_files,
                selected=selected,
                requested=self._requested,
            )
        except TreeTooLarge:
            raise self._explain_size(selected, bytes_max) from None
        if tar.stat().st_size > bytes_max:
            raise self._explain_size(selected, bytes_max)
        self.packed = result.names
        for skipped in result.skipped:
            print_message(f"excluded from the source tree: {skipped}")
        return self._drop_broken_links(tracked & result.names, result.names)

    def _match_excluded(self, pattern: str, names: Iterable[str]) -> set[str]:
        """As in .gitignore, a pattern without a slash matches at any depth, and a directory stands for its files."""
        text = pattern.rstrip("/").removeprefix("**/")
        if "/" in text:
            text = os.path.relpath(text, self.root)
            matches = {name for name in names if fnmatchcase(name, text) or fnmatchcase(name, f"{text}/*")}
        else:
            matches = {name for name in names if any(fnmatchcase(part, text) for part in name.split("/"))}
        if matches:
            self._used_patterns.add(pattern)
        return matches

    def _explain_size(self, names: Collection[str], bytes_max: int) -> UserError:
        if len(names) > FILES_MAX:
            [(top, count)] = Counter(name.partition("/")[0] for name in names).most_common(1)
            problem = f"the source tree has more than {FILES_MAX:,} files, {count:,} of them in {top}"
        else:
            sizes = Counter({name: os.lstat(self.root / name).st_size for name in names})
            largest = sizes.most_common(LARGEST_FILES_SHOWN)
            top = largest[0][0]
            shown = ", ".join(f"{self.to_item(name)} ({format_binary_size(size)})" for name, size in largest)
            problem = f"the source tree exceeds {format_binary_size(bytes_max)}; its largest files are {shown}"
        example = shlex.quote(f"./{glob.escape(os.path.relpath(self.root / top))}")
        return UserError(problem, f"leave out what the command does not need: --exclude {example}")

    def _drop_broken_links(self, names: Iterable[str], packed: Collection[str]) -> set[str]:
        """A link can stand for its content only if it leads straight to a file that is `packed`."""

        def has_content(name: str) -> bool:
            if not os.path.islink(self.root / name):
                return True
            target = os.path.normpath(os.path.join(os.path.dirname(name), os.readlink(self.root / name)))
            return target in packed and not os.path.islink(self.root / target)

        return set(filter(has_content, names))

    def _warn_about_hidden_files(self, omitted: Collection[str]) -> None:
        """The results of earlier runs count only once Git tracks them. The files of a state travel separately."""
        sent = [*self._states, *self.seeded]
        for output in self._outputs:
            hidden = {name for name in omitted if is_within(name, [output]) and not is_within(name, sent)}
            if hidden:
                hidden -= self._find_untracked_results(output)
            if hidden:
                print_message(
                    f"warning: --output {self.to_item(output)} starts empty, so the command will not see "
                    f"{format_count(len(hidden), 'file')} of the source tree: {format_truncated_list(sorted(hidden))}; "
                    "if it needs them, write to another directory"
                )

    def _find_untracked_results(self, output: str) -> set[str]:
        results: set[str] = set()
        for directory in {Path(output), *Path(output).parents}:  # an earlier command may have been given in any of them
            results.update(str(directory / name) for name in read_deliveries(self.root / directory))
        if not results or not (self.root / output).is_dir():
            return results
        tracked = run_git_if_repository(self.root / output, "ls-files", "-z") or ""
        return results.difference(f"{output}/{name}" for name in tracked.split("\0"))


def _is_record(path: Path) -> bool:
    """Find the record of another command's `--done`, if that has the usual suffix."""
    from coterie.features.items.done_record import has_header

    if not path.is_file() or not os.access(path, os.R_OK):
        return False
    with path.open("rb") as file:
        return has_header(file)


def refuse_home(directory: str) -> None:
    """A link in the source tree can lead there."""
    target = Path(directory).resolve()
    if contains_home(target):
        raise UserError(f"every machine would get all of {target}", f"name only what the command needs in {directory}")


def append_to_source(tar: Path, files: Iterable[tuple[str, bytes | Path]]) -> None:
    with tarfile.open(tar, "a", format=tarfile.PAX_FORMAT) as archive:
        for name, content in files:
            entry = tarfile.TarInfo(name)
            with content.open("rb") if isinstance(content, Path) else io.BytesIO(content) as file:
                entry.size = file.seek(0, os.SEEK_END)
                file.seek(0)
                archive.addfile(entry, file)
