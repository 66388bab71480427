"""Brings a job's input files into its workspace, and checks what it returns."""

import os
from itertools import chain
from pathlib import Path
from zipfile import ZipFile

from coterie.engine.functions.runner_socket import ask_runner
from coterie.features.exec.invocation import SEED_ARTIFACT, STDIN_ARTIFACT, STDIN_MEMBER, Invocation
from coterie_protocols.errors import UserError


def extract_inputs(artifact: str) -> None:
    path = Path(ask_runner("fetch", name=artifact))
    with ZipFile(path) as archive:
        for entry in archive.infolist():
            os.chmod(archive.extract(entry), entry.external_attr >> 16 & 0o777 | 0o600)
    path.unlink()


def fetch_stdin(temporary: Path) -> Path:
    path = Path(ask_runner("fetch", name=STDIN_ARTIFACT))
    with ZipFile(path) as archive:
        extracted = archive.extract(STDIN_MEMBER, temporary / ".coterie-input")
    path.unlink()
    return Path(extracted)


def seed_state(invocation: Invocation) -> None:
    from coterie.features.exec.seed import unpack_seed  # slow to import

    path = Path(ask_runner("fetch", name=SEED_ARTIFACT))
    unpack_seed(path, Path(invocation.directory, invocation.state).absolute())
    path.unlink()


def require_plain_files(top: Path) -> None:
    """Raise UserError for what would otherwise be left out silently."""
    if top.exists() and not top.is_dir():
        raise UserError(f"{top.name} was not returned, because it is no longer a directory", "write files into it")
    for path in chain([top], top.rglob("*")):
        if path.is_dir() and not os.access(path, os.R_OK | os.X_OK):
            raise UserError(f"the directory {path.name} was not returned, because it is unreadable", "change its mode")
        if path != top and path.is_symlink() and not path.is_file():
            raise UserError(f"the link {path.relative_to(top)} was not returned", "write a copy instead")
