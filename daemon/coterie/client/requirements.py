"""Turns the requirements of a workflow or a command into the lines of a requirements file."""

import os
import re
import shlex
from pathlib import Path
from typing import Final

from coterie.system.input_files import decode_text, read_input_file
from coterie_protocols.errors import UserError

FILE_BYTES_MAX: Final = 1024 * 1024
_COTERIE: Final = re.compile(r"coterie(?![\w.-])|.*#egg=coterie(?![\w.-])", re.IGNORECASE)
_PATH_OPTION: Final = re.compile(
    r"""(?P<option>--requirement|--constraint|--find-links|-[rcf])[= \t]*(?P<path>"[^"]*"|'[^']*'|\S+)"""
)
"""pip resolves these relative to the file that has them."""
_HINT: Final = "name a requirements file, a pyproject.toml, a script with inline metadata or a virtual environment"


def read_requirements(requirements: object, tree: Path, directory: Path | None = None) -> list[str]:
    """Return the lines for pip, without Coterie itself, which each machine provides. Raise UserError.

    pip will run in `directory`, which is the root of the source `tree` by default.
    """
    if isinstance(requirements, str | os.PathLike):
        directory = directory or tree
        lines = _read_path(directory / requirements, tree, directory)
    elif isinstance(requirements, list | tuple) and all(isinstance(line, str) for line in requirements):
        lines = _split_lines("\n".join(requirements))
    else:
        raise UserError(f"requirements cannot be {requirements!r}", f'write requirements=["requests"], or {_HINT}')
    return [line for line in lines if not _COTERIE.match(line)]


def _read_path(path: Path, tree: Path, directory: Path) -> list[str]:
    from coterie.client.python_projects import PythonProjects  # lazy: most workflows have no requirements

    projects = PythonProjects(tree, directory)
    if (path / "pyvenv.cfg").is_file():
        return projects.read_environment(path)
    if (path / "pyproject.toml").is_file():
        path /= "pyproject.toml"
    if path.suffix == ".lock" and path.with_name("pyproject.toml").is_file() and projects.is_lock_file(path):
        path = path.with_name("pyproject.toml")
    text = decode_text(read_input_file(path, FILE_BYTES_MAX, _HINT), "replace")
    if path.name == "pyproject.toml":
        return _split_lines(projects.read_project(path, text))
    if path.suffix == ".py" or text.startswith("#!"):
        return projects.read_script(path, text)
    return [_resolve_path_option(line, path, directory) for line in _split_lines(text)]


def _split_lines(text: str) -> list[str]:
    lines = map(str.strip, re.sub(r"\\\r?\n", " ", text).splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def _resolve_path_option(line: str, file: Path, directory: Path) -> str:
    """A path that leads nowhere from the file stays as it is, because release 0.6.0 resolved it from the root."""
    match = _PATH_OPTION.match(line)
    if match is None or os.path.isabs(path := match["path"].strip("\"'")):
        return line
    target = file.parent / path
    if not os.path.exists(target) or target.samefile(file):
        return line
    return f"{match['option']} {shlex.quote(os.path.relpath(target, directory))}{line[match.end() :]}"
