"""Brings a job's input files into its workspace, and checks what it returns."""

import os
from pathlib import Path
from zipfile import ZipFile

from coterie.engine.functions.runner_socket import ask_runner
from coterie_protocols.errors import UserError


def extract_inputs(artifact: str) -> None:
    path = Path(ask_runner("fetch", name=artifact))
    with ZipFile(path) as archive:
        for entry in archive.infolist():
            os.chmod(archive.extract(entry), entry.external_attr >> 16 & 0o777 | 0o600)
    path.unlink()


def require_plain_files(top: Path) -> None:
    """Raise UserError for what would otherwise be left out silently."""
    for path in top.rglob("*"):
        if path.is_symlink() and not path.is_file():
            raise UserError(f"the link {path.relative_to(top)} was not returned", "write a copy instead")
