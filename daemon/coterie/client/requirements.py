"""Turns the requirements of a workflow or a command into the lines of a requirements file."""

import os
import re
import shlex
from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from coterie.client.lock_files import PROJECT_FILE, is_project_lock, is_pylock
from coterie.client.package_indexes import read_uv_indexes
from coterie.client.project_indexes import find_in_lines, refuse_unused
from coterie.client.python_projects import Packages, read_list, read_project, read_pylock, read_script, split_lines
from coterie.client.relocated_packages import Relocator
from coterie.formats.generated_steps import LOGIN_SECRET
from coterie.formats.index_tokens import IndexTokens
from coterie.formats.package_sources import PackageSources, remove_logins, rewrite_requirements
from coterie.system.input_files import decode_text, read_input_file
from coterie.system.pip_settings import LOCATIONS, name_variable
from coterie_protocols.errors import UserError

FILE_BYTES_MAX: Final = 1024 * 1024
_COTERIE: Final = re.compile(r"coterie(?![\w.-])|.*#egg=coterie(?![\w.-])", re.IGNORECASE)
_PATH_OPTION: Final = re.compile(
    r"""(?P<option>--requirement|--constraint|--find-links|-[rcf])[= \t]*(?P<path>"[^"]*"|'[^']*'|\S+)"""
)
"""pip resolves these relative to the file that has them."""
_LOGIN: Final = re.compile(r"https?://([^/\s]+)@", re.IGNORECASE)
_VARIABLE: Final = re.compile(r"\$\{[A-Z0-9_]+\}")
_INDEX_OPTIONS: Final = ("-i", "--i", "--ex", "-f", "--f")
_HINT: Final = "name a requirements file, a pyproject.toml, a lock file, a script or a virtual environment"


def read_requirements(
    requirements: object, tree: Path, directory: Path | None = None, variables: Collection[str] = ()
) -> list[str]:
    """Return the lines for pip, and then their sources. Coterie is missing, because each machine provides it.

    pip will run in `directory`, which is the root of the source `tree` by default. `variables` are the names of those
    that the user sets for the job, which override the settings here. Raise UserError.
    """
    directory = directory or tree
    relocator = Relocator(tree, directory)
    if isinstance(requirements, str | os.PathLike):
        packages = _read_path(directory / requirements, relocator)
    elif isinstance(requirements, list | tuple) and all(isinstance(line, str) for line in requirements):
        packages = _read_lines(split_lines("\n".join(requirements)), relocator)
    else:
        raise UserError(f"requirements cannot be {requirements!r}", f'write requirements=["requests"], or {_HINT}')
    lines = [line for line in packages.lines if not _COTERIE.match(line)]
    _refuse_logins(lines)
    if not lines:
        return []
    passed = [option for option in LOCATIONS if name_variable(option) in variables]
    if not passed:
        configured = packages.indexes.list_remote() if packages.indexes else []
        refuse_unused(packages.project_indexes, [*configured, *find_in_lines("\n".join(lines))])
    sources = PackageSources(packages.lock, passed=passed, fingerprints=packages.fingerprints)
    if packages.indexes is not None:
        settings = packages.indexes.prepare(tree, directory)
        settings = {option: words for option, words in settings.items() if name_variable(option) not in variables}
        sources = replace(sources, settings=settings, guarded=packages.indexes.list_guarded())
    private = read_uv_indexes(directory).list_private()  # a lock that uv has just resolved has their URLs
    if packages.indexes is not None:
        private += packages.indexes.list_private()
    return rewrite_requirements(sources.append_to(lines), IndexTokens(private).hide_in_urls)


def _read_path(path: Path, relocator: Relocator) -> Packages:
    if (path / "pyvenv.cfg").is_file():
        from coterie.client.virtual_environments import read_environment  # slow to import

        return read_environment(path, relocator)
    if (path / PROJECT_FILE).is_file():
        path /= PROJECT_FILE
    if path.name == PROJECT_FILE:
        return read_project(path, relocator)
    if is_pylock(path):
        return read_pylock(path, relocator)
    if path.suffix == ".lock" and path.is_file():
        if is_project_lock(path):
            return read_project(path.with_name(PROJECT_FILE), relocator, path)
        if path.with_suffix("").suffix == ".py":
            path = path.with_suffix("")
    text = decode_text(read_input_file(path, FILE_BYTES_MAX, _HINT), "replace")
    if path.suffix == ".py" or text.startswith("#!"):
        return read_script(path, text, relocator)
    return _read_lines([_resolve_path_option(line, path, relocator.directory) for line in split_lines(text)], relocator)


def _read_lines(lines: list[str], relocator: Relocator) -> Packages:
    lines = [line for line in lines if not _COTERIE.match(line)]
    return read_list(lines, relocator) if lines else Packages([])


def _refuse_logins(lines: Sequence[str]) -> None:
    """Every member can read the requirements of a run. Only an index takes a bare user name as a token."""
    for line in lines:
        for login in _LOGIN.findall(line):
            user, has_password, password = login.partition(":")
            if (has_password or line.startswith(_INDEX_OPTIONS)) and not _VARIABLE.fullmatch(password or user):
                raise UserError(
                    f"the requirements have the login for an index or a source: {remove_logins(line)}",
                    f"remove it, and pass https://USER:PASSWORD@HOST as the secret {LOGIN_SECRET}",
                )


def _resolve_path_option(line: str, file: Path, directory: Path) -> str:
    """A path that leads nowhere from the file stays as it is, because release 0.6.0 resolved it from the root."""
    match = _PATH_OPTION.match(line)
    if match is None or os.path.isabs(path := match["path"].strip("\"'")):
        return line
    target = file.parent / path
    if not os.path.exists(target) or target.samefile(file):
        return line
    return f"{match['option']} {shlex.quote(os.path.relpath(target, directory))}{line[match.end() :]}"
