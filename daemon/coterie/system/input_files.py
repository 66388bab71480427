"""Reads files that the user specifies, including workflows, with helpful errors if they are missing or invalid."""

import codecs
import json
import os
import re
import sys
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO, Final

from coterie.system.symlinks import is_inside
from coterie_protocols.errors import UserError, suggest_names

_BLOCK_STYLE_KEY: Final = re.compile(r"""^(?:\ufeff)?(?:coterie|"coterie"|'coterie')[ \t]*:(?:[ \t]|$)""", re.MULTILINE)
_FLOW_STYLE_KEY: Final = re.compile(
    r"""^\ufeff?(?:\s|#.*\n|---\s)*\{(?:[^{}\[\]]*,)?\s*(?:"coterie"\s*:|'coterie'\s*:|coterie[ \t]*:\s)"""
)
STDIN: Final = Path("-")
STDIN_BYTES_MAX: Final = 65 * 1024 * 1024
"""More than any caller accepts, so that nothing is silently cut off."""


def read_input_file(path: Path, bytes_max: int, hint: str) -> bytes:
    """Return the content of a file, where `-` means standard input.

    Raise UserError with `hint` if the file is unreadable or larger than `bytes_max`.
    """
    try:
        if path == STDIN:
            content = _read_once(sys.stdin.buffer)
        else:
            with path.open("rb") as file:
                content = file.read(bytes_max + 1)
    except OSError as error:
        raise UserError(f"cannot read {path}: {error.strerror}", hint) from None
    if len(content) > bytes_max:
        raise UserError(f"{path} is larger than {bytes_max} bytes", hint)
    return content


@lru_cache(maxsize=1)
def _read_once(stream: BinaryIO) -> bytes:
    """Read standard input and cache it, because some commands read the same file several times."""
    return stream.read(STDIN_BYTES_MAX)


def decode_text(content: bytes, errors: str = "strict") -> str:
    """Decode UTF-8, or UTF-16 with a byte order mark, which Windows PowerShell writes."""
    is_utf_16 = content.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return content.decode("utf-16" if is_utf_16 else "utf-8-sig", errors)


def parse_json_file(path: Path, content: bytes) -> object:
    """Parse a file's `content` as JSON. Raise UserError if it is invalid."""
    try:
        value: object = json.loads(content)
        # Reject non-finite numbers and lone surrogates, which Python's parser accepts.
        json.dumps(value, ensure_ascii=False, allow_nan=False).encode()
    except (ValueError, RecursionError) as error:
        raise UserError(f"{path} is not valid JSON: {error}", "the file must contain a single JSON value") from None
    return value


def read_workflow_bytes(path: Path) -> bytes:
    """Return the content of a workflow file. Raise UserError if it is missing or too large."""
    from coterie_protocols.workflow.syntax.yaml_text import FILE_BYTES_MAX  # lazy: other files need no YAML

    if path.suffix == ".py" and path.is_file():
        raise UserError(
            f"{path} is a Python program, not a workflow file",
            f"run it with `python {path}`; in Python, etl(...) runs a workflow and etl.submit(...) submits it to "
            "the daemon",
        )
    return read_input_file(
        path, FILE_BYTES_MAX, "specify a workflow file" if path.exists() else _suggest_workflows(path)
    )


def _suggest_workflows(path: Path) -> str:
    """Return a hint that suggests workflows with names similar to the missing `path`."""
    if " " in str(path) and path.suffix not in (".yml", ".yaml"):
        return "specify a workflow file; to run a command: coterie exec -- COMMAND"
    directories = (path.parent, path.parent / ".github" / "workflows")
    files = [
        file
        for directory in directories
        for extension in ("yml", "yaml")
        for file in sorted(directory.glob(f"*.{extension}"))
    ]
    if not files:
        return "specify a file in this directory or in .github/workflows"
    return suggest_names(path.name, [file.name for file in files])


def read_workflow_text(path: Path) -> str:
    """Return a workflow file as text, replacing invalid UTF-8."""
    return read_workflow_bytes(path).decode("utf-8", "replace")


def read_workflow_in_tree(directory: Path, name: str) -> str | None:
    """Return the text of a workflow file in a tree, or None if it does not exist. Raise UserError if it is unreadable.

    Return None for a path that leads out of the tree, even through a symbolic link. Otherwise a workflow could send any
    local file to other members, or have it quoted in an error.
    """
    path = directory / name
    if name.startswith("/") or ".." in name.split("/") or not os.path.isfile(path):  # `Path.is_file` can raise
        return None
    return read_workflow_text(path) if is_inside(path, directory.resolve()) else None


def is_engine_file(text: str) -> bool:
    """Return whether `text` is an engine workflow, which has the top-level key `coterie`. Nothing else is validated.

    In JSON and flow-style YAML, the key must come before the first nested list or object.
    """
    return bool(_FLOW_STYLE_KEY.match(text) or _BLOCK_STYLE_KEY.search(text))
