"""Selects and packs the local files of a run: its source tree, and the archives that travel separately."""

import glob
import io
import os
import shlex
import sys
import tarfile
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from typing import IO

from coterie.cli.render.output import print_message
from coterie.features.exec.local.delivery_log import read_deliveries
from coterie.features.exec.options import FAILED_SUFFIX
from coterie.features.exec.send.own_outputs import identify_outputs, identify_stream
from coterie.formats.blob_sizes import DEFAULT_BLOB_BYTES_MAX
from coterie.formats.humanize import format_binary_size, format_count
from coterie.source.git.git_command import find_source_root, run_git_if_repository
from coterie.source.home_directories import contains_home
from coterie.source.outgoing import CREDENTIALS_REASON
from coterie.source.relative_paths import is_placeholder, is_within
from coterie.source.selection import Selection
from coterie.source.tree import NO_LARGE_FILES, LargeFileRule, fits_in_source
from coterie.source.work_tree import FILES_MAX, LARGEST_FILES_SHOWN, TreeTooLarge
from coterie_protocols.errors import UserError, format_truncated_list


class LocalTree(Selection):
    """The repository of the current directory, or else that directory.

    The `outputs` and `state` directories do not travel. Neither do the `record`, the `failed` file and the files behind
    standard output and standard error, unless they are included. The methods raise UserError or OSError.
    """

    def __init__(
        self,
        outputs: Iterable[str],
        state: str | None = None,
        excluded: Sequence[str] = (),
        secret_files: Sequence[Path] = (),
        record: Path | None = None,
        included: Sequence[str] = (),
        failed: Path | None = None,
    ) -> None:
        root = find_source_root(Path.cwd() / "command")
        if contains_home(root):
            raise UserError(f"every machine would get all of {root}", "run this in the command's own directory")
        self._outputs = [os.path.relpath(path, root) for path in outputs]
        super().__init__(root, excluded, secret_files, included, self._outputs)
        self._states = [self.to_name(state)] if state else []
        self.omitted += (*self._states, *(name + FAILED_SUFFIX for name in self._outputs))
        self.seeded: Sequence[str] = ()
        """The output directories that start with their local files."""
        self.excluded_inputs: set[str] = set()
        """The files that `--exclude` has taken out of `--each-file`."""
        if record is not None:
            self.omitted += {os.path.relpath(path, root) for path in (record, record.resolve())} - self.requested
        self.own_outputs = identify_outputs(record, failed)
        self.packed_end = 0
        """The offset after the files that `pack_source` has written."""
        self.large_files: Mapping[str, str] = {}
        """The path of each file that `pack_source` has left to travel as blobs, by its name."""
        self._included_files: Collection[str] = ()
        self._selections: dict[tuple[frozenset[str], frozenset[str]], set[str]] = {}

    def match_included(self, optional: Collection[str] = ()) -> list[str]:
        self._included_files = super().match_included(optional)
        return self._included_files

    @property
    def own_files(self) -> set[str]:
        """The names of the command's own outputs and of its standard input, outside the output directories."""
        identities = {*self.own_outputs, identify_stream(sys.__stdin__)} - {None}
        sources = (name for name in self.sources if not is_within(name, self._outputs))
        return {name for name in (*sources, *self._included_files) if self.lookups.identify(name) in identities}

    @cached_property
    def _sources_without_records(self) -> set[str]:
        return {name for name in self.sources if not (name.endswith(".done") and _is_record(self.root / name))}

    def forget_listing(self) -> None:
        super().forget_listing()
        vars(self).pop("_sources_without_records", None)
        self._selections.clear()

    def select_source(self, added: Collection[str], removed: Collection[str]) -> set[str]:
        """Return the names that `pack_source` packs for the same arguments, apart from the `removed` ones that stay.

        Nothing is printed, and a repeated call reads no file. `unbranched` and `substitutes` must be final.
        """
        key = frozenset(added), frozenset(removed)
        if key not in self._selections:
            self._selections[key] = self.select(self._sources_without_records.difference(removed), added, removed)
        return set(self._selections[key])

    def select_optional(self, *, is_applied: bool) -> list[str]:
        """Return the patterns of `--include` that need not add a file to the source tree.

        Their files travel with an output directory or a state, or the command is yet to create them for `--apply`.
        """
        names = {pattern: os.path.relpath(pattern, self.root) for pattern in self.included}
        return [
            pattern
            for pattern, name in names.items()
            if is_within(name, (*self.seeded, *self._states)) or (is_applied and not is_within(name, self.omitted))
        ]

    def pack_source(
        self,
        tar: Path,
        added: Collection[str],
        removed: Collection[str],
        bytes_max: int = DEFAULT_BLOB_BYTES_MAX,
        rule: LargeFileRule = NO_LARGE_FILES,
    ) -> set[str]:
        """Write the source tree, with the `added` files and without the `removed` ones, which travel separately.

        Items can depend on each other's files, as modules do. The `removed` files that Git tracks therefore stay, if
        the tree has room for all of them, and so do those that are `added`. Return the names of those that stay.
        """
        self._refuse_hidden_sources()
        for pattern in self.find_unused_exclusions(self.excluded_inputs):
            print_message(f"warning: --exclude {pattern!r} matches no file")
        selected = self.select_source(added, removed)
        tracked = self.select(filter(self.is_tracked, self._sources_without_records.intersection(removed)), ())
        candidates = selected | tracked
        candidates -= {name for name in tracked - selected if not self.has_content(name, candidates)}
        if tracked and fits_in_source(self.root, candidates, bytes_max, rule):
            selected = candidates
        try:
            result = self.pack(tar, selected, added, bytes_max, rule)
        except TreeTooLarge:
            raise self._explain_size(selected, bytes_max, rule) from None
        large_bytes = sum(rule.count(name, os.path.getsize(path)) for name, path in result.large.items())
        if tar.stat().st_size + large_bytes > bytes_max:
            raise self._explain_size(selected, bytes_max, rule)
        self.packed_end = result.end
        self.large_files = result.large
        for skipped in result.skipped:
            print_message(f"excluded from the source tree: {skipped}")
        if CREDENTIALS_REASON in self.withheld.values():
            print_message("hint: to send a file of credentials to every machine, give --include its exact path")
        return {name for name in result.names.intersection(removed) if self.has_content(name, result.names)}

    def _refuse_hidden_sources(self) -> None:
        """An output directory that starts empty may hide only earlier results, and files such as `.gitkeep`."""
        for output in self._outputs:
            if is_within(output, ["..", *self.seeded]) or not (self.root / output).is_dir():
                continue
            listing = run_git_if_repository(self.root / output, "ls-files", "-z") or ""
            tracked = (f"{output}/{name}" for name in listing.split("\0")[:-1])
            names = (name for name in tracked if os.path.lexists(self.root / name))
            hidden = {name for name in names if not is_placeholder(name) and not self.is_excluded(name)}
            hidden -= {name for name in hidden if is_within(name, self._states)}
            if hidden:
                hidden -= self._list_results(output)
            if hidden:
                path = self.to_item(output)
                raise UserError(
                    f"--output {path} starts empty, which would hide "
                    f"{format_count(len(hidden), 'tracked file')}: {format_truncated_list(sorted(hidden))}",
                    "write to another directory, or use --apply instead; if the command does not read them, add "
                    f"--exclude {shlex.quote(f'./{glob.escape(path)}')}",
                )

    def _list_results(self, output: str) -> set[str]:
        """An earlier command may have been given in any directory above."""
        directories = {Path(output), *Path(output).parents}
        return {str(top / name) for top in directories for name in read_deliveries(self.root / top)}

    def _explain_size(self, names: Collection[str], bytes_max: int, rule: LargeFileRule) -> UserError:
        if len(names) > FILES_MAX:
            [(top, count)] = Counter(name.partition("/")[0] for name in names).most_common(1)
            problem = f"the source tree has more than {FILES_MAX:,} files, {count:,} of them in {top}"
        else:
            sizes = Counter[str]()
            for name in names:
                sizes[name] = rule.count(name, os.stat(self.root / name, follow_symlinks=name in self.followed).st_size)
            largest = sizes.most_common(LARGEST_FILES_SHOWN)
            top = largest[0][0]
            shown = ", ".join(f"{self.to_item(name)} ({format_binary_size(size)})" for name, size in largest)
            problem = f"the source tree exceeds {format_binary_size(bytes_max)}; its largest files are {shown}"
        example = shlex.quote(f"./{glob.escape(os.path.relpath(self.root / top))}")
        return UserError(problem, f"leave out what the command does not need: --exclude {example}")


def _is_record(path: Path) -> bool:
    """Find the record of another command's `--done`, if that has the usual suffix."""
    from coterie.features.items.done_record import has_header

    if not path.is_file() or not os.access(path, os.R_OK):
        return False
    with path.open("rb") as file:
        return has_header(file)


def append_to_source(tar: Path, files: Iterable[tuple[str, bytes | Path]], start: int = 0) -> None:
    """The end is found by reading each entry from the offset `start` on, which is slow for a large tree."""
    with tar.open("r+b") as out:
        out.seek(start)
        _append(out, files)


def _append(out: IO[bytes], files: Iterable[tuple[str, bytes | Path]]) -> None:
    with tarfile.open(fileobj=out, mode="a", format=tarfile.PAX_FORMAT) as archive:
        for name, content in files:
            entry = tarfile.TarInfo(name)
            with content.open("rb") if isinstance(content, Path) else io.BytesIO(content) as file:
                entry.size = file.seek(0, os.SEEK_END)
                file.seek(0)
                archive.addfile(entry, file)
