"""Brings a job's input files into its workspace, and stores those that it returns."""

import os
import stat
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final
from zipfile import ZipFile, ZipInfo

from coterie.features.exec.artifact_parts import create_in_parts, fetch_whole
from coterie.features.exec.baseline import BASELINE_MEMBER, Baseline
from coterie.features.exec.invocation import (
    LEFT_ARTIFACT,
    SEED_ARTIFACT,
    SINGLE_ARTIFACT,
    STDIN_ARTIFACT,
    STDIN_MEMBER,
    STDOUT_MEMBER,
    Invocation,
)
from coterie.features.exec.job.error_lines import write_log
from coterie.features.exec.job.output_seed import is_deleted, omit_seeded_links, read_stamps
from coterie.formats.file_archive import (
    CHUNK_BYTES,
    Scan,
    UnreadableContent,
    add_file,
    add_member,
    describe_unreturned,
    scan_outputs,
)
from coterie.generated.runner_socket import ask_runner, choose_exchange_path
from coterie_protocols.errors import UserError

PROBLEMS_SHOWN_MAX: Final = 5


def extract_inputs(artifact: str) -> None:
    path = Path(ask_runner("fetch", name=artifact))
    with ZipFile(path) as archive:
        for entry in archive.infolist():
            os.chmod(archive.extract(entry), entry.external_attr >> 16 & 0o777 | 0o600)
    path.unlink()


def fetch_stdin(temporary: Path) -> Path:
    path = fetch_whole(STDIN_ARTIFACT, lambda name: Path(ask_runner("fetch", name=name)))
    with ZipFile(path) as archive:
        extracted = archive.extract(STDIN_MEMBER, temporary / ".coterie-input")
    path.unlink()
    return Path(extracted)


def seed_state(invocation: Invocation) -> None:
    from coterie.features.exec.seed import unpack_seed  # slow to import

    path = Path(ask_runner("fetch", name=SEED_ARTIFACT))
    unpack_seed(path, Path(invocation.directory, invocation.state).absolute())
    path.unlink()


def store_result(invocation: Invocation, temporary: Path, stdout_parts: Sequence[Path], scan: Scan | None) -> None:
    """Store one command's standard output and all the files that can be returned. Then raise UserError for the rest."""
    directory = Path(invocation.directory)
    stamps = read_stamps(temporary)
    scan = omit_seeded_links(scan or scan_outputs(directory, invocation.outputs), directory, stamps)
    problems = scan.problems
    part_bytes = ask_runner("blob-bytes-max")
    with create_in_parts(SINGLE_ARTIFACT, "the output", part_bytes, choose_exchange_path, _store_part) as archive:
        stdout = ZipInfo(STDOUT_MEMBER, time.gmtime()[:6])
        stdout.external_attr = (stat.S_IFREG | 0o600) << 16
        add_member(archive, stdout, read_all(stdout_parts), sum(part.stat().st_size for part in stdout_parts))
        stored: set[str] = set()
        for entry in scan.entries:
            try:
                add_file(archive, directory / entry.name, entry)
                stored.add(entry.name)
            except UnreadableContent as error:
                problems.append(describe_unreturned(entry.name, str(error)))
        if invocation.has_baseline:  # a file that is not returned must not seem deleted
            stamps = {name: stamp for name, stamp in stamps.items() if name in stored or is_deleted(directory / name)}
            baseline = Baseline(stamps, invocation.state if invocation.is_state_named else "").encode()
            add_member(archive, ZipInfo(BASELINE_MEMBER), iter([baseline]), len(baseline))
    if problems:
        shown = problems[:PROBLEMS_SHOWN_MAX]
        if len(problems) > len(shown):
            shown.append(f"{len(problems) - len(shown):,} more were not returned")
        raise UserError(". ".join(shown))


def store_left_files(scan: Scan) -> None:
    """They have their own artifact, so that only a client which asks for them downloads them."""
    part_bytes = ask_runner("blob-bytes-max")
    with create_in_parts(
        LEFT_ARTIFACT, "what the command has left", part_bytes, choose_exchange_path, _store_part
    ) as archive:
        for entry in scan.entries:
            try:
                add_file(archive, scan.left[entry.name], entry)
            except UnreadableContent as error:
                write_log(describe_unreturned(entry.name, str(error)))


def _store_part(artifact: str, path: Path) -> None:
    ask_runner("store", name=artifact, file=path.name)


def read_all(paths: Sequence[Path]) -> Iterator[bytes]:
    for path in paths:
        with path.open("rb") as file:
            while chunk := file.read(CHUNK_BYTES):
                yield chunk
