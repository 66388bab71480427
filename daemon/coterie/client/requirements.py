"""Reads the `requirements` of a workflow."""

import os
import re
from pathlib import Path
from typing import Final

from coterie.system.input_files import decode_text, read_input_file
from coterie_protocols.errors import UserError

FILE_BYTES_MAX: Final = 1024 * 1024
_COTERIE: Final = re.compile(r"coterie(?![\w.-])|.*#egg=coterie(?![\w.-])", re.IGNORECASE)
_HINT: Final = 'write requirements=["requests"], or give the path of a requirements file in the source tree'


def read_requirements(requirements: object, tree: Path) -> list[str]:
    """Return the lines for pip, without Coterie itself, which each machine provides. Raise UserError."""
    if isinstance(requirements, str | os.PathLike):
        data = read_input_file(tree / requirements, FILE_BYTES_MAX, _HINT)
        text = decode_text(data, "replace")
    elif isinstance(requirements, list | tuple) and all(isinstance(line, str) for line in requirements):
        text = "\n".join(requirements)
    else:
        raise UserError(f"requirements cannot be {requirements!r}", _HINT)
    lines = map(str.strip, re.sub(r"\\\r?\n", " ", text).splitlines())
    return [line for line in lines if line and not line.startswith("#") and not _COTERIE.match(line)]
