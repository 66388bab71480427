"""Finds the JUnit reports that a job's own steps wrote.

A repository, a cache or an artifact can contain reports of other runs. File times tell them apart, so that nothing has
to be listed before the job ends.
"""

import os
import re
import struct
import time
from collections import deque
from collections.abc import AsyncGenerator, Generator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import BinaryIO, Final

import trio

from coterie.actions.runner.output.masks import Masker
from coterie.actions.runner.reports.durations import SOURCE_SUFFIXES, FileDurations
from coterie.sandbox.untrusted_files import open_guarded, read_guarded
from coterie.sandbox.workspace import Workspace
from coterie.system.file_clock import read_file_clock_ns
from coterie.system.symlinks import is_inside
from coterie_protocols.scheduling.tasks.step_records import JobTests
from coterie_protocols.workflow.planning.splits import is_plain_path

ENTRIES_MAX: Final = 300_000
"""The number of directory entries that are searched, nearest to the top first."""
DEPTH_MAX: Final = 32
PATH_CHARS_MAX: Final = 1024
TEMP_DEPTH_MAX: Final = 1
"""Deeper in a temporary directory are the files that tests create for themselves."""
HEAD_BYTES: Final = 4096
GIT_INDEX_BYTES_MAX: Final = 64 * 1024 * 1024
TICK_S: Final = 0.01
"""The longest interval of the kernel's timer. File times lag behind the clock by up to that much."""
_TICK_S_MIN: Final = 0.001
_SKIPPED_DIRECTORIES: Final = frozenset({".git", "node_modules", "site-packages", "__pycache__"})
_IMPORTING_ACTION: Final = re.compile(r"(?i)[^/]+/(checkout|cache(/restore)?|(action-)?download-artifact)@.*")


class ReportSearch:
    """The search for one job's reports. Create it before the job's first step. Only a shard has a `suite`."""

    def __init__(self, workspace: Workspace, suite: str = "") -> None:
        self._workspace = workspace
        self._suite = suite
        self._sources: list[str] = []
        self._test_period = range(0)
        self._started_ns = time.time_ns() - round(TICK_S * 1e9)
        self._imports: list[range] = []
        self._problems: list[str] = []

    @asynccontextmanager
    async def watch_action(self, uses: str | None) -> AsyncGenerator[None]:
        """Ignore the files that change within the block, if the action `uses` brings files from elsewhere."""
        if not uses or not _IMPORTING_ACTION.fullmatch(uses):
            yield
            return
        started_ns = time.time_ns()
        try:
            yield
        finally:
            self._imports.append(range(started_ns, time.time_ns()))
        # The next step's files must get later times. The limit applies if the clock has been set back.
        with trio.move_on_after(2 * TICK_S):
            while read_file_clock_ns() < self._imports[-1].stop:  # noqa: ASYNC110 - a tick has no event
                await trio.sleep(_TICK_S_MIN)

    @contextmanager
    def watch_tests(self) -> Generator[None]:
        """Take the durations of test files from the reports that are written within the block."""
        started_ns = read_file_clock_ns()
        try:
            yield
        finally:
            self._test_period = range(started_ns, time.time_ns()) if self._suite else range(0)

    def collect(self, masker: Masker) -> JobTests | None:
        """Return the results in the job's reports, or None if there are none. This call blocks."""
        self._sources.clear()
        self._problems.clear()
        reader = durations = None
        for path, file in self._open_reports():
            from coterie.actions.runner.reports.junit import ReportReader  # lazy: most jobs have no reports

            reader = reader or ReportReader(masker)
            if is_timed := os.fstat(file.fileno()).st_mtime_ns in self._test_period:
                durations = durations or FileDurations(str(self._workspace.source), self._sources)
                durations.start_report(path)
            reader.read(os.path.basename(path), file, durations if is_timed else None)
        if reader is None:
            return None
        results = reader.build_results(self._problems)
        if durations is None:
            return results
        files = durations.build_results().items()
        shown = {path: ms for path, ms in files if is_plain_path(path) and not masker.reveals_secret(path)}
        return replace(results, suite=self._suite, durations=shown, skip_ids=" ".join(sorted(reader.skip_ids)))

    def _open_reports(self) -> Iterator[tuple[str, BinaryIO]]:
        root = self._workspace.root.parent.resolve() / self._workspace.root.name
        indexed_dir, index = "", b""
        for path, git_dir in sorted(self._find_xml_files(root)):
            if (file := open_guarded(Path(path), root)) is None:
                continue
            with file, suppress(OSError):  # an unreadable file must not fail the job
                if b"<testsuite" not in file.read(HEAD_BYTES).replace(b"\0", b""):  # also in UTF-16
                    continue
                if git_dir != indexed_dir:
                    indexed_dir = git_dir
                    index = (git_dir and read_guarded(Path(git_dir, "index"), root, GIT_INDEX_BYTES_MAX)) or b""
                if _format_index_fields(os.fstat(file.fileno())) not in index:
                    file.seek(0)
                    yield path, file

    def _find_xml_files(self, root: Path) -> Iterator[tuple[str, str]]:
        """Yield each new XML file, and the Git directory of the work tree that it is in, if any."""
        workspace, remaining = self._workspace, ENTRIES_MAX
        tops = {workspace.source: DEPTH_MAX, workspace.temp: TEMP_DEPTH_MAX, workspace.system_temp: TEMP_DEPTH_MAX}
        pending = deque((str(top), depth, "") for top, depth in tops.items() if is_inside(top, root))
        while pending:
            directory, depth, git_dir = pending.popleft()
            entries: list[os.DirEntry[str]] = []
            with suppress(OSError), os.scandir(directory) as scan:  # it may belong to a container's user
                entries = list(islice(scan, remaining))
            subdirectories = {entry.name: entry.path for entry in entries if entry.is_dir(follow_symlinks=False)}
            git_dir = subdirectories.get(".git", git_dir)
            yield from [(entry.path, git_dir) for entry in entries if entry.name[-4:] == ".xml" and self._is_new(entry)]
            if self._suite:
                self._sources += [entry.path for entry in entries if entry.name.endswith(SOURCE_SUFFIXES)]
            if not (remaining := remaining - len(entries)):
                self._problems.append(f"only the first {ENTRIES_MAX:,} files were searched")
                return
            for name, path in subdirectories.items():
                if depth and name not in _SKIPPED_DIRECTORIES and len(path) <= PATH_CHARS_MAX:
                    pending.append((path, depth - 1, git_dir))

    def _is_new(self, entry: "os.DirEntry[str]") -> bool:
        """Archives restore a file's mtime, and `chown` or a move changes its ctime, so both count."""
        try:
            status = entry.stat(follow_symlinks=False)
        except OSError:  # a background process has removed it
            return False
        modified_ns, changed_ns = status.st_mtime_ns, status.st_ctime_ns
        return self._started_ns <= modified_ns <= changed_ns and not any(
            modified_ns in period or changed_ns in period for period in self._imports
        )


def _format_index_fields(status: os.stat_result) -> bytes:
    """Return the mtime, device and inode as Git's index has them if Git wrote the file. See gitformat-index(5)."""
    numbers = (*divmod(status.st_mtime_ns, 10**9), status.st_dev, status.st_ino)
    return struct.pack(">4I", *(number & 0xFFFFFFFF for number in numbers))
