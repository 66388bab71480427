"""Lists the packages of a virtual environment, a project or a script, as lines of a requirements file."""

import json
import os
import re
import shlex
import shutil
import subprocess
import tomllib
from dataclasses import dataclass
from importlib.metadata import Distribution, distributions
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote, urlsplit

from coterie.formats.generated_steps import NO_DEPENDENCIES
from coterie_protocols.errors import UserError

EXPORT_S_MAX: Final = 120.0
_EXPORTERS: Final = {
    "uv.lock": ("uv", "export", "--locked", "--format", "requirements-txt", "--no-hashes", "--color", "never"),
    "poetry.lock": ("poetry", "export", "--without-hashes"),
    "pdm.lock": ("pdm", "export", "--no-hashes"),
}
_SCRIPT_METADATA: Final = re.compile(r"^# /// script\n((?:#(?: .*)?\n)*)# ///$", re.MULTILINE)
"""See PEP 723."""
_USE_ENVIRONMENT: Final = "name the project's virtual environment instead"


@dataclass(frozen=True, slots=True)
class PythonProjects:
    """Local packages must be in the source `tree`, and become relative to `directory`. The methods raise UserError."""

    tree: Path
    directory: Path

    def read_environment(self, environment: Path) -> list[str]:
        """The versions are installed without their dependencies, because they are what the user has."""
        sites = [str(site) for site in environment.glob("lib/python*/site-packages")]
        if not sites:
            raise UserError(f"{environment} has no site-packages", "create the virtual environment on this machine")
        packages = (package for package in distributions(path=sites) if package.name not in (None, "pip", "coterie"))
        return [NO_DEPENDENCIES, *sorted(set(map(self._pin, packages)))]

    def _pin(self, package: Distribution) -> str:
        """See PEP 610 for where a package came from."""
        origin = json.loads(package.read_text("direct_url.json") or "{}")
        if not origin:
            return f"{package.name}=={package.version}"
        url = origin["url"]
        if "vcs_info" in origin:
            url = f"{origin['vcs_info']['vcs']}+{url}@{origin['vcs_info']['commit_id']}"
        elif url.startswith("file:"):
            path = self._locate(Path(unquote(urlsplit(url).path)), package.name)
            return f"-e {shlex.quote(path)}" if origin.get("dir_info", {}).get("editable") else path
        return f"{package.name} @ {url}" + (
            f"#subdirectory={origin['subdirectory']}" if "subdirectory" in origin else ""
        )

    def _locate(self, path: Path, name: str) -> str:
        if not path.resolve().is_relative_to(self.tree.resolve()):
            raise UserError(
                f"the package {name} comes from {path}, which is outside the project and does not travel",
                "move it into the project, or name a requirements file instead",
            )
        return f"./{os.path.relpath(path.resolve(), self.directory.resolve())}"

    def is_lock_file(self, path: Path) -> bool:
        return path.name in _EXPORTERS

    def read_project(self, path: Path, text: str) -> str:
        """Return a requirements file. A project that can be built is installed as editable, as uv and Poetry do."""
        document = _parse_toml(text, path)
        is_package = "build-system" in document and document.get("tool", {}).get("poetry", {}).get("package-mode", True)
        own = [f"-e {shlex.quote(self._locate(path.parent, path.parent.resolve().name))}"] if is_package else []
        for name, command in _EXPORTERS.items():
            if path.with_name(name).is_file():
                lines = [self._relocate(line, path.parent) for line in _export(path.with_name(name), command)]
                return "\n".join([NO_DEPENDENCIES, *dict.fromkeys([*lines, *own])])
        _refuse_sources(document, path, "run `uv lock` first")
        if not own and "dependencies" not in document.get("project", {}):
            raise UserError(f"{path} has no dependencies in its [project] table", _USE_ENVIRONMENT)
        return "\n".join(own or _get_dependencies(document["project"], path))

    def _relocate(self, line: str, project: Path) -> str:
        """An exported path is relative to its project, or else a URL."""
        match = re.fullmatch(r"(-e )?(?:[\w.-]+ @ )?(\.[^;]*?|file://[^;]*?)( ;.*)?", line)
        if match is None:
            return line
        location = unquote(urlsplit(match[2]).path) if match[2].startswith("file:") else match[2]
        path = self._locate(project / location, location)
        return f"-e {shlex.quote(path)}" if match[1] else path + (match[3] or "")

    def read_script(self, path: Path, text: str) -> list[str]:
        match = _SCRIPT_METADATA.search(text.replace("\r\n", "\n"))
        if match is None:
            raise UserError(f"{path} has no `# /// script` block", f"to add one, run: uv add --script {path} PACKAGE")
        document = _parse_toml(re.sub(r"(?m)^# ?", "", match[1]), path)
        _refuse_sources(document, path, f"run it with uv instead: coterie exec -- uv run {path.name}")
        return _get_dependencies(document, path)


def _parse_toml(text: str, path: Path) -> dict[str, Any]:
    try:
        return tomllib.loads(text)
    except tomllib.TOMLDecodeError as error:
        raise UserError(f"{path} has invalid TOML: {error}", "correct it") from None


def _get_dependencies(table: dict[str, Any], path: Path) -> list[str]:
    dependencies = table.get("dependencies", [])
    if not isinstance(dependencies, list) or not all(isinstance(line, str) for line in dependencies):
        raise UserError(f"the dependencies in {path} are not a list of strings", "correct them")
    return dependencies


def _refuse_sources(document: dict[str, Any], path: Path, hint: str) -> None:
    """pip would install whichever package has the same name in the index."""
    if document.get("tool", {}).get("uv", {}).get("sources"):
        raise UserError(f"{path} has [tool.uv.sources], which only uv can resolve", hint)


def _export(lock: Path, command: tuple[str, ...]) -> list[str]:
    if shutil.which(command[0]) is None:
        raise UserError(f"{lock} needs {command[0]}, which is not installed here", f"install it, or {_USE_ENVIRONMENT}")
    try:
        result = subprocess.run(
            command,
            cwd=lock.parent,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=EXPORT_S_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise UserError(f"`{shlex.join(command)}` did not end in {EXPORT_S_MAX:g} s", _USE_ENVIRONMENT) from None
    if result.returncode:
        raise UserError(f"`{shlex.join(command)}` failed: {result.stderr.strip()}", f"fix that, or {_USE_ENVIRONMENT}")
    return result.stdout.splitlines()
