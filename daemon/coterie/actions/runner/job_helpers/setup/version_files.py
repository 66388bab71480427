"""Parses the files in which a project specifies the version of a tool. The parsers raise UserError."""

import json
import os
import re
import tomllib
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, cast

from coterie_protocols.errors import UserError

_UV_SETTINGS: Final = ("uv.toml", "pyproject.toml")
"""The files that are read by default. In them, a dependency on uv does not select its version."""


def run(parser: str, file: str) -> dict[str, object]:
    """Return the `result` of a parser in this module for the arguments in a JSON file. This is a helper task."""
    arguments = json.loads(Path(file).read_bytes())
    return {"result": globals()[parser](*arguments)}


def parse_tool_version(content: str, tool: str) -> str:
    """Return the version of `tool` (a regular expression) in `.tool-versions`, `mise.toml` or a one-line file.

    Return "" if the file specifies no version for the tool.
    """
    if re.search(r"^[^\S\n]*\[tools\]", content, re.MULTILINE):
        tools = _parse_document(tomllib.loads, content).get("tools", {})
        entry = next((item for name in tools if re.fullmatch(tool, name) for item in to_list(tools[name])), "")
        return str((get_nested(entry, "version") if isinstance(entry, dict) else entry) or "")
    if match := re.search(rf"^[ \t]*(?:{tool})[ \t]+v?([^\s#]+)", content, re.MULTILINE):
        return match[1]
    line = next(iter(_list_lines(content)), "")
    return "" if re.match(r"[a-z][\w-]+\s+\S", line) and not re.match(r"v\d", line) else line.removeprefix("v")


def _list_lines(content: str) -> list[str]:
    return list(filter(None, (line.partition("#")[0].strip() for line in content.splitlines())))


def parse_python_versions(path: str, content: str) -> list[str]:
    """Return the versions in `pyproject.toml`, `Pipfile`, `.tool-versions`, `mise.toml` or `.python-version`."""
    name = os.path.basename(path)
    if name == ".tool-versions" or name.endswith("mise.toml"):
        version = parse_tool_version(content, "python")
    elif name == "Pipfile":
        requires = _parse_document(tomllib.loads, content).get("requires")
        version = get_nested(requires, "python_full_version") or get_nested(requires, "python_version")
    elif name.endswith(".toml"):
        document = _parse_document(tomllib.loads, content)
        version = get_nested(document, "project", "requires-python") or get_nested(
            document, "tool", "poetry", "dependencies", "python"
        )
    else:  # pyenv writes a virtual environment as VERSION/envs/NAME, and Heroku's runtime.txt has a prefix
        return [re.sub(r"^c?python[-@]", "", line.partition("/")[0]) for line in _list_lines(content)]
    return [str(version)] if version else []


def parse_node_version(content: str) -> str:
    """Return the Node.js version in a `package.json`, `mise.toml`, `.nvmrc` or `.tool-versions` file, or ""."""
    if not content.lstrip().startswith("{"):
        return parse_tool_version(content, "node(?:js)?")
    package = _parse_document(json.loads, content)
    runtime_versions = (
        get_nested(runtime, "version")
        for runtime in to_list(get_nested(package, "devEngines", "runtime"))
        if str(get_nested(runtime, "name")).lower() == "node"
    )
    versions = (get_nested(package, "volta", "node"), *runtime_versions, get_nested(package, "engines", "node"))
    return str(next(filter(None, versions), ""))


def parse_java_version(content: str) -> str:
    """Return the Java version in a `.java-version`, `.tool-versions` or `.sdkmanrc` file, or ""."""
    sdkman = re.search(r"^[ \t]*java[ \t]*=[ \t]*(\d\S*)", content, re.MULTILINE)
    match = re.search(r"(?:^|-)(\d+(?:\.\d+){0,2})", sdkman[1] if sdkman else parse_tool_version(content, "java"))
    return match[1] if match else ""


def parse_uv_version(path: str, content: str) -> str:
    """Return the uv version in `uv.toml`, `pyproject.toml`, `uv.lock`, `.tool-versions` or a requirements file."""
    if path.endswith((".tool-versions", "mise.toml")):
        return parse_tool_version(content, "uv")
    patterns = (
        r"""^[ \t]*required-version[ \t]*=[ \t]*["']([^"'\n]+)""",
        r'^name = "uv"\nversion = "([^"\n]+)',
        r"""(?:^|["'])uv[ \t]*([<>=~!]=?[^"';#\\\n]+)""",
    )
    matches = (re.search(pattern, content, re.MULTILINE) for pattern in patterns[: 1 if path in _UV_SETTINGS else None])
    return next((match[1].strip() for match in matches if match), "")


def get_nested(value: Any, *names: str) -> Any:
    """Return the value under a sequence of keys, or None."""
    for name in names:
        value = cast(dict[str, Any], value).get(name) if isinstance(value, dict) else None
    return value


def to_list(value: Any) -> list[Any]:
    """Wrap a value in a list unless it is one."""
    return value if isinstance(value, list) else [value]


def _parse_document(parse: Callable[[str], Any], content: str) -> Any:
    try:
        return parse(content)
    except (ValueError, RecursionError) as error:
        raise UserError(f"cannot parse the version file: {error}") from None
