"""Identifies the local files that a command writes itself. As its inputs, they would grow with every run."""

import sys
from pathlib import Path
from typing import IO

from coterie.features.exec.options import Options
from coterie.source.file_identity import FileIdentity, identify_file
from coterie.system.input_files import STDIN
from coterie_protocols.errors import UserError


def identify_stream(stream: IO[str] | None) -> FileIdentity | None:
    """A standard stream is None if it was closed at the start. Its descriptor then belongs to another file."""
    return None if stream is None else identify_file(stream.fileno())


def identify_outputs(record: Path | None, failed: Path | None = None) -> dict[FileIdentity, str]:
    """Return a description of each output that is a regular file."""
    descriptions = {
        identify_stream(sys.__stderr__): "the standard error",
        identify_stream(sys.__stdout__): "the standard output",
        identify_file(record) if record else None: "the record of --done",
        identify_file(failed) if failed else None: "the file of --failed",
    }
    return {identity: text for identity, text in descriptions.items() if identity is not None}


def refuse_output_as_list(options: Options) -> None:
    """Raise UserError.

    A list may be the file of `--failed`. It is read before the run and replaced after it, which retries the failures.
    """
    outputs = identify_outputs(options.done)
    for path in filter(None, (*options.each, options.each_row, options.each_chunk)):
        identity = identify_stream(sys.__stdin__) if path == STDIN else identify_file(path)
        if identity in outputs:
            name = "the standard input" if path == STDIN else path
            raise UserError(
                f"{options.item_options[0]} reads {name}, which is also {outputs[identity]}", "write to another file"
            )
