"""Packs the local files with which one command's output directories start."""

import json
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from zipfile import ZipFile, ZipInfo

from coterie.cli.render.output import print_message
from coterie.features.exec.artifact_parts import create_in_parts
from coterie.features.exec.baseline import LINKS_MEMBER
from coterie.features.exec.invocation import OUTPUT_SEED_ARTIFACT
from coterie.features.exec.options import Options, name_output
from coterie.features.exec.send.tree import LocalTree
from coterie.features.exec.send.uploads import Uploads
from coterie.formats.file_archive import FileEntry, UnreadableContent, add_entry, escape_name
from coterie.formats.humanize import format_binary_size
from coterie.source.extraction import stays_inside
from coterie.source.relative_paths import is_within
from coterie.source.work_tree import FILES_MAX
from coterie_protocols.errors import UserError

SEED_BYTES_MAX: Final = 64 * 1024**2
"""For each directory. Every run sends its seed, and gets it back with the result."""


class _Member(NamedTuple):
    name: str
    """In the job, relative to the command's directory."""
    path: Path


class OutputSeed:
    """The constructor selects the files. It and the methods raise UserError or OSError.

    A state travels by itself, also if it is in an output directory, or contains one.
    """

    def __init__(self, options: Options, tree: LocalTree) -> None:
        self._options = options
        self._tree = tree
        self._states = [tree.to_name(options.state)] if options.state else []
        self.members: list[_Member] = []
        self.directories: list[str] = []
        """Those that start with their local files, by their names in the source tree."""
        for output in filter(tree.contains, options.outputs):
            self._add(output)

    def _add(self, output: str) -> None:
        top = self._tree.to_name(output)
        names: list[str] = []
        size = 0
        for name, status in self._walk(top):
            names.append(name)
            size += status.st_size if stat.S_ISREG(status.st_mode) else 0
            if size > SEED_BYTES_MAX or len(names) > FILES_MAX:
                limits = f"{format_binary_size(SEED_BYTES_MAX)} or {FILES_MAX:,} files"
                print_message(f"--output {output} starts empty, because it has more than {limits}")
                return
        self.directories.append(top)
        credentials = self._tree.find_credentials([name for name in names if not os.path.isdir(self._tree.root / name)])
        for name in names:
            path = self._tree.root / name
            below = name.removeprefix(f"{top}/")
            if name in credentials:
                problem = credentials[name]
            else:  # the job has a directory that is not below the current one in another place
                problem = _explain_unsendable(path, below if os.path.isabs(output) else name)
            if problem:
                print_message(f"excluded from --output: {escape_name(name)}: {problem}")
            else:
                self.members.append(_Member(f"{name_output(output)}/{below}", path))

    def _walk(self, top: str) -> Iterator[tuple[str, os.stat_result]]:
        """Each directory precedes its content. No link is followed."""
        for name, _ in self._tree.list_directory(top):
            if not is_within(name, self._states) and self._tree.is_wanted(name):
                with suppress(FileNotFoundError):  # it was deleted after it was listed
                    yield name, os.lstat(f"{self._tree.root}/{name}")

    def upload(self, uploads: Uploads) -> None:
        with create_in_parts(
            OUTPUT_SEED_ARTIFACT, "--output", uploads.blob_bytes_max, lambda: uploads.archive, uploads.add_artifact
        ) as archive:
            links = {name: os.readlink(path) for name, path in self.members if path.is_symlink()}
            archive.writestr(ZipInfo(LINKS_MEMBER), json.dumps(links))
            for member in self.members:
                if member.name not in links:
                    _add_member(archive, member)


def _explain_unsendable(path: Path, name: str) -> str:
    if path.is_symlink():
        return "" if stays_inside(name, os.readlink(path)) else "the link would lead nowhere in the job"
    if not path.is_file() and not path.is_dir():
        return "it is a socket, a pipe or a device"
    return "" if os.access(path, os.R_OK) else "it is unreadable"


def _add_member(archive: ZipFile, member: _Member) -> None:
    entry = FileEntry.from_status(member.name, member.path.stat())
    if entry.is_directory:
        add_entry(archive, entry, None)
        return
    try:
        with member.path.open("rb") as content:
            add_entry(archive, entry, content)
    except UnreadableContent as error:
        raise UserError(f"cannot send {member.path}: {error}") from None
