"""Lists the packages of a project, a script or a plain list, with their origins. The functions raise UserError."""

import re
import shlex
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Final

from coterie.client.lock_files import (
    EXPORTERS,
    USE_ENVIRONMENT,
    Table,
    find_only_lock,
    find_workspace,
    get_table,
    is_pylock,
    parse_toml,
    read_project_file,
    read_toml,
    run_tool,
    run_uv,
)
from coterie.client.package_indexes import ConfiguredIndexes, choose_indexes, read_uv_indexes
from coterie.client.project_indexes import ProjectIndex, find_in_lines, find_in_manifests
from coterie.client.relocated_packages import Relocator
from coterie.formats.generated_steps import NO_DEPENDENCIES
from coterie.formats.package_sources import is_pypi
from coterie_protocols.errors import UserError

_SCRIPT_METADATA: Final = re.compile(r"^# /// script\n((?:#(?: .*)?\n)*)# ///$", re.MULTILINE)
"""See PEP 723."""
_OWN_INDEX: Final = ("-i", "--index-url", "--no-index")


@dataclass(frozen=True, slots=True)
class Packages:
    """The `lines` of a requirements file, and the parts of their `PackageSources`."""

    lines: list[str]
    indexes: ConfiguredIndexes | None = None
    lock: Table | None = None
    fingerprints: dict[str, dict[str, str]] = field(default_factory=dict[str, dict[str, str]])
    project_indexes: Sequence[ProjectIndex] = ()
    """Those that may have the packages which nothing binds to an origin."""


def split_lines(text: str) -> list[str]:
    lines = map(str.strip, re.sub(r"\\\r?\n", " ", text).splitlines())
    return [line for line in lines if line and not line.startswith("#")]


def read_list(lines: list[str], relocator: Relocator) -> Packages:
    """With hashes, it does not matter which index pip prefers."""
    directory = relocator.directory
    has_own_index = any(line.startswith(_OWN_INDEX) for line in lines)
    has_hashes = any("--hash" in line for line in lines)
    indexes = choose_indexes(directory, "pip" if has_own_index else None)
    if indexes.needs_uv and "--no-index" not in lines and not has_hashes:
        lock = resolve_with_uv(lines, directory, "--python", sys.executable)
        return _use_lock(relocator.rewrite_lock(lock, directory, "the output of uv"), [], directory)
    return Packages(
        lines, indexes, project_indexes=[] if has_own_index or has_hashes else [*find_in_manifests(directory)]
    )


def resolve_with_uv(lines: Sequence[str], directory: Path, *options: str) -> Table:
    """Return a pylock.toml with the files that the caller's uv chooses."""
    with NamedTemporaryFile("w", suffix=".txt") as overrides:
        overrides.write('coterie; python_version < "0"')  # each machine provides it
        overrides.flush()
        arguments = ("pip", "compile", "-", "--universal", "--overrides", overrides.name, *options)
        return run_uv(arguments, directory, "an additional index in the settings of uv", "\n".join(lines))


def read_pylock(path: Path, relocator: Relocator, own: Sequence[str] = ()) -> Packages:
    return _use_lock(relocator.rewrite_lock(read_toml(path), path.parent, path), own, path.parent)


def _use_lock(lock: Table, own: Sequence[str], project: Path) -> Packages:
    """A lock does not cover the tools that build a package without wheels. Those come from the caller's indexes."""
    directories = {package["directory"]["path"] for package in lock["packages"] if "directory" in package}
    lines = [f"-e {shlex.quote(path)}" for path in own if path not in directories]
    indexes = None
    if lines or any("wheels" not in package for package in lock["packages"]):
        indexes = choose_indexes(project, "uv" if lock["created-by"] == "uv" else "pip")
    return Packages([NO_DEPENDENCIES, *lines], indexes, lock)


def read_project(path: Path, relocator: Relocator, lock: Path | None = None) -> Packages:
    """A project that can be built is installed as editable, as uv and Poetry do."""
    project = path.parent
    document = read_toml(path)
    is_package = "build-system" in document and get_table(document, "tool", "poetry").get("package-mode", True)
    own = [relocator.locate(project, project.resolve().name)] if is_package else []
    editable = [f"-e {shlex.quote(location)}" for location in own]
    lock = lock or find_only_lock(project)
    if lock is None:
        indexes = choose_indexes(project, None)
        _refuse_unlocked_sources(path, document, indexes)
        if not own and "dependencies" not in get_table(document, "project"):
            raise UserError(f"{path} has no dependencies in its [project] table", USE_ENVIRONMENT)
        return Packages(editable or _get_dependencies(document["project"], path), indexes)
    if is_pylock(lock):
        return read_pylock(lock, relocator, own)
    if lock.name in EXPORTERS:
        lines = [relocator.rewrite_line(line, project) for line in _export_requirements(lock)]
        return Packages([NO_DEPENDENCIES, *dict.fromkeys([*lines, *editable])])
    exported = run_uv(("export", "--locked", "--project", str(project.resolve())), lock.parent, lock)
    return _use_lock(relocator.rewrite_lock(exported, lock.parent, lock), own, project)


def _refuse_unlocked_sources(path: Path, document: Table, indexes: ConfiguredIndexes) -> None:
    """pip would install whichever package has the same name in another index."""
    workspace = read_project_file(find_workspace(path.parent))
    if any(get_table(part, "tool", "uv").get("sources") for part in (document, workspace)):
        raise UserError(f"{path} has [tool.uv.sources], which only uv can resolve", "run `uv lock` first")
    if indexes.needs_uv:
        raise UserError(f"{path} uses an additional index of uv, and has no lock file", "run `uv lock` first")
    for tool in ("poetry", "pdm"):
        if get_table(document, "tool", tool).get("source"):
            raise UserError(f"{path} has an index in [[tool.{tool}.source]], but no lock file", f"run `{tool} lock`")


def _export_requirements(lock: Path) -> list[str]:
    """Only its hash keeps pip from taking a package from the wrong one of several indexes."""
    lines = split_lines(run_tool(EXPORTERS[lock.name], lock.parent, lock))
    indexes = {line: url for line in lines for url in find_in_lines(line)}
    if not all(map(is_pypi, indexes.values())):
        for line in lines:
            if re.match(r"[\w.\[\],-]+==", line) and "--hash" not in line:
                problem = f"{lock} has no hash for {line.split()[0]}, so it could come from the wrong index"
                raise UserError(problem, "lock the project again")
    # Without such a line, a machine uses its mirror of PyPI.
    return [line for line in lines if not (line.startswith(_OWN_INDEX) and is_pypi(indexes.get(line, "")))]


def read_script(path: Path, text: str, relocator: Relocator) -> Packages:
    match = _SCRIPT_METADATA.search(text.replace("\r\n", "\n"))
    if match is None:
        raise UserError(f"{path} has no `# /// script` block", f"to add one, run: uv add --script {path} PACKAGE")
    document = parse_toml(re.sub(r"(?m)^# ?", "", match[1]), path)
    lock = path.with_name(f"{path.name}.lock")
    if lock.is_file():
        exported = run_uv(("export", "--locked", "--script", f"./{path.name}"), path.parent, lock)
    elif get_table(document, "tool", "uv") or read_uv_indexes(path.parent).needs_uv:
        exported = run_uv(("export", "--script", f"./{path.name}"), path.parent, f"the index or source of {path}")
    elif get_table(document, "tool", "pdm").get("source"):
        raise UserError(f"{path} has an index that only PDM reads", "name it in [[tool.uv.index]] too")
    else:
        return Packages(_get_dependencies(document, path), choose_indexes(path.parent, None))
    return _use_lock(relocator.rewrite_lock(exported, path.parent, path), [], path.parent)


def _get_dependencies(table: Table, path: Path) -> list[str]:
    dependencies = table.get("dependencies", [])
    if not isinstance(dependencies, list) or not all(isinstance(line, str) for line in dependencies):
        raise UserError(f"the dependencies in {path} are not a list of strings", "correct them")
    return dependencies
