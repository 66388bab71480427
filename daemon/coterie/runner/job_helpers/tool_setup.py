"""Finds a local installation of Node.js, Go, Java or uv, and prepares it for the front of the job's PATH."""

import os
import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from coterie.runner.job_helpers import log_line
from coterie.runner.job_helpers.programs import Version, is_in_range, list_program_dirs, query_program
from coterie.runner.job_helpers.tool_download import fetch_node, fetch_uv
from coterie_protocols.errors import UserError


@dataclass(frozen=True, slots=True)
class Tool:
    """Describes how to find a toolchain.

    Running `program` with `version_argument` prints the version, which is group 1 of `version_pattern`. `extra_globs`
    match directories to search in addition to PATH. `executables` lists the programs in the same directory that belong
    to the tool; if it is empty, the whole directory does.
    """

    name: str
    program: str
    version_argument: str
    version_pattern: re.Pattern[str]
    extra_globs: tuple[str, ...]
    executables: tuple[str, ...] = ()


TOOLS: Final = {
    "node": Tool(
        "Node.js",
        "node",
        "--version",
        re.compile(r"^v(\d+\.\d+\.\d+)"),
        (
            "{home}/.nvm/versions/node/*/bin",
            "{home}/.volta/tools/image/node/*/bin",
            "{home}/.local/share/fnm/node-versions/*/installation/bin",
            "{home}/.asdf/installs/nodejs/*/bin",
            "{home}/.local/share/mise/installs/node/*/bin",
            "/opt/hostedtoolcache/node/*/*/bin",
            "/usr/local/bin",
            "/usr/bin",
        ),
        ("node", "npm", "npx", "corepack", "yarn", "yarnpkg", "pnpm", "pnpx"),
    ),
    "go": Tool(
        "Go",
        "go",
        "version",
        re.compile(r"go version go(\d+(?:\.\d+)+)"),
        (
            "{home}/sdk/go*/bin",
            "{home}/.asdf/installs/golang/*/go/bin",
            "{home}/.local/share/mise/installs/go/*/bin",
            "/opt/hostedtoolcache/go/*/*/bin",
            "/usr/local/go/bin",
            "/usr/lib/go-*/bin",
            "/usr/bin",
        ),
        ("go", "gofmt"),
    ),
    "java": Tool(
        "Java",
        "javac",
        "-version",
        re.compile(r"javac (?:1\.(?=8))?(\d+(?:[._]\d+)*)"),
        (
            "{home}/.sdkman/candidates/java/*/bin",
            "{home}/.asdf/installs/java/*/bin",
            "{home}/.local/share/mise/installs/java/*/bin",
            "/opt/hostedtoolcache/Java_*/*/*/bin",
            "/usr/lib/jvm/*/bin",
            "/usr/bin",
        ),
    ),
    "uv": Tool(
        "uv",
        "uv",
        "--version",
        re.compile(r"^uv (\d+\.\d+\.\d+)"),
        ("{home}/.local/bin", "{home}/.cargo/bin", "/opt/hostedtoolcache/uv/*/*", "/usr/local/bin", "/usr/bin"),
        ("uv", "uvx"),
    ),
}

_DOWNLOADERS: Final = {"node": fetch_node, "uv": fetch_uv}


def set_up_tools(
    tool: str, ranges: list[str], home: str, tools: str, may_fetch: bool = True
) -> dict[str, list[dict[str, str]]]:
    """Return the version and installation directory of the newest local installation in each range.

    Both are empty if a download is needed and `may_fetch` is false.
    """
    spec = TOOLS[tool]
    installed = _find_versions(spec, list_program_dirs(spec.extra_globs, home))
    return {"found": [_set_up_one(spec, installed, range_, Path(tools, spec.program), may_fetch) for range_ in ranges]}


def _set_up_one(spec: Tool, installed: dict[Version, str], range_: str, tools: Path, may_fetch: bool) -> dict[str, str]:
    version = _find_newest(spec, installed, range_)
    if version is None:
        can_fetch = spec.program in _DOWNLOADERS
        return (
            _download_missing(spec, installed, range_, tools)
            if may_fetch or not can_fetch
            else {"version": "", "folder": ""}
        )
    program, name = installed[version], _format_version(version)
    log_line(f"Using {spec.name} {name} from {program}")
    directory = (
        _link_executables(program, spec.executables, tools / name / "x64")
        if spec.executables
        else Path(program).parent.parent
    )
    return {"version": name, "folder": str(directory)}


def _download_missing(spec: Tool, installed: dict[Version, str], range_: str, tools: Path) -> dict[str, str]:
    """Download a missing tool from a package index, if it is available there. Raise UserError on failure."""
    installed_list = ", ".join(map(_format_version, sorted(installed, reverse=True))) or "none"
    message = f"{spec.name} {range_} is not installed on this machine (installed: {installed_list})"
    hint = "Install it, or use --matrix to run only the installed versions"
    if spec.program not in _DOWNLOADERS:
        raise UserError(f"{message}. {hint}")
    downloaded = _find_versions(spec, map(str, (*tools.glob("*/x64/bin"), *tools.glob("*/bin"))))
    cached_version = _find_newest(spec, downloaded, range_)
    if cached_version is not None:
        log_line(
            f"Using {spec.name} {_format_version(cached_version)} from an earlier download (installed: "
            f"{installed_list})"
        )
        return {
            "version": _format_version(cached_version),
            "folder": str(Path(downloaded[cached_version]).parent.parent),
        }
    try:
        version, directory = _DOWNLOADERS[spec.program](range_, tools)
    except UserError as error:
        raise UserError(f"{message}, and {error.message}. {hint}") from None
    log_line(f"Downloaded {spec.name} {version} from a package index (installed: {installed_list})")
    return {"version": version, "folder": str(directory)}


def _find_newest(spec: Tool, installed: dict[Version, str], range_: str) -> Version | None:
    try:
        return max((version for version in installed if is_in_range(version, range_)), default=None)
    except ValueError:
        raise UserError(
            f"invalid {spec.name} version {range_!r}; use a version or range such as 20, 20.x or >=18"
        ) from None


def _format_version(version: Version) -> str:
    return ".".join(map(str, version))


def _find_versions(spec: Tool, directories: Iterable[str]) -> dict[Version, str]:
    """Return the tool's programs in `directories` by their reported version. The first of each version wins."""
    programs = (os.path.realpath(os.path.join(directory, spec.program)) for directory in directories)
    versions: dict[Version, str] = {}
    for program in dict.fromkeys(programs):
        # A program that resolves to another name is a shim, whose target depends on the working directory.
        if os.path.basename(program) == spec.program and os.access(program, os.X_OK):
            version = _query_version(spec, program)
            if version is not None:
                versions.setdefault(version, program)
    return versions


def _query_version(spec: Tool, program: str) -> Version | None:
    match = spec.version_pattern.search(query_program(program, spec.version_argument))
    return None if match is None else tuple(map(int, re.split("[._]", match[1])))


def _link_executables(program: str, names: tuple[str, ...], directory: Path) -> Path:
    """Create a directory that links only to `names`, so that their neighbors do not shadow other tools in PATH."""
    (directory / "bin").mkdir(parents=True, exist_ok=True)
    for name in names:
        source, link = os.path.join(os.path.dirname(program), name), directory / "bin" / name
        if os.path.exists(source) and not os.path.lexists(link):
            link.symlink_to(source)
    return directory
