"""Moves the large files of a source tree into its checkout."""

import json
import shutil
from pathlib import Path

from coterie.source.attributes import restore_attributes


def run(listing: str, directory: str, attributes: str) -> dict[str, bool]:
    """`listing` is a JSON file with the path of each file's copy, by the file's name in the tree."""
    copies: dict[str, str] = json.loads(Path(listing).read_bytes())
    for name, copy in copies.items():
        path = Path(directory, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        shutil.move(copy, path)
    restore_attributes(Path(directory), attributes, unextracted=copies)
    return {}
