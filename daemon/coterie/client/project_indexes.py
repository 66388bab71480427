"""Finds the indexes that a project names in files which neither pip nor uv reads by itself.

The caller may have installed from one of them. Without it, a machine would run a public package of the same name.
"""

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from coterie.client.lock_files import PROJECT_FILE, TOML_BYTES_MAX, get_table, read_project_file, read_toml
from coterie.formats.package_sources import is_other_index, normalize_index, remove_logins
from coterie.system.input_files import decode_text, read_input_file
from coterie_protocols.errors import UserError

_INDEX_LINE: Final = re.compile(r"""^\s*(?:-i|--index-url|--extra-index-url)[= \t]*["']?([^\s"']+)""", re.MULTILINE)
_LIST_PATTERNS: Final = ("requirements*.txt", "requirements*.in", "requirements/*.txt")

ProjectIndex = tuple[Path, str]


def find_in_lines(text: str) -> list[str]:
    return _INDEX_LINE.findall(text)


def find_in_lists(project: Path) -> Iterator[ProjectIndex]:
    for path in sorted(path for pattern in _LIST_PATTERNS for path in project.glob(pattern) if path.is_file()):
        text = decode_text(read_input_file(path, TOML_BYTES_MAX, "move it out of the project"), "replace")
        yield from ((path, url) for url in find_in_lines(text))


def find_in_manifests(project: Path, *, is_locked: bool = False) -> Iterator[ProjectIndex]:
    """A lock has the sources of its project. A source that is `explicit` serves only the packages that name it."""
    tables = {project / "Pipfile": [read_toml(project / "Pipfile")]} if (project / "Pipfile").is_file() else {}
    if not is_locked:
        document = read_project_file(project)
        tables[project / PROJECT_FILE] = [get_table(document, "tool", tool) for tool in ("poetry", "pdm")]
    for path, parts in tables.items():
        for source in (source for part in parts for source in part.get("source", ()) if isinstance(source, dict)):
            if source.get("priority") != "explicit":
                yield path, str(source.get("url", ""))
    if not is_locked and any((project / name).exists() for name in (".pdm-python", "pdm.toml")):
        yield from _find_in_pdm_settings(project)


def _find_in_pdm_settings(project: Path) -> Iterator[ProjectIndex]:
    """The table `pypi` has the default index, and a table for each other one."""
    user = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "pdm/config.toml")
    for path in filter(Path.is_file, (project / "pdm.toml", Path(os.environ.get("PDM_CONFIG_FILE") or user))):
        indexes = get_table(read_toml(path), "pypi")
        yield from (
            (path, str(index.get("url", ""))) for index in (indexes, *indexes.values()) if isinstance(index, dict)
        )


def refuse_unused(named: Iterable[ProjectIndex], used: Iterable[str]) -> None:
    """Raise UserError."""
    known = set(map(normalize_index, used))
    for path, url in named:
        if is_other_index(url) and normalize_index(url) not in known:
            raise UserError(
                f"{path} names the index {remove_logins(url)}, which the machines would not use",
                "use a lock file or a requirements file that names that index; or give the job the index that has "
                "your packages, as with --secret PIP_INDEX_URL=URL",
            )
