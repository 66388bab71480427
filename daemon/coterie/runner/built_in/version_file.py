"""Parses the files in which a project specifies the version of a tool."""

import json
import re
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, cast

from coterie.runner.built_in.action import ActionCall, ActionFailed, get_input
from coterie.sandbox.untrusted_files import read_guarded

_FILE_BYTES_MAX: Final = 256 * 1024


def read_project_file(call: ActionCall, path: Path) -> str | None:
    """Read a file in the workspace. Return None if it is missing or a symlink points outside the workspace."""
    source = call.workspace.source
    root = source.parent.resolve() / source.name  # a step may have replaced the workspace itself with a symlink
    data = read_guarded(path, root, _FILE_BYTES_MAX)
    return None if data is None else data.decode("utf-8", "replace")


def read_version_file(call: ActionCall, input_: str) -> tuple[Path, str] | None:
    """Return the path and content of the file that an input names, or None if the input is missing.

    Raise ActionFailed if the file does not exist.
    """
    name = get_input(call, input_)
    if not name:
        return None
    path = call.workspace.source / name
    content = read_project_file(call, path)
    if content is None:
        raise ActionFailed(f"The specified version file at: {path} does not exist")
    return path, content


def parse_tool_version(content: str, tool: str) -> str:
    """Return the version of `tool` (a regular expression) in `.tool-versions`, or the first line of another file."""
    match = re.search(rf"^(?:{tool})[ \t]+v?(\S+)", content, re.MULTILINE)
    if match is not None:
        return match[1]
    lines = (line.partition("#")[0].strip() for line in content.splitlines())
    return next(filter(None, lines), "").removeprefix("v")


def parse_node_version(content: str) -> str:
    """Return the Node.js version in a `package.json`, `mise.toml`, `.nvmrc` or `.tool-versions` file.

    Return "" if the file specifies no version. Source: actions/setup-node, src/util.ts.
    """
    if content.lstrip().startswith("{"):
        return _get_package_node_version(_parse_document(json.loads, content))
    if re.search(r"^[^\S\n]*\[tools\]", content, re.MULTILINE):
        node = _get_nested(_parse_document(tomllib.loads, content), "tools", "node")
        return str((_get_nested(node, "version") if isinstance(node, dict) else node) or "")
    return parse_tool_version(content, "node(?:js)?")


def _get_package_node_version(package: Any) -> str:
    runtimes = _get_nested(package, "devEngines", "runtime")
    for runtime in cast(Sequence[Any], runtimes) if isinstance(runtimes, list) else [runtimes]:
        if str(_get_nested(runtime, "name")).lower() == "node" and _get_nested(runtime, "version"):
            runtimes = _get_nested(runtime, "version")
            break
    else:
        runtimes = None
    return str(_get_nested(package, "volta", "node") or runtimes or _get_nested(package, "engines", "node") or "")


def _get_nested(value: Any, *names: str) -> Any:
    for name in names:
        value = cast(dict[str, Any], value).get(name) if isinstance(value, dict) else None
    return value


def _parse_document(parse: Any, content: str) -> Any:
    try:
        return parse(content)
    except ValueError as error:
        raise ActionFailed(f"cannot parse the version file: {error}") from None
