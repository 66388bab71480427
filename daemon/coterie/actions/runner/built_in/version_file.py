"""Reads the files in which a project specifies the version of a tool."""

import json
import os
from collections.abc import Callable
from typing import Final, TypeVar, cast

from coterie.actions.runner.built_in.action import ActionCall, ActionFailed, get_input
from coterie.actions.runner.built_in.helper_process import generate_file_name, run_helper
from coterie.sandbox.untrusted_files import read_guarded
from coterie.system.input_files import decode_text
from coterie_protocols.errors import UserError

_FILE_BYTES_MAX: Final = 8 * 1024 * 1024
_DIRECT_CHARS_MAX: Final = 2048
"""The size up to which a file is parsed without a helper, which takes longer to start."""

Result = TypeVar("Result", str, list[str])


def read_project_file(call: ActionCall, path: str) -> str | None:
    """Read a file by its path in the job. Return None if it is missing or a symlink points outside the workspace."""
    workspace = call.workspace
    # Only the root is resolved, because a step may have replaced any directory under it with a symlink.
    inside = workspace.root.resolve() / workspace.source.relative_to(workspace.root)
    data = read_guarded(workspace.source / workspace.to_host(call.leave_container(path)), inside, _FILE_BYTES_MAX)
    if data is None:
        return None
    return decode_text(data, "replace").replace("\r\n", "\n")


def read_version_file(call: ActionCall, input_: str, directory: str = "") -> tuple[str, str] | None:
    """Return the path and content of the file that an input names, or None if the input is missing.

    Raise ActionFailed if the file does not exist.
    """
    name = get_input(call, input_)
    if not name:
        return None
    path = os.path.join(directory, name)
    content = read_project_file(call, path)
    if content is None:
        raise ActionFailed(f"The specified version file at: {call.source_dir / path} does not exist")
    return path, content


async def parse_version_file(call: ActionCall, parser: Callable[..., Result], *arguments: str) -> Result:
    """Call a parser of `job_helpers.setup.version_files`. Raise ActionFailed on failure.

    A large file is parsed within the job's limits, because tomllib needs quadratic memory for a key with many parts.
    """
    if sum(map(len, arguments)) <= _DIRECT_CHARS_MAX:
        try:
            return parser(*arguments)
        except UserError as error:
            raise ActionFailed(error.message) from None
    call.exchange.create(name := generate_file_name("version"), json.dumps(arguments).encode())
    try:
        file = call.exchange.get_path(name)
        response = await run_helper(call.on_host(), "setup.version_files.run", parser=parser.__name__, file=file)
    finally:
        call.exchange.remove(name)
    return cast(Result, response.get("result"))  # a job that forges it can fail only itself
