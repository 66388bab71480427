"""Finds the lock file of a Python project, and runs the tools that read it. The functions raise UserError."""

import glob
import re
import shlex
import shutil
import subprocess
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from coterie.formats.package_sources import remove_logins
from coterie.system.input_files import decode_text, read_input_file
from coterie_protocols.errors import UserError

EXPORT_S_MAX: Final = 120.0
TOML_BYTES_MAX: Final = 32 * 1024 * 1024
PROJECT_FILE: Final = "pyproject.toml"
UV_LOCK: Final = "uv.lock"
PDM_LOCK: Final = "pdm.lock"
EXPORTERS: Final = {"poetry.lock": ("poetry", "export"), PDM_LOCK: ("pdm", "export")}
"""These print a requirements file with hashes and indexes."""
USE_ENVIRONMENT: Final = "name the project's virtual environment instead"
_UNSUPPORTED: Final = ("Pipfile.lock", "pixi.lock", "conda-lock.yml", "requirements.lock")
_PYLOCK: Final = re.compile(r"pylock(\.[^.]+)?\.toml")
"""See PEP 751."""

Table = dict[str, Any]


def is_pylock(path: Path) -> bool:
    return _PYLOCK.fullmatch(path.name) is not None


def is_project_lock(path: Path) -> bool:
    return path.name == UV_LOCK or path.name in EXPORTERS


def find_locks(project: Path) -> list[Path]:
    """Return the lock files of a project's directory that Coterie can read."""
    candidates = [find_workspace(project) / UV_LOCK, *(project / name for name in EXPORTERS)]
    return [path for path in (*candidates, *sorted(filter(is_pylock, project.glob("pylock*")))) if path.is_file()]


def find_only_lock(project: Path) -> Path | None:
    locks = find_locks(project)
    if len(locks) > 1:
        raise UserError(f"the project has several lock files: {', '.join(map(str, locks))}", "name the one to install")
    unsupported = [project / name for name in _UNSUPPORTED if (project / name).is_file()]
    if unsupported and not locks:
        hint = f"name it as a requirements file if it is one, or {USE_ENVIRONMENT}"
        raise UserError(f"cannot install a project from the lock file {unsupported[0]}", hint)
    return locks[0] if locks else None


def find_workspace(project: Path) -> Path:
    """Return the root of the uv workspace that has the project as a member, or else the project itself."""
    project = project.resolve()
    for top in (project, *project.parents):
        workspace = get_table(read_project_file(top), "tool", "uv").get("workspace")
        if workspace is not None:
            is_member = _matches(top, workspace.get("members", ()), project)
            return top if is_member and not _matches(top, workspace.get("exclude", ()), project) else project
    return project


def _matches(top: Path, patterns: Sequence[str], project: Path) -> bool:
    names = (name for pattern in patterns for name in glob.glob(pattern, root_dir=top, recursive=True))
    return any((top / name).resolve() == project for name in names)


def read_project_file(project: Path) -> Table:
    return read_toml(project / PROJECT_FILE) if (project / PROJECT_FILE).is_file() else {}


def read_toml(path: Path) -> Table:
    return parse_toml(decode_text(read_input_file(path, TOML_BYTES_MAX, USE_ENVIRONMENT), "replace"), path)


def parse_toml(text: str, path: Path) -> Table:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise UserError(f"{path} has invalid TOML: {error}", "correct it") from None


def get_table(document: Table, *keys: str) -> Table:
    for key in keys:
        document = document.get(key, {})
        if not isinstance(document, dict):
            raise UserError(f"`{'.'.join(keys)}` is not a table", "correct it")
    return document


def run_uv(arguments: Sequence[str], directory: Path, subject: object, text: str = "") -> Table:
    """Return the pylock.toml that a command prints. Its paths are relative to `directory`."""
    command = ("uv", *arguments, "--format", "pylock.toml", "--color", "never")
    return parse_toml(run_tool(command, directory, subject, text), Path("the output of uv"))


def run_tool(command: Sequence[str], directory: Path, subject: object, text: str = "") -> str:
    """`subject` is what needs the tool, and `text` is its standard input."""
    if shutil.which(command[0]) is None:
        raise UserError(f"{subject} needs {command[0]}, which is not installed here", "install it")
    try:
        result = subprocess.run(
            command, cwd=directory, input=text, capture_output=True, text=True, timeout=EXPORT_S_MAX, check=False
        )
    except subprocess.TimeoutExpired:
        raise UserError(f"`{shlex.join(command)}` did not end in {EXPORT_S_MAX:g} s", "run it yourself first") from None
    if result.returncode:
        hint = "fix that; Poetry also needs poetry-plugin-export" if command[0] == "poetry" else "fix that"
        raise UserError(f"`{shlex.join(command)}` failed: {remove_logins(result.stderr.strip())}", hint)
    return result.stdout
