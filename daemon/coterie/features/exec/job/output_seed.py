"""Gives one command's output directories the submitter's files, and keeps their baseline for the result."""

import json
import os
import shutil
import stat
from pathlib import Path
from typing import Final
from zipfile import ZipFile

from coterie.features.exec.artifact_parts import fetch_whole
from coterie.features.exec.baseline import LINK_PREFIX, LINKS_MEMBER, Baseline, Stamp, read_content
from coterie.features.exec.invocation import OUTPUT_SEED_ARTIFACT, Invocation
from coterie.formats.file_archive import Scan, describe_unreturned, iter_entries
from coterie.generated.runner_socket import ask_runner

_SEED_FILE: Final = ".coterie-output-seed.zip"
"""It stays in RUNNER_TEMP for retries."""
_BASELINE_FILE: Final = ".coterie-baseline.json"
"""In RUNNER_TEMP, because a command with state is seeded, run and stored by different steps."""


def seed_outputs(invocation: Invocation, temporary: Path) -> None:
    """Call this after an unnamed state has been seeded, which can be part of the output, and before any restore."""
    directory = Path(invocation.directory)
    if invocation.has_output_seed:
        seed = temporary / _SEED_FILE
        if not seed.exists():
            shutil.move(fetch_whole(OUTPUT_SEED_ARTIFACT, lambda name: Path(ask_runner("fetch", name=name))), seed)
        with ZipFile(seed) as archive:
            _unpack(archive, directory)
    paths = (path for name in invocation.outputs for path in (directory / name).rglob("*"))
    stamps = {str(path.relative_to(directory)): Stamp.read(path) for path in paths}
    (temporary / _BASELINE_FILE).write_bytes(Baseline(stamps).encode())


def _unpack(archive: ZipFile, directory: Path) -> None:
    """Modes and times come last: a directory's mode can forbid writing, and each new file changes its time."""
    entries = list(iter_entries(archive))
    for entry, info in entries:
        path = directory / entry.name
        if entry.is_directory:
            path.mkdir(parents=True, exist_ok=True)
            continue
        path.parent.mkdir(parents=True, exist_ok=True)
        with archive.open(info) as content, path.open("wb") as file:
            shutil.copyfileobj(content, file)
    for name, target in json.loads(archive.read(LINKS_MEMBER)).items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).symlink_to(target)
    for entry, _ in reversed(entries):
        os.utime(directory / entry.name, ns=(entry.mtime_ns, entry.mtime_ns))
        os.chmod(directory / entry.name, stat.S_IMODE(entry.mode))


def read_stamps(temporary: Path) -> dict[str, Stamp]:
    """They are empty if nothing was seeded."""
    path = temporary / _BASELINE_FILE
    return Baseline.decode(path.read_bytes()).stamps if path.exists() else {}


def omit_seeded_links(scan: Scan, directory: Path, stamps: dict[str, Stamp]) -> Scan:
    """A link that is as it was seeded must neither come back as a copy, nor fail the command."""
    links = {name for name, stamp in stamps.items() if stamp.content.startswith(LINK_PREFIX)}
    links = {name for name in links if os.path.islink(directory / name)}
    unchanged = {name for name in links if read_content(directory / name) == stamps[name].content}
    excused = tuple(describe_unreturned(name, "") for name in unchanged)
    entries = [entry for entry in scan.entries if entry.name not in unchanged]
    return Scan(entries, [problem for problem in scan.problems if not problem.startswith(excused)])


def is_deleted(path: Path) -> bool:
    try:
        path.lstat()
    except OSError as error:
        return isinstance(error, FileNotFoundError | NotADirectoryError)
    return False
