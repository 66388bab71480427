"""Withholds the result of one command if it contains a secret."""

import os
from collections.abc import Sequence
from pathlib import Path

from coterie.features.exec.invocation import STARTED_FILE, Invocation
from coterie.features.exec.job.files import read_all, store_left_files
from coterie.formats.file_archive import Scan, scan_outputs
from coterie.formats.result_guard import ResultGuard


def withhold_if_leaking(
    guard: ResultGuard,
    invocation: Invocation,
    temporary: Path,
    stdout_parts: Sequence[Path],
    returned: Scan | None,
    left: Scan | None,
) -> str:
    """Return why the result was stored only for the submitter, or "" if the caller may store it.

    `returned` replaces the files of the output directories. Raise UserError or OSError.
    """
    directory = Path(invocation.directory)
    returned = returned or scan_outputs(directory, invocation.outputs)
    left = left or Scan()
    scan = Scan([*returned.entries, *left.entries], left=left.left, checked=returned.checked)
    if invocation.is_state_named:
        _add_changed_state(scan, directory, invocation.state, temporary / STARTED_FILE)
    leak = guard.find_leak(read_all(stdout_parts), directory, scan)
    if leak:
        with guard.withhold(read_all(stdout_parts), directory, scan, (), temporary) as withheld:
            store_left_files(withheld)
    return leak


def _add_changed_state(scan: Scan, directory: Path, state: str, started: Path) -> None:
    """The runner refuses to save a state with a secret, so the result must have what the command has written there."""
    started_ns = started.stat().st_ctime_ns if started.exists() else 0
    known = {entry.name for entry in scan.entries}
    for entry in scan_outputs(directory, [state]).entries:
        if entry.name not in known and os.lstat(directory / entry.name).st_ctime_ns >= started_ns:
            scan.entries.append(entry)
