"""Gives an `--output` directory that is not below the current one a place in the job."""

import hashlib
import os
import re
from collections.abc import Collection, Sequence
from typing import Final

from coterie.cli.render.output import print_message

_PATH_IN_ARGUMENT: Final = re.compile(r"(?P<option>-\w|[^/]*=)?(?P<path>(/|\.\.(/|$)).*)", re.DOTALL)


def name_output(path: str) -> str:
    """Return the job's name for a directory that `parse_outputs` has returned."""
    if not os.path.isabs(path):
        return path
    return f"coterie-output-{hashlib.sha256(os.fsencode(path)).hexdigest()[:8]}"


def rewrite_arguments(arguments: Sequence[str], outputs: Collection[str]) -> list[str]:
    """Point the arguments that lie below such a directory to the job's."""
    elsewhere = list(filter(os.path.isabs, outputs))
    if not elsewhere:
        return list(arguments)
    rewritten = [_rewrite(argument, elsewhere) for argument in arguments]
    for output in elsewhere:
        if any(re.search(re.escape(output) + r"(?![\w.-])", argument) for argument in rewritten):
            print_message(
                f"warning: what the command writes to {output} by a path inside an argument does not come back; "
                "pass the path as a separate argument"
            )
    return rewritten


def _rewrite(argument: str, outputs: Collection[str]) -> str:
    match = _PATH_IN_ARGUMENT.fullmatch(argument)
    if match is None:
        return argument
    parts = match["path"].split("/")
    for count in range(1, len(parts) + 1):
        directory = os.path.realpath("/".join(parts[:count]) or "/")
        if directory in outputs:
            return (match["option"] or "") + "/".join([name_output(directory), *parts[count:]])
    return argument
