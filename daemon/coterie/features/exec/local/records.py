"""What the command remembers for its user. It cannot take a path from a run, which other machines have written."""

import hashlib
import json
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from coterie.system.disk import make_private_dir, translate_disk_errors, write_file_durably
from coterie.system.locations import get_user_data_dir


class Destination(NamedTuple):
    """The directory in which a command was given, and its output directories there."""

    directory: str
    outputs: Sequence[str]


def locate_record(key: str) -> Path:
    return get_user_data_dir() / "exec" / f"{hashlib.sha256(os.fsencode(key)).hexdigest()[:32]}.json"


def read_record(key: str) -> Any:
    """Return None if it is missing or damaged. The user then needs `--output` or `--force`."""
    try:
        return json.loads(locate_record(key).read_bytes())
    except (OSError, ValueError):
        return None


def write_record(key: str, value: object) -> None:
    path = locate_record(key)
    with translate_disk_errors(path):
        make_private_dir(path.parent)
        write_file_durably(path, json.dumps(value).encode())
